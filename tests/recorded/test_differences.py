"""The table of differences lists no call twice."""

from __future__ import annotations

from recorded.differences import DIFFERENCES, KNOWN


def test_no_call_is_listed_twice() -> None:
    assert len(KNOWN) == sum(len(list(one.all())) for one in DIFFERENCES)

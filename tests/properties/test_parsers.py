"""Every parser of external input accepts it or rejects it with its own error.

Hypothesis corrupts valid inputs, because random bytes rarely pass the first check. For long runs:
``PYTHONPATH=tests python -m campaigns.fuzz``.
"""

from __future__ import annotations

import subprocess
import sys

import pytest
from hypothesis import given, settings, strategies as st

from parsers import PARSERS

pytestmark = pytest.mark.long

EDITS = st.lists(
    st.tuples(
        st.integers(0, 2**16),
        st.integers(0, 12),
        st.one_of(
            st.binary(max_size=4),
            st.sampled_from([b"\0", b"\n", b"\t", b"-1", b"9" * 30, b"{", b"[", b"*", b"&a", b"%"]),
        ),
    ),
    max_size=5,
)
"""Each edit replaces a range of bytes with other bytes."""


def spoiled(right: bytes, edits: list[tuple[int, int, bytes]]) -> bytes:
    for place, length, instead in edits:
        at = place % (len(right) + 1)
        right = right[:at] + instead + right[at + length :]
    return right


@pytest.mark.parametrize("name", PARSERS)
@settings(max_examples=60)
@given(st.data())
def test_corrupted_input_is_parsed_or_rejected(name: str, data: st.DataObject) -> None:
    parser = PARSERS[name]
    given_ = spoiled(data.draw(st.sampled_from(parser.right)), data.draw(EDITS))
    try:
        parser.read(given_)
    except parser.refuses:
        pass


@pytest.mark.parametrize("name", PARSERS)
def test_valid_inputs_are_parsed(name: str) -> None:
    """Otherwise all corrupted inputs would fail at the first check."""
    parser = PARSERS[name]
    good = 0
    for right in parser.right:
        try:
            parser.read(right)
            good += 1
        except parser.refuses:
            pass
    assert good * 2 > len(parser.right)


def test_hostile_sizes_stay_within_limits() -> None:
    """The subprocess limits both its memory and its CPU time."""
    subprocess.run([sys.executable, "-m", "parsers.limits"], cwd="tests", check=True)

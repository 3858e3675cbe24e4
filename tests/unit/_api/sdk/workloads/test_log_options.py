"""Options for querying and formatting log lines."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from pyswarm._api.sdk.workloads.logs import TaskLine, log_query, rfc3339
from pyswarm._runtime.log_broker import LogQuery
from pyswarm.errors import InvalidArgument

NOW = 1_763_845_200.0  # 2025-11-22T21:00:00Z


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, LogQuery("t")),
        ({"follow": True}, LogQuery("t", follow=True)),
        ({"tail": 5}, LogQuery("t", tail=5)),
        ({"tail": "5"}, LogQuery("t", tail=5)),
        ({"tail": "all"}, LogQuery("t")),
        ({"since": 12.5}, LogQuery("t", 12.5)),
        ({"since": "12.5"}, LogQuery("t", 12.5)),
        ({"since": "1m30s"}, LogQuery("t", NOW - 90)),
        ({"since": "2025-11-22T21:00:00Z"}, LogQuery("t", NOW)),
        ({"since": "2025-11-22T22:00:00+01:00"}, LogQuery("t", NOW)),
        ({"since": datetime(2025, 11, 22, 21, tzinfo=UTC)}, LogQuery("t", NOW)),
        ({"stderr": False}, LogQuery("t", stderr=False)),
    ],
)
def test_log_options_become_a_query(options: dict[str, Any], expected: LogQuery) -> None:
    assert log_query("t", now=NOW, **options) == expected


@pytest.mark.parametrize(
    "options",
    [
        {"stdout": False, "stderr": False},
        {"tail": -1},
        {"tail": "many"},
        {"tail": True},
        {"tail": 1.5},
        {"since": "yesterday"},
        {"since": float("nan")},
        {"since": None},
    ],
)
def test_invalid_log_options_are_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument):
        log_query("t", now=NOW, **options)


def test_log_lines_are_formatted_with_timestamps_and_details() -> None:
    def line(**shown: bool) -> str:
        return str(TaskLine("t1", "web.1.t1", "n1", "stdout", NOW + 0.5, b"hello", "s1", **shown))

    assert line() == "hello"
    assert line(timestamps=True) == "2025-11-22T21:00:00.500000000Z hello"
    assert line(timestamps=True, details=True) == (
        "2025-11-22T21:00:00.500000000Z com.docker.swarm.node.id=n1,"
        "com.docker.swarm.service.id=s1,com.docker.swarm.task.id=t1 hello"
    )
    assert rfc3339(0.000000001) == "1970-01-01T00:00:00.000000001Z"

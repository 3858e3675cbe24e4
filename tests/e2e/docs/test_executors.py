"""The numbers in docs/reference/executors.md match the code."""

from __future__ import annotations

from pathlib import Path

from pyswarm._core.agent.executor import STOP_GRACE_SECONDS
from pyswarm.executors.function import LOG_LINES_MAX
from pyswarm.executors.process.logfiles import LOG_FILES_MAX, LOG_SIZE_BYTES_MAX
from pyswarm.executors.process.preparation import INHERITED

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "executors.md"
TEXT = PAGE.read_text(encoding="utf-8")


def test_documented_executor_limits_match_the_code() -> None:
    assert f"{LOG_SIZE_BYTES_MAX // 2**20} MiB × {LOG_FILES_MAX}" in TEXT
    assert f"({STOP_GRACE_SECONDS:.0f} s by default)" in TEXT
    assert f"{LOG_LINES_MAX:,} lines" in TEXT
    assert all(f"`{name}`" in TEXT for name in INHERITED)

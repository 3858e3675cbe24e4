"""mypy and pyright both find the mistakes in ``program.py``, and accept its other lines."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = Path(__file__).with_name("program.py")

CHECKERS = {
    "mypy": ["--strict"],
    "pyright": ["--pythonpath", sys.executable],
}


@pytest.mark.long
@pytest.mark.parametrize("checker", CHECKERS)
def test_the_checker_reports_exactly_the_mistakes(checker: str) -> None:
    pytest.importorskip(checker)
    command = [sys.executable, "-m", checker, *CHECKERS[checker], str(PROGRAM)]
    done = subprocess.run(command, capture_output=True, text=True, cwd=PROGRAM.parents[2])
    reported = re.findall(r"program\.py:(\d+):(?:\d+ -)? error", done.stdout)
    lines = dict(enumerate(PROGRAM.read_text().splitlines(), 1))
    marked = {number for number, line in lines.items() if line.endswith("  # mistake")}
    assert set(map(int, reported)) == marked, done.stdout + done.stderr

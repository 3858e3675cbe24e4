"""Finds the recipes in the manual, and runs them as programs."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil

DEADLINE_S = 120


def section(page: Path, heading: str) -> str:
    return page.read_text(encoding="utf-8").split(f"\n## {heading}\n")[1].split("\n## ")[0]


@contextmanager
def running(arguments: list[str], directory: Path) -> Iterator[subprocess.Popen[str]]:
    """Run Python for the block; then SIGTERM must end it cleanly, with all of its tasks."""
    with (directory / "stderr").open("w") as stderr:
        command = [sys.executable, *arguments]
        process = subprocess.Popen(
            command, cwd=directory, stdout=subprocess.PIPE, stderr=stderr, text=True
        )
    with process:
        try:
            yield process
            children = psutil.Process(process.pid).children(recursive=True)
        finally:
            process.terminate()
            process.wait(DEADLINE_S)
            print(errors := (directory / "stderr").read_text())
    assert "Traceback" not in errors
    assert psutil.wait_procs(children, DEADLINE_S)[1] == []

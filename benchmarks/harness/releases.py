"""Runs a benchmark's processes with another version of pyswarm."""

from __future__ import annotations

import io
import os
import subprocess
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Any

from harness.processes import in_new_process

ROOT = Path(__file__).parents[2]
LAST_RELEASE = "23e83d89a"  # 1.5.0


@contextmanager
def source_of(version: str) -> Iterator[Path]:
    """Provide the ``src`` directory of another checkout or of a commit during the block."""
    if (checkout := Path(version) / "src").is_dir():
        yield checkout.resolve()
        return
    packed = subprocess.run(["git", "archive", version, "src"], cwd=ROOT, stdout=subprocess.PIPE)
    if packed.returncode:
        raise SystemExit(f"{version} is neither a checkout nor a commit here (a shallow clone?)")
    with tempfile.TemporaryDirectory(prefix="pyswarm-other-") as directory:
        with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
            archive.extractall(directory)
        yield Path(directory) / "src"


@contextmanager
def imported_from(source: Path) -> Iterator[None]:
    """Make processes started in the block import this version instead of the installed one."""
    before = os.environ.get("PYTHONPATH")
    os.environ["PYTHONPATH"] = str(source)
    try:
        yield
    finally:
        del os.environ["PYTHONPATH"]
        if before is not None:
            os.environ["PYTHONPATH"] = before


Figures = dict[str, float]


def beside(
    version: str, function: Callable[..., Any], *args: Any, rounds: int = 1
) -> tuple[Figures, Figures]:
    """Return the medians of the figures of ``function(*args)``, in this version and in another.
    Each call has its own process, and the versions take turns."""
    results: tuple[list[Figures], list[Figures]] = [], []
    with source_of(version) as other:
        for _ in range(rounds):
            for source, found in zip((ROOT / "src", other), results, strict=True):
                with imported_from(source):
                    found.append(in_new_process(function, *args))
    here, there = (
        {key: median(one[key] for one in found) for key in found[0]} for found in results
    )
    return here, there

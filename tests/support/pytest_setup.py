"""Gives a separate run of pytest the hooks and fixtures of this suite."""

from __future__ import annotations

import shutil
from pathlib import Path

TESTS = Path(__file__).parents[1]


def copy_setup(directory: Path) -> None:
    """Copy ``conftest.py``, and the modules that it imports, into ``directory``."""
    (directory / "support").mkdir(exist_ok=True)
    for name in (
        "conftest.py",
        "support/__init__.py",
        "support/collection.py",
        "support/phases.py",
    ):
        shutil.copy(TESTS / name, directory / name)

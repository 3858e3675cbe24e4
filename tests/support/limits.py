"""Finds the limits of the source, and makes them small so that a test reaches them quickly."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

import pytest

import pyswarm
from pyswarm.model.rules.limits import Limit

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "limits.md"


def defined_limits() -> dict[Limit, str]:
    """Return every limit that is a constant of a module, with that module's name."""
    root, found = Path(pyswarm.__file__).parent, {}
    for path in sorted(root.rglob("*.py")):
        for name in re.findall(r"^(\w+) = Limit\(", path.read_text(), re.MULTILINE):
            module = ".".join(path.relative_to(root.parent).with_suffix("").parts)
            found[getattr(import_module(module), name)] = module
    return found


def documented_limits(text: str) -> dict[str, int]:
    """Return the quantities and numbers in the tables of a part of :data:`PAGE`."""
    rows = re.findall(r"^\| (.+?) \| ([\d,]+) \|", text, re.MULTILINE)
    return {name.lower(): int(number.replace(",", "")) for name, number in rows}


class _Maximum:
    """Gives ``monkeypatch`` access to the number of a frozen limit."""

    def __init__(self, limit: Limit) -> None:
        self._limit = limit

    @property
    def value(self) -> int:
        return self._limit.maximum

    @value.setter
    def value(self, maximum: int) -> None:
        object.__setattr__(self._limit, "maximum", maximum)


def lower(monkeypatch: pytest.MonkeyPatch, limit: Limit, maximum: int) -> None:
    """Change a limit until the test ends, in every module that has imported it."""
    monkeypatch.setattr(_Maximum(limit), "value", maximum)

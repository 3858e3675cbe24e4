"""Functions for ``cluster.call`` in a module that imports nothing heavy."""

from __future__ import annotations

import sys


def loaded_modules(counts: dict[str, list[int]], *, strict: bool | None) -> list[str]:
    return list(sys.modules)


def class_names(one: float, some: list[float], named: dict[str, float]):
    return [type(value).__name__ for value in (one, *some, *named.values())]

"""Mutable twins of the frozen value classes, by which their objects are built and copied fast.

A twin has the same slots in the same order, but allows assignment. An object is built as a twin by
plain assignments and then becomes a value by a change of its ``__class__``. CPython allows this
between classes with the same layout, which is why values have no slot for weak references. The
copying functions are generated once for each class, without loops.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

import attrs

_twins: dict[type, type] = {}
_copiers: dict[type, Callable[[Any], Any]] = {}


def twin_of(cls: type) -> type:
    """Return the mutable twin of the frozen class ``cls``."""
    twin = _twins.get(cls)
    if twin is None:
        slots = vars(cls)["__slots__"]
        twin = type(f"Mutable{cls.__name__}", cls.__bases__, {"__slots__": slots})
        _twins[cls] = twin
    return twin


def copier_of(cls: type) -> Callable[[Any], Any]:
    """Generate a function that copies a value of ``cls`` to a twin, which is still mutable."""
    try:
        return _copiers[cls]
    except KeyError:
        names = [field.name for field in attrs.fields(cls)]
        lines = ["def copy(old):", "    new = Twin()"]
        lines += [f"    new.{name} = old.{name}" for name in names]
        lines += ["    return new"]
        scope: dict[str, Any] = {"Twin": twin_of(cls)}
        exec("\n".join(lines), scope)
        copier = _copiers[cls] = cast("Callable[[Any], Any]", scope["copy"])
        return copier

"""Creates modified copies of immutable values, with a fast path for frequently copied classes.

A frozen class forbids assignment, so a changed copy usually runs the whole constructor (about 6 µs
for a task). Here the copy is built on the class's mutable twin (see :mod:`pyswarm.model.codegen`),
in half a microsecond.

For the frequently copied classes (tasks, nodes, services, locks) nothing is validated or converted:
the caller must pass values of the right type.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

import attrs

from pyswarm.model.codegen import compile_function, copier_of, set_class
from pyswarm.model.objects import Lock, Node, Service, Task, TaskStatus

T = TypeVar("T")

HOT_CLASSES: tuple[type, ...] = (Task, Node, Service, TaskStatus, Lock)
"""Classes for which :func:`replace` skips the constructor, since thousands of them change in one
turn."""


def stamped(value: T, version: int, created_at: float, updated_at: float) -> T:
    """Return a copy of an object with this version and these times."""
    cls = value.__class__
    new = copier_of(cls)(value)
    new.version = version
    new.created_at = created_at
    new.updated_at = updated_at
    set_class(new, cls)
    result: T = new
    return result


def replace(value: T, **changes: object) -> T:
    """Return a copy of ``value`` with some fields changed.

    :data:`HOT_CLASSES` are copied without validation. Other classes run their constructor, which
    may raise :class:`~pyswarm.errors.InvalidArgument`.
    """
    cls = value.__class__
    if cls not in HOT_CLASSES:
        return cast("T", attrs.evolve(cast("Any", value), **changes))
    new = copier_of(cls)(value)
    for name, field in changes.items():
        setattr(new, name, field)
    set_class(new, cls)
    result: T = new
    return result


_comparers: dict[type, Callable[[Any, Any], bool]] = {}
_bookkeeping = ("version", "created_at", "updated_at")
_volatile = ("state", "desired_state", "node_id", "status_at", "err", "message")


def _comparer_of(cls: type) -> Callable[[Any, Any], bool]:
    names = [f.name for f in attrs.fields(cls) if f.name not in _bookkeeping]
    names.sort(key=lambda name: name not in _volatile)  # fields that change often come first
    tests = [f"(a.{name} is b.{name} or a.{name} == b.{name})" for name in names]
    body = [f"return {' and '.join(tests)}"]
    comparer = _comparers[cls] = compile_function(cls, "same", ["a", "b"], body, {})
    return comparer


def unchanged(one: T, other: T) -> bool:
    """Return whether two objects of one class are equal except for their version and times."""
    cls = one.__class__
    return (_comparers.get(cls) or _comparer_of(cls))(one, other)

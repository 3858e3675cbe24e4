"""Checks the types of arguments that would otherwise fail deep inside a call.

The errors name the value's class and never the value, which may be a secret in the wrong position.
"""

from __future__ import annotations

from collections.abc import Iterable
from types import UnionType

from pyswarm.errors import InvalidArgument


def check_type(name: str, value: object, accepted: type | UnionType, expected: str) -> None:
    """Raise ``InvalidArgument`` unless the argument ``name`` is an instance of ``accepted``, which
    the message describes as ``expected``."""
    if not isinstance(value, accepted):
        raise InvalidArgument(f"{name} must be {expected}, not {type(value).__name__}")


def as_strings(name: str, value: str | Iterable[str]) -> tuple[str, ...]:
    """Return an argument that is one string or several as a tuple. Raises ``InvalidArgument``."""
    is_many = isinstance(value, Iterable) and not isinstance(value, str)
    items = tuple(value) if is_many else (value,)
    for item in items:
        check_type(name, item, str, "a string or a list of strings")
    return items  # type: ignore[return-value]

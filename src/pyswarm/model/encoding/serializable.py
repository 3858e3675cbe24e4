"""``to_dict()``: objects as plain JSON data, for an application's responses and logs.

Every field is present, even if it has its default. Enums become strings, bytes become
base64, and tuples become lists. Fields that ``repr`` hides are left out, because they hold keys,
tokens and payloads. For a form that includes them and can be read back without loss, see
:mod:`pyswarm.model.encoding.dictform`.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping, Sized
from enum import Enum
from math import isfinite
from typing import Any, TypeAlias

import attrs

Json: TypeAlias = "bool | int | float | str | list[Json] | dict[str, Json] | None"
"""Data that ``json.dumps`` accepts."""


class Serializable:
    """The base of attrs classes whose objects have ``to_dict()``."""

    __slots__ = ()

    def to_dict(self) -> dict[str, Json]:
        """Return the object as plain JSON data. It never contains a key, token or payload."""
        return _fields(self)


class Variant(Serializable):
    """One of several alternatives, such as a service's mode. Its dict names the class."""

    __slots__ = ()

    def to_dict(self) -> dict[str, Json]:
        """Return the object as plain JSON data, with the name of its class as ``"type"``."""
        return {"type": type(self).__name__, **_fields(self)}


def counted(noun: str) -> Callable[[Sized], str]:
    """Return the ``repr`` of a field that may have thousands of items: ``<50 tasks>``."""
    return lambda items: f"<{len(items)} {noun}{'' if len(items) == 1 else 's'}>"


def to_json(value: object) -> Json:
    """Convert the value of a field to plain JSON data."""
    if isinstance(value, Enum):
        return str(value)
    if isinstance(value, float):
        return value if isfinite(value) else None
    if value is None or isinstance(value, (int, str)):
        return value
    if isinstance(value, Serializable):
        return value.to_dict()
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, Mapping):
        return {str(key): to_json(content) for key, content in value.items()}
    if isinstance(value, (tuple, list)):
        return [to_json(item) for item in value]
    return _fields(value) if attrs.has(type(value)) else str(value)


def _fields(value: Any) -> dict[str, Json]:
    return {
        field.name: to_json(getattr(value, field.name))
        for field in attrs.fields(type(value))
        if field.repr and not field.name.startswith("_")
    }

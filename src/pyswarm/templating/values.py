"""The values that templates work on: Go's types, as plain Python data.

A struct is a :class:`Struct`, a map is any mapping, and the rest are str, int, float, bool, None
and lists. All other types are refused. Templates never read Python attributes: fields are looked up
here by name.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeGuard

from pyswarm.errors import TemplateFailure
from pyswarm.model.strings import go_quote, show_float


class Struct:
    """A fixed set of named fields; ``type_name`` is the Go type that errors show."""

    __slots__ = ("fields", "type_name")

    def __init__(self, type_name: str, /, **fields: object) -> None:
        self.type_name: str = type_name
        self.fields: dict[str, object] = fields

    def __repr__(self) -> str:
        return f"<{self.type_name}>"


def type_of(value: object) -> str:
    """Return the Go type of a value, as errors show it."""
    match value:
        case None:
            return "<nil>"
        case bool():
            return "bool"
        case int():
            return "int"
        case float():
            return "float64"
        case str():
            return "string"
        case Struct():
            return value.type_name
        case Mapping():
            plain = all(isinstance(element, str) for element in value.values())
            return "map[string]string" if plain else "map[string]interface {}"
        case Sequence():
            plain = all(isinstance(item, str) for item in value)
            return "[]string" if plain else "[]interface {}"
    raise TemplateFailure(f"templates do not support values of type {type(value).__name__}")


def field_of(value: object, name: str) -> object:
    """Look up ``.name`` in a value, with ``missingkey=error``."""
    match value:
        case Struct():
            if name in value.fields:
                return value.fields[name]
        case Mapping():
            if name in value:
                return value[name]
            raise TemplateFailure(f"map has no entry for key {go_quote(name)}")
        case None:
            raise TemplateFailure(f"nil data; no entry for key {go_quote(name)}")
    raise TemplateFailure(f"can't evaluate field {name} in type {type_of(value)}")


def is_int(value: object) -> TypeGuard[int]:
    return isinstance(value, int) and not isinstance(value, bool)


def octets(value: str) -> bytes:
    """Encode a string, since Go counts and indexes bytes."""
    return value.encode("utf-8", "surrogateescape")


def text_from(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def show(value: object) -> str:
    return "<no value>" if value is None else show_nested(value)


def show_nested(value: object) -> str:
    """Format a value as Go does inside a map, list or struct, where nil is ``<nil>``."""
    match value:
        case None:
            return "<nil>"
        case bool():
            return "true" if value else "false"
        case str():
            return value
        case int():
            return str(value)
        case float():
            return show_float(value)
        case Struct():
            return "{" + " ".join(map(show_nested, value.fields.values())) + "}"
        case Mapping():
            entries = (f"{show_nested(key)}:{show_nested(value[key])}" for key in sorted(value))
            return "map[" + " ".join(entries) + "]"
        case Sequence():
            return "[" + " ".join(map(show_nested, value)) + "]"
    raise TemplateFailure(f"can't print a value of type {type(value).__name__}")

"""Helpers for all conversions: empty fields, durations and common parts of objects.

Go omits a field if it is empty (*omitempty*) or if its pointer is nil. Each of the two rules is a
function here, which takes the fields as keyword arguments, so that the code for an object reads
like Go's struct.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum
from typing import Any, Generic, TypeVar, cast

import attrs

from pyswarm._core.docker_api.rendering import format_time
from pyswarm.model.labels import Labels, no_labels

E = TypeVar("E", bound=Enum)
T = TypeVar("T")

NANOSECONDS = 1_000_000_000
_ZEROS: dict[Any, Any] = {"str": "", "int": 0, str: "", int: 0}
"""Go's zero values, by annotation. ``attrs.resolve_types``, which applications may call, replaces
the text of an annotation with its class."""


def omitempty(**fields: Any) -> dict[str, Any]:
    """Return the fields that are not empty (``""``, 0, false, ``[]`` or ``{}``)."""
    return {key: content for key, content in fields.items() if content}


def nonnull(**fields: Any) -> dict[str, Any]:
    """Return the fields that are not None; empty ones are kept."""
    return {key: content for key, content in fields.items() if content is not None}


def seconds(nanoseconds: int) -> float:
    """Convert a Go duration to seconds."""
    return nanoseconds / NANOSECONDS


def seconds_or_none(nanoseconds: int | None) -> float | None:
    """Convert a pointer to a Go duration."""
    return None if nanoseconds is None else nanoseconds / NANOSECONDS


def duration(amount: float) -> int:
    """Convert seconds to a Go duration. Up to some weeks, this exactly inverts ``seconds``."""
    return round(amount * NANOSECONDS)


def duration_or_none(amount: float | None) -> int | None:
    """Convert seconds, or None, to a pointer to a Go duration."""
    return None if amount is None else duration(amount)


def json_number(amount: float) -> float:
    return int(amount) if amount == int(amount) else amount


def enum_member(kind: type[E], word: str, default: E) -> E:
    """Return the enum's member that ``word`` names, ignoring case; ``default`` if there is none."""
    lowered = word.lower()
    return next((member for member in kind if str(member) == lowered), default)


def name_and_labels(name: str, labels: Labels) -> dict[str, Any]:
    """Return the name, if there is one, and the labels, which are always included."""
    return {**omitempty(Name=name), "Labels": dict(labels)}


def driver(name: str, options: Labels) -> dict[str, Any]:
    return omitempty(Name=name, Options=dict(options))


def common_fields(obj: Any) -> dict[str, Any]:
    """Return the fields that every object has: id, version and times."""
    return {
        "ID": obj.id,
        "Version": version(obj.version),
        "CreatedAt": format_time(obj.created_at),
        "UpdatedAt": format_time(obj.updated_at),
    }


def version(index: int) -> dict[str, int]:
    """Convert a version; the index 0 is omitted."""
    return {"Index": index} if index else {}


def host_of(addr: str) -> str:
    """Return an address without its port."""
    host, colon, port = addr.rpartition(":")
    if not colon or not port.isdigit() or (":" in host and not host.endswith("]")):
        return addr  # no port, or a bare IPv6 address
    return host.removeprefix("[").removesuffix("]")


def _without_null(content: Any) -> Any:
    """Replace null in a list of strings by the empty string, as Go does."""
    return [item or "" for item in content] if isinstance(content, list) else content


class GoStruct:
    """A decoded Go struct. Methods return a field's value, or the zero value of its type."""

    __slots__ = ("_fields",)

    def __init__(self, fields: Mapping[str, Any]) -> None:
        self._fields = fields

    def text(self, key: str) -> str:
        value: str = self._fields.get(key, "")
        return value

    def number(self, key: str) -> Any:
        return self._fields.get(key, 0)

    def flag(self, key: str) -> bool:
        value: bool = self._fields.get(key, False)
        return value

    def data(self, key: str) -> bytes:
        value: bytes = self._fields.get(key, b"")
        return value

    def texts(self, key: str) -> tuple[str, ...]:
        value = self._fields.get(key)
        return tuple(item or "" for item in value) if value else ()

    def map(self, key: str) -> Mapping[str, str]:
        return self._fields.get(key) or no_labels

    def plain(self, names: Mapping[str, str]) -> dict[str, Any]:
        """Return the fields that are set, renamed by the mapping ``names``."""
        return {
            names[key]: _without_null(item) for key, item in self._fields.items() if key in names
        }

    def each(self, key: str) -> list[GoStruct]:
        value = self._fields.get(key)
        return [GoStruct(item or {}) for item in value] if value else []

    def converted(self, key: str, convert: Callable[[GoStruct], T]) -> tuple[T, ...]:
        """Return a list of structs, each converted."""
        return tuple(map(convert, self.each(key))) if key in self._fields else ()

    def present(self, keys: Iterable[str]) -> list[str]:
        """Return the ``keys`` whose fields are set."""
        return list(filter(self._fields.__contains__, keys))

    def struct(self, key: str) -> GoStruct:
        """Return a struct by value, which is never None."""
        return GoStruct(self._fields.get(key, {}))

    def pointer(self, key: str) -> GoStruct | None:
        """Return a struct by pointer; None if it is missing."""
        return GoStruct(self._fields[key]) if key in self._fields else None

    def optional(self, key: str, convert: Callable[[GoStruct], T]) -> T | None:
        """Return a struct by pointer, converted; None if it is missing."""
        return convert(GoStruct(self._fields[key])) if key in self._fields else None

    def given(self, key: str) -> Any:
        """Return a scalar by pointer; None if it is missing."""
        return self._fields.get(key)


class StructMapping(Generic[T]):
    """Maps a Go struct to a class of the model that has the same fields under other names.

    The keywords pair the names, in Go's order. ``durations`` are the model's names of the fields
    that Go stores in nanoseconds.
    """

    def __init__(self, cls: type[T], *, durations: Sequence[str] = (), **names: str) -> None:
        self._cls = cls
        self._names = names
        self._durations = durations
        required = [
            field for field in attrs.fields(cast("Any", cls)) if field.default is attrs.NOTHING
        ]
        self._zeros = {field.name: _ZEROS[field.type] for field in required}

    def from_struct(self, data: GoStruct) -> T:
        """Convert a decoded struct; fields that it lacks have their zero values."""
        values = self._zeros | data.plain(self._names)
        for name in self._durations:
            values[name] = seconds(values.get(name, 0))
        return self._cls(**values)

    def show(self, value: T | None) -> dict[str, Any] | None:
        """Convert a value to JSON, without its empty fields. None is returned unchanged."""
        return None if value is None else omitempty(**self.show_all_fields(value))

    def show_all_fields(self, value: T) -> dict[str, Any]:
        """Convert a value to JSON with all fields."""
        document = {}
        for key, name in self._names.items():
            item = getattr(value, name)
            is_map = isinstance(item, Mapping)
            document[key] = (
                duration(item) if name in self._durations else dict(item) if is_map else item
            )
        return document

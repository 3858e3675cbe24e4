"""Conversion of values to readable dicts for JSON and YAML, and back.

Enums become words, bytes become base64, and defaults are left out. The dict has a ``format``
number; a newer format is rejected. Errors give the path of the field (``$.task.container.env``).
The log and the messages between nodes use the smaller form of :mod:`pyswarm.model.wire`.
The dict of a swarm contains its keys: protect it like the state directory.
"""

from __future__ import annotations

import base64
import typing
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import cache
from typing import Any, TypeVar

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model.encoding.serializable import Json
from pyswarm.model.value import converted, union_members

T = TypeVar("T")

FORMAT = 1  # the version of the dict form

_ORDERED = (".command", ".args", ".test", ".preferences")  # for these, a set is a mistake


def to_dict(value: object) -> dict[str, Json]:
    """Convert any value of the model to a dict."""
    data: dict[str, Any] = _write(value, type(value))
    if "format" in data:  # the value has a field of that name: rename it
        data[_own_format(value.__class__)] = data.pop("format")
    return {"format": FORMAT, **data}


def from_dict(cls: type[T], data: Mapping[str, object]) -> T:
    """Convert a dict to a value of class ``cls``. A missing ``format`` means the current format.

    Raises:
        InvalidArgument: the dict does not fit; the message has the path.
    """
    if not isinstance(data, Mapping):
        raise InvalidArgument(f"$ must be a mapping, not {data!r}", details={"field": "$"})
    fields = dict(data)
    stored_format = fields.pop("format", FORMAT)
    if stored_format != FORMAT:
        raise InvalidArgument(
            f"unknown format {stored_format!r} of a {cls.__name__}",
            hint=f"this version of pyswarm reads format {FORMAT}",
        )
    if _own_format(cls) in fields:
        fields["format"] = fields.pop(_own_format(cls))
    return typing.cast("T", _read(fields, cls, "$"))


def _own_format(cls: type) -> str:
    """Return the key under which a class's own ``format`` field is stored in the dict."""
    return f"{cls.__name__.lower()}_format"


_hints: Callable[[type], dict[str, Any]] = cache(typing.get_type_hints)


def _classes(hint: Any) -> dict[str, type]:
    """Return the model classes of an annotation. Among several, the key ``type`` chooses."""
    return {cls.__name__: cls for cls in union_members(hint)[1] if attrs.has(cls)}


def _item_hints(hint: Any, count: int) -> tuple[Any, ...]:
    items = typing.get_args(union_members(hint)[1][0]) or (Any, ...)
    return items[:1] * count if items[-1] is ... else items


def _write(value: Any, hint: Any) -> Any:
    if attrs.has(cls := type(value)):
        data = {"type": cls.__name__} if len(_classes(hint)) > 1 else {}
        for field in attrs.fields(cls):
            if "stored_only" in field.metadata:
                continue
            default = getattr(field.default, "factory", None)
            if (content := getattr(value, field.name)) != (default() if default else field.default):
                data[field.name] = _write(content, _hints(cls)[field.name])
        return data
    if isinstance(value, tuple):
        return [*map(_write, value, _item_hints(hint, len(value)))]
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, Mapping):
        return dict(value)
    return str(value) if isinstance(value, Enum) else value


def _read(data: Any, hint: Any, path: str) -> Any:
    is_optional, (member, *_) = union_members(hint)
    if data is None and is_optional:
        return None
    if classes := _classes(hint):
        return _read_class(data, classes, path)
    if typing.get_origin(member) is tuple:
        # The items of a string or a mapping would be its characters or its keys.
        if not isinstance(data, Iterable) or isinstance(data, str | bytes | Mapping):
            raise _error(path, f"must be a list, not {type(data).__name__}")
        if isinstance(data, set | frozenset):
            if len(data) > 1 and path.endswith(_ORDERED):
                raise _error(path, "must be a list, not a set, because its order matters")
            data = sorted(data, key=repr)  # the order of a set differs between processes
        data = list(data)
        if len(hints := _item_hints(member, len(data))) != len(data):
            raise _error(path, f"must have {len(hints)} items")
        return tuple(_read(item, hints[n], f"{path}[{n}]") for n, item in enumerate(data))
    return _at(path, lambda: _read_bytes(data) if member is bytes else converted(data, hint))


def _read_class(data: Any, classes: dict[str, type], path: str) -> Any:
    if not isinstance(data, Mapping) and len(classes) == 1:
        raise _error(path, "must be a mapping")
    given = dict(data) if isinstance(data, Mapping) else {}
    tag = given.pop("type", None) if len(classes) > 1 else next(iter(classes))
    if (cls := classes.get(str(tag))) is None:
        raise _error(path, f"type must be one of {', '.join(classes)}, not {tag!r}")
    values = {}
    for name, field in attrs.fields_dict(cls).items():
        if name in given:
            values[name] = _read(given.pop(name), _hints(cls)[name], f"{path}.{name}")
        elif field.default is attrs.NOTHING:
            raise _error(f"{path}.{name}", "is missing")
    if given:
        raise _error(f"{path}.{min(map(str, given))}", f"{tag} has no such field")
    return _at(path, lambda: cls(**values))


def _at(path: str, convert: Callable[[], T]) -> T:
    """Return ``convert()``, and add ``path`` to its error."""
    try:
        return convert()
    except InvalidArgument as error:
        details = {**error.details, "path": path}
        raise InvalidArgument(
            f"{path}: {error.message}", hint=error.hint, details=details
        ) from None


def _error(path: str, text: str) -> InvalidArgument:
    return InvalidArgument(f"{path}: {text}", details={"path": path})


def _read_bytes(content: Any) -> bytes:
    try:
        return base64.b64decode(content, validate=True)
    except (TypeError, ValueError) as error:
        raise InvalidArgument(f"must be base64: {error}") from None

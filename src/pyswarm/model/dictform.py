"""Conversion of values to readable dicts for JSON and YAML, and back.

Enums become words, bytes become base64, and defaults are left out. The dict has a ``format``
number; a newer format is rejected. Errors give the path of the field (``$.task.container.env``).
The log and the messages between nodes use the smaller form of :mod:`pyswarm.model.wire`. The dict
of a swarm contains its keys: protect it like the state directory.
"""

from __future__ import annotations

import base64
import typing
from collections.abc import Mapping
from enum import Enum
from functools import cache
from typing import TYPE_CHECKING, Any, TypeVar

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model.serializable import Json
from pyswarm.model.value import converted, union_members

if TYPE_CHECKING:
    from cattrs import Converter

T = TypeVar("T")

FORMAT = 1  # the version of the dict form


def to_dict(value: object) -> dict[str, Json]:
    """Convert any value of the model to a dict."""
    data: dict[str, Any] = _converter().unstructure(value)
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
    try:
        return _converter().structure(fields, cls)
    except Exception as error:
        raise _conversion_error(cls, error) from error


def _own_format(cls: type) -> str:
    """Return the key under which a class's own ``format`` field is stored in the dict."""
    return f"{cls.__name__.lower()}_format"


def _conversion_error(cls: type, error: Exception) -> InvalidArgument:
    path, cause = "$", error
    while isinstance(cause, ExceptionGroup):
        inner = cause.exceptions[0]
        path += _step(inner)
        cause = inner
    if isinstance(cause, InvalidArgument):
        details = {**cause.details, "path": path}
        return InvalidArgument(f"{path}: {cause.message}", hint=cause.hint, details=details)
    text = str(cause)
    if isinstance(cause, KeyError):
        path, text = f"{path.removesuffix(f'.{cause.args[0]}')}.{cause.args[0]}", "is missing"
    elif extra := getattr(cause, "extra_fields", None):
        owner: Any = cause.cl  # type: ignore[attr-defined]
        path, text = f"{path}.{min(extra)}", f"{owner.__name__} has no such field"
    elif isinstance(cause, (TypeError, AttributeError)):
        text = "must be a mapping or a list"
    return InvalidArgument(f"{path}: {text or f'no {cls.__name__}'}", details={"path": path})


def _step(error: Exception) -> str:
    """Return the part of the path that the converter noted in an error: ``.field`` or ``[3]``."""
    from cattrs.errors import AttributeValidationNote, IterableValidationNote

    for note in getattr(error, "__notes__", ()):
        if isinstance(note, AttributeValidationNote):
            return f".{note.name}"
        if isinstance(note, IterableValidationNote):
            return f"[{note.index}]"
    return ""


# -- the converter, created on first use


@cache
def _converter() -> Converter:
    from cattrs import Converter

    converter = Converter(forbid_extra_keys=True, omit_if_default=True)
    for plain in (str, int, float, bool):
        # Checked as in constructors: cattrs would convert "3" to a number.
        converter.register_structure_hook(plain, converted)
    converter.register_structure_hook(bytes, _read_bytes)
    converter.register_unstructure_hook(bytes, lambda raw: base64.b64encode(raw).decode())
    converter.register_structure_hook_func(_is_enum, converted)
    # Older cattrs prefers its own hook to the above.
    converter.register_structure_hook(Enum, converted)
    converter.register_unstructure_hook_func(_is_enum, str)
    converter.register_structure_hook_func(_is_mapping, converted)
    converter.register_unstructure_hook_func(_is_mapping, dict)
    converter.register_structure_hook_func(_is_union, _read)
    converter.register_unstructure_hook_func(_is_union, _write_union)
    return converter


def _is_enum(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, Enum)


def _is_mapping(hint: Any) -> bool:
    origin = typing.get_origin(hint) or hint
    return isinstance(origin, type) and issubclass(origin, Mapping)


def _is_union(hint: Any) -> bool:
    return sum(map(attrs.has, union_members(hint)[1])) > 1


def _write_union(content: Any) -> Any:
    if content is None:
        return None
    return {"type": content.__class__.__name__, **_converter().unstructure(content)}


def _read(data: Any, hint: Any) -> Any:
    """Read a value that may be of several classes, by its ``type``."""
    is_optional, members = union_members(hint)
    if data is None and is_optional:
        return None
    by_name = {cls.__name__: cls for cls in members if attrs.has(cls)}
    tag = data.get("type") if isinstance(data, Mapping) else None
    if tag not in by_name:
        raise InvalidArgument(f"type must be one of {', '.join(by_name)}, not {tag!r}")
    rest = {name: content for name, content in data.items() if name != "type"}
    return _converter().structure(rest, by_name[tag])


def _read_bytes(content: Any, _: Any) -> bytes:
    try:
        return base64.b64decode(content, validate=True)
    except (TypeError, ValueError) as error:
        raise InvalidArgument(f"must be base64: {error}") from None

"""The JSON in which the specs and statuses of an application's objects are stored.

Versions of an application share objects during a rolling upgrade. A field that the stored JSON
lacks gets its default, and a field that the class lacks is ignored. To preserve the ignored fields,
an update compares the stored JSON with the result of decoding and encoding it again. The fields
that this round trip loses are unknown to the class, and are written back unchanged.

Type tags, if there are any, are stored under the key ``$types``. Earlier releases keep that key as
an unknown field when they change the data, so the tags come with a checksum of the data that they
describe.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum
from math import isfinite
from types import NoneType
from typing import Any, Generic, TypeVar

from pyswarm.errors import InvalidArgument, UndecodableObject
from pyswarm.model.converters import dumps, from_data, to_data
from pyswarm.model.round_trip import (
    ConversionError,
    call_at_root,
    call_at_step,
    check_same,
    is_record,
)
from pyswarm.model.type_tags import Tagged, join_tags, split_tags, untag

T = TypeVar("T")

TYPES_KEY = "$types"


class ObjectCodec(Generic[T]):
    """The conversions for one class."""

    def __init__(self, cls: type[T]) -> None:
        if not is_record(cls):
            raise InvalidArgument(
                "the kind of an object must be an attrs class, a dataclass or a Pydantic model, "
                f"not {cls!r}",
                hint="decorate the class with @attrs.frozen or @dataclass",
            )
        self.cls = cls

    def encode(self, spec: T, stored: bytes = b"") -> bytes:
        """Return the JSON of ``spec``, with the fields of ``stored`` that this class lacks.

        Raises ``InvalidArgument`` for a spec that would not be read back as it is.
        """
        name = self.cls.__name__
        if type(spec) is not self.cls:
            raise InvalidArgument(f"the spec must be a {name}, not a {type(spec).__name__}")
        try:
            data = to_data(spec, self.cls, "json")
            return _serialize(self._merged(spec, data, _parse(stored)) if stored else data)
        except ConversionError as problem:
            raise InvalidArgument(
                f"this {name} cannot be stored: {problem}",
                hint="give each field a value of its declared type, and let the constructor "
                "accept the values of the fields unchanged",
                details={"field": f"${problem.path}"},
            ) from problem

    def decode(self, payload: bytes, name: str) -> T:
        """Return the spec of the object called ``name``. Raises ``UndecodableObject``."""
        try:
            spec: T = from_data(call_at_step("", _parse, payload), self.cls, "json")
        except ConversionError as problem:
            raise UndecodableObject(
                f"the object {name} is not a valid {self.cls.__name__}: {problem}",
                hint="give new fields a default, or replace the object's spec",
            ) from problem
        return spec

    def _merged(self, spec: T, data: Any, stored: Any) -> Any:
        """Add the unknown fields of ``stored``, unless they would change what ``data`` means."""
        try:
            known = to_data(from_data(stored, self.cls, "json"), self.cls, "json")
        except ConversionError:  # the update repairs the object, and replaces whole fields
            if not type(data) is type(stored) is dict:
                return data
            known = {key: stored[key] for key in data if key in stored}
        merged = _with_unknown(data, stored, known)
        # The stored value is tried first, so that writing 2.0 over 2 is not a change.
        for candidate in [stored, merged] if merged == stored else [merged]:
            if candidate is data:
                break  # `to_data` has checked it
            with suppress(ConversionError):
                call_at_step("", check_same, spec, from_data(candidate, self.cls, "json"))
                return candidate
        return data


def encode_status(status: object) -> bytes:
    """Return the JSON of a status. Raises ``InvalidArgument``.

    A status has no declared class to be read with, so the application's own classes and enums in it
    become plain data.
    """
    # Controllers return many statuses, and most are JSON data that needs no conversion or check.
    with suppress(RecursionError, ValueError):  # the general path reports these
        if type(status) is dict and TYPES_KEY not in status and _is_json_data(status):
            return dumps(status).encode()
    if not isinstance(status, Mapping) and not is_record(type(status)):
        raise InvalidArgument(
            f"a status must be a dict of JSON data, but it is a {type(status).__name__}",
            hint="return a dict, an attrs object, a dataclass or a Pydantic model",
        )
    try:
        value = dict(status) if isinstance(status, Mapping) else status
        data = to_data(value, Any, "json", lambda cls: is_record(cls) or issubclass(cls, Enum))
        if type(data) is not dict:
            raise ConversionError("the model does not convert to a dict")
        return _serialize(data)
    except ConversionError as problem:
        raise InvalidArgument(
            f"a status must be a dict of JSON data: {problem}",
            hint="convert the value to a string, a number, a list or a dict",
            details={"field": f"${problem.path}"},
        ) from problem


def decode_status(stored: bytes) -> Any:
    """Return the status that :func:`encode_status` stored."""
    return from_data(_parse(stored or b"{}"), Any, "json")


def plain_json(stored: bytes) -> Any:
    """Return a stored spec or status as JSON data, without its type tags."""
    data = json.loads(stored or b"{}")
    if type(data) is dict and _is_tag_table(data.get(TYPES_KEY)):
        del data[TYPES_KEY]
    return data


def _is_json_data(value: Any) -> bool:
    """Return whether ``value`` consists only of the classes that JSON itself reads back."""
    if type(value) is dict:
        return all(type(key) is str and _is_json_data(item) for key, item in value.items())
    if type(value) is list:
        return all(map(_is_json_data, value))
    return type(value) in (str, int, bool, NoneType) or (type(value) is float and isfinite(value))


def _serialize(data: Any) -> bytes:
    plain, tags = call_at_root(split_tags, data)
    if tags:  # `dumps` sorts the keys, so the positions of the tags must be counted in that order
        plain, tags = call_at_root(split_tags, call_at_root(_sorted, data))
    text: str = call_at_root(dumps, plain)
    if type(plain) is dict and TYPES_KEY in plain and (tags or _is_tag_table(plain[TYPES_KEY])):
        raise ConversionError(f"the key {TYPES_KEY} is reserved")
    if tags:
        text = dumps(plain | {TYPES_KEY: {"crc32": zlib.crc32(text.encode()), "tags": tags}})
    encoded: bytes = call_at_step("", text.encode)
    return encoded


def _parse(stored: bytes) -> Any:
    data = json.loads(stored)
    if type(data) is not dict or not _is_tag_table(data.get(TYPES_KEY)):
        return data
    table = data.pop(TYPES_KEY)
    is_current = table["crc32"] == zlib.crc32(dumps(data).encode())
    return join_tags(data, table["tags"]) if is_current else data


def _is_tag_table(data: object) -> bool:
    return type(data) is dict and data.keys() == {"crc32", "tags"}


def _sorted(data: Any) -> Any:
    """Put keys in the order in which they are stored, which the positions of tags refer to."""
    if type(data) is Tagged:
        return Tagged(data.tag, _sorted(data.data))
    if type(data) is dict:
        return {key: _sorted(data[key]) for key in sorted(data, key=lambda key: untag(key)[1])}
    return [_sorted(item) for item in data] if type(data) is list else data


def _text(data: Any) -> str:
    return dumps(split_tags(data)[0])


def _with_unknown(new: Any, stored: Any, known: Any) -> Any:
    """Return ``new`` with everything that ``stored`` has and ``known`` lacks."""
    stored, known = untag(stored)[1], untag(known)[1]
    if type(new) is Tagged:
        return Tagged(new.tag, _with_unknown(new.data, stored, known))
    if stored == known or not type(new) is type(stored) is type(known):
        return new
    if isinstance(new, dict):
        unknown = {key: content for key, content in stored.items() if key not in known}
        return unknown | {
            key: _with_unknown(content, stored.get(key), known.get(key))
            for key, content in new.items()
        }
    if isinstance(new, list) and len(stored) == len(known):
        return _items_with_unknown(new, stored, known)
    return new


def _items_with_unknown(new: list[Any], stored: list[Any], known: list[Any]) -> list[Any]:
    """Add the unknown fields to each item of a list. Each new item is paired with an equal old
    item, or else with the unpaired old item at its position."""
    positions: dict[str, list[int]] = {}
    for position in reversed(range(len(known))):
        positions.setdefault(_text(known[position]), []).append(position)
    origins = [equal.pop() if (equal := positions.get(_text(item))) else None for item in new]
    unpaired = {position for rest in positions.values() for position in rest}
    merged = []
    for position, (item, origin) in enumerate(zip(new, origins, strict=True)):
        old = position if origin is None and position in unpaired else origin
        merged.append(item if old is None else _with_unknown(item, stored[old], known[old]))
    return merged

"""Request bodies: JSON that is checked against a shape, with Go's error messages.

Clients show these messages to users, so they match Go's: a syntax error names the character, and a
wrong type the field (``json: cannot unmarshal string into Go struct field
ReplicatedService.Mode.Replicated.Replicas of type uint64``). A shape describes what a body may
contain::

    REPLICATED = Struct("swarm.ReplicatedService", Replicas=UINT64)

As in Go, unknown fields are ignored, names ignore case, and null equals a missing field. The result
is plain data: dicts with the shape's names, lists, str, int, float, bool and bytes.
"""

from __future__ import annotations

import binascii
import json
import re
from collections.abc import Callable
from typing import Any, NoReturn

import attrs

from pyswarm._core.docker_api import gojson
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.messages import HttpRequest
from pyswarm._core.docker_api.versions import is_legacy_version

EMPTY_BODY = "got EOF while reading request body"


class WrongType(Exception):
    """A value does not fit its shape. The message is Go's."""


class JsonType:
    """A type of JSON values. ``go_name`` is its name in Go."""

    go_name: str = "interface {}"

    def convert(self, value: Any, where: str) -> Any:
        """Check and convert a value; ``where`` is ``Struct.Path.Of.Field``, or "" for the body."""
        return value

    def reject(self, value: Any, where: str) -> NoReturn:
        """Raise Go's error for a value of the wrong type."""
        location = f"struct field {where}" if where else "value"
        raise WrongType(
            f"json: cannot unmarshal {self.describe(value)} into Go {location} "
            f"of type {self.go_name}"
        )

    def describe(self, value: Any) -> str:
        """Return Go's name for the type of the value."""
        return gojson.kind_of(value)


class Scalar(JsonType):
    """A value of one of these Python classes, which needs no conversion."""

    def __init__(self, go_name: str, *classes: type) -> None:
        self.go_name = go_name
        self._classes = classes

    def convert(self, value: Any, where: str) -> Any:
        if type(value) not in self._classes:
            self.reject(value, where)
        return value


@attrs.frozen
class Integer(JsonType):
    go_name: str
    minimum: int
    maximum: int

    def convert(self, value: Any, where: str) -> Any:
        if type(value) is not int or not self.minimum <= value <= self.maximum:
            self.reject(value, where)
        return value

    def describe(self, value: Any) -> str:
        if type(value) in (int, float):
            return f"number {json.dumps(value)}"
        return gojson.kind_of(value)


class _Bytes(JsonType):
    """Bytes, which JSON represents as base64."""

    go_name = "[]uint8"

    def convert(self, value: Any, where: str) -> Any:
        if type(value) is not str:
            self.reject(value, where)
        encoded = value.replace("\r", "").replace("\n", "")
        try:
            data = binascii.a2b_base64(encoded, strict_mode=True)
            if len(encoded) % 4 == 0:  # Python ignores surplus padding
                return data
        except ValueError:
            pass
        position = gojson.base64_error_position(encoded)
        raise WrongType(f"illegal base64 data at input byte {position}")


STRING = Scalar("string", str)
BOOL = Scalar("bool", bool)
FLOAT32 = Scalar("float32", int, float)
BYTES = _Bytes()
INT = Integer("int", -(2**63), 2**63 - 1)
INT64 = Integer("int64", -(2**63), 2**63 - 1)
UINT64 = Integer("uint64", 0, 2**64 - 1)
UINT32 = Integer("uint32", 0, 2**32 - 1)
FILE_MODE = Integer("fs.FileMode", 0, 2**32 - 1)
DURATION = Integer("time.Duration", -(2**63), 2**63 - 1)  # nanoseconds


class List(JsonType):
    """A list of values of one shape. With ``pointers``, Go's type name marks them as pointers."""

    def __init__(self, item: JsonType, pointers: bool = False) -> None:
        self.go_name = f"[]{'*' * pointers}{item.go_name}"
        self.item = item

    def convert(self, value: Any, where: str) -> Any:
        if type(value) is not list:
            self.reject(value, where)
        convert_item = self.item.convert
        return [None if item is None else convert_item(item, where) for item in value]


class Map(JsonType):
    """An object with arbitrary keys and values of one shape. Null becomes an empty string."""

    def __init__(self, item: JsonType) -> None:
        self.go_name = f"map[string]{item.go_name}"
        self.item = item

    def convert(self, value: Any, where: str) -> Any:
        if type(value) is not dict:
            self.reject(value, where)
        convert_item = self.item.convert
        return {
            key: "" if item is None else convert_item(item, where) for key, item in value.items()
        }


class Struct(JsonType):
    """An object with known fields. ``go_name`` is its full name: ``swarm.ServiceSpec``."""

    def __init__(self, go_name: str, **fields: JsonType) -> None:
        self.go_name = go_name
        self.fields = fields
        self._short_name = go_name.rpartition(".")[2]
        self._fields_by_lower_name = {name.lower(): name for name in self.fields}

    def convert(self, value: Any, where: str) -> dict[str, Any]:
        if type(value) is not dict:
            self.reject(value, where)
        path = where.partition(".")[2]
        prefix = f"{self._short_name}.{path}." if path else f"{self._short_name}."
        converted: dict[str, Any] = {}
        for key, item in value.items():
            name = key if key in self.fields else self._fields_by_lower_name.get(key.lower())
            if name is not None and item is not None:
                converted[name] = self.fields[name].convert(item, prefix + name)
        return converted


def decode(
    request: HttpRequest, shape: Struct, check: Callable[[object], None] | None = None
) -> dict[str, Any]:
    """Decode the request's body. Raises ``Refused`` (400) if it does not fit ``shape``.

    ``check`` may refuse the parsed JSON before it is converted.
    """
    is_legacy = is_legacy_version(request.version)
    if not is_legacy:
        _check_content_type(request)
    if not request.body.strip():
        if is_legacy:
            raise Refused(400, EMPTY_BODY)
        return {}
    try:
        value, end = gojson.parse(request.body)
        if not is_legacy and end < len(request.body):
            raise Refused(400, "unexpected content after JSON")
        if check is not None:
            check(value)
        return {} if value is None else shape.convert(value, "")
    except (gojson.BadJson, WrongType) as problem:
        raise Refused(400, str(problem) if is_legacy else f"invalid JSON: {problem}") from None


_JSON_TYPE = re.compile(r"application/json\s*(;.*)?", re.IGNORECASE)


def _check_content_type(request: HttpRequest) -> None:
    content_type = request.headers.get("content-type", "")
    if (content_type or request.body) and not _JSON_TYPE.fullmatch(content_type.strip()):
        raise Refused(
            400, f"unsupported Content-Type header ({content_type}): must be 'application/json'"
        )

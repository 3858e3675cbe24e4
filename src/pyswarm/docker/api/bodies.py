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
from collections.abc import Callable, Mapping
from typing import Any, NoReturn

import attrs

from pyswarm.docker.api import gojson
from pyswarm.docker.api.errors import Refused
from pyswarm.docker.api.messages import ApiVersion, HttpRequest
from pyswarm.docker.api.versions import as_recorded

EMPTY_BODY = "got EOF while reading request body"


class WrongType(Exception):
    """A value does not fit its shape. The message is Go's."""


class JsonType:
    """A type of JSON values. ``go`` is its name in Go."""

    go: str = "interface {}"

    def take(self, value: Any, where: str) -> Any:
        """Check and convert a value; ``where`` is ``Struct.Path.Of.Field``, or "" for the body."""
        return value

    def refuse(self, value: Any, where: str) -> NoReturn:
        """Raise Go's error for a value of the wrong type."""
        place = f"struct field {where}" if where else "value"
        raise WrongType(
            f"json: cannot unmarshal {self.named(value)} into Go {place} of type {self.go}"
        )

    def named(self, value: Any) -> str:
        """Return Go's name for the type of the value."""
        return gojson.kind_of(value)


class _Text(JsonType):
    go = "string"

    def take(self, value: Any, where: str) -> Any:
        if type(value) is not str:
            self.refuse(value, where)
        return value


class _Bool(JsonType):
    go = "bool"

    def take(self, value: Any, where: str) -> Any:
        if type(value) is not bool:
            self.refuse(value, where)
        return value


@attrs.frozen
class _Integer(JsonType):
    go: str
    least: int
    most: int

    def take(self, value: Any, where: str) -> Any:
        if type(value) is not int or not self.least <= value <= self.most:
            self.refuse(value, where)
        return value

    def named(self, value: Any) -> str:
        if type(value) in (int, float):
            return f"number {json.dumps(value)}"
        return gojson.kind_of(value)


class _Float(JsonType):
    go = "float64"

    def take(self, value: Any, where: str) -> Any:
        if type(value) not in (int, float):
            self.refuse(value, where)
        return value


class _Bytes(JsonType):
    """Bytes, which JSON has as base64."""

    go = "[]uint8"

    def take(self, value: Any, where: str) -> Any:
        if type(value) is not str:
            self.refuse(value, where)
        plain = value.replace("\r", "").replace("\n", "")
        try:
            data = binascii.a2b_base64(plain, strict_mode=True)
            if len(plain) % 4 == 0:  # Python ignores surplus padding
                return data
        except ValueError:
            pass
        place = gojson.wrong_base64_at(plain)
        raise WrongType(f"illegal base64 data at input byte {place}")


ANY = JsonType()
STRING = _Text()
BOOL = _Bool()
FLOAT = _Float()
BYTES = _Bytes()
INT = _Integer("int", -(2**63), 2**63 - 1)
INT64 = _Integer("int64", -(2**63), 2**63 - 1)
UINT64 = _Integer("uint64", 0, 2**64 - 1)
UINT32 = _Integer("uint32", 0, 2**32 - 1)
DURATION = _Integer("time.Duration", -(2**63), 2**63 - 1)  # nanoseconds


@attrs.frozen
class List(JsonType):
    """A list of values of one shape. ``pointers``: Go's type name says that they are pointers."""

    item: JsonType
    pointers: bool = False

    @property
    def go(self) -> str:  # type: ignore[override]
        return f"[]{'*' * self.pointers}{self.item.go}"

    def take(self, value: Any, where: str) -> Any:
        if type(value) is not list:
            self.refuse(value, where)
        take = self.item.take
        return [None if one is None else take(one, where) for one in value]


@attrs.frozen
class Map(JsonType):
    """An object with any keys, whose values are strings; null is an empty one."""

    item: JsonType

    @property
    def go(self) -> str:  # type: ignore[override]
        return f"map[string]{self.item.go}"

    def take(self, value: Any, where: str) -> Any:
        if type(value) is not dict:
            self.refuse(value, where)
        take = self.item.take
        return {key: "" if one is None else take(one, where) for key, one in value.items()}


class Struct(JsonType):
    """An object with known fields. ``go`` is its full name: ``swarm.ServiceSpec``."""

    def __init__(
        self, go: str, fields: Mapping[str, JsonType] | None = None, **more: JsonType
    ) -> None:
        self.go = go
        self.fields: dict[str, JsonType] = {**(fields or {}), **more}
        self._short = go.rpartition(".")[2]
        self._known = {name.lower(): name for name in self.fields}

    def take(self, value: Any, where: str) -> dict[str, Any]:
        if type(value) is not dict:
            self.refuse(value, where)
        path = where.partition(".")[2]
        before = f"{self._short}.{path}." if path else f"{self._short}."
        taken: dict[str, Any] = {}
        for key, one in value.items():
            name = key if key in self.fields else self._known.get(key.lower())
            if name is not None and one is not None:
                taken[name] = self.fields[name].take(one, before + name)
        return taken


def decode(
    request: HttpRequest, shape: Struct, check: Callable[[object], None] | None = None
) -> dict[str, Any]:
    """Decode the request's body. Raises ``Refused`` (400) if it does not fit ``shape``.

    ``check`` may refuse the parsed JSON before it is converted.
    """
    recorded = as_recorded(request.version)
    if not recorded:
        _check_content_type(request)
    if not request.body.strip():
        if recorded:
            raise Refused(400, EMPTY_BODY)
        return {}
    try:
        value, end = gojson.parse(request.body)
        if not recorded and end < len(request.body):
            raise Refused(400, "unexpected content after JSON")
        if check is not None:
            check(value)
        return {} if value is None else shape.take(value, "")
    except (gojson.BadJson, WrongType) as problem:
        raise Refused(400, json_text(str(problem), request.version)) from None


def json_text(text: str, version: ApiVersion) -> str:
    """Return the parser's message in the form of that API version."""
    return text if as_recorded(version) else f"invalid JSON: {text}"


_JSON_TYPE = re.compile(r"application/json\s*(;.*)?", re.IGNORECASE)


def _check_content_type(request: HttpRequest) -> None:
    content_type = request.headers.get("content-type", "")
    if (content_type or request.body) and not _JSON_TYPE.fullmatch(content_type.strip()):
        raise Refused(
            400, f"unsupported Content-Type header ({content_type}): must be 'application/json'"
        )

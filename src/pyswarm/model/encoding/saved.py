"""Saves and loads the state of a component that works without a swarm, such as an allocator or the
scheduler.

It is one JSON object, tagged with the class and a format number. Model objects are embedded in the
encoding of the log, which every later release can read.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

import msgpack

from pyswarm.errors import InvalidArgument, SwarmError
from pyswarm.model import wire

T = TypeVar("T")

FORMAT = 1


def encode(kind: str, **fields: object) -> bytes:
    """Return the saved form of a component of class ``kind``."""
    return json.dumps({"kind": kind, "format": FORMAT, **fields}).encode()


@contextmanager
def decoding(kind: str, data: bytes) -> Iterator[dict[str, Any]]:
    """Yield the saved fields. Any failure to use them in the block becomes ``InvalidArgument``."""
    with as_invalid(kind):
        fields = json.loads(data)
        if (fields["kind"], fields["format"]) != (kind, FORMAT):
            raise ValueError(f"it is format {fields['format']} of a {fields['kind']}")
        yield fields


@contextmanager
def as_invalid(kind: str) -> Iterator[None]:
    """Turn the errors that malformed saved data causes in the block into ``InvalidArgument``."""
    try:
        yield
    except (
        ValueError,
        TypeError,
        LookupError,
        AttributeError,
        RecursionError,
        SwarmError,
    ) as error:
        raise InvalidArgument(
            f"the data is not a saved {kind}: {error}",
            hint=f"pass the bytes that {kind}.dump() returned",
        ) from error


def to_text(value: object) -> str:
    """Return a model object as a string."""
    return b64encode(wire.packed(value)).decode()


def from_text(cls: type[T], text: str) -> T:
    """Decode and check the result of :func:`to_text`, inside :func:`decoding`."""
    data = msgpack.unpackb(b64decode(text, validate=True), strict_map_key=False)
    return wire.decode(cls, data)

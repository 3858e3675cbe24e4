"""The saved form of the allocators: one JSON object, tagged with the class and a format number."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from pyswarm.errors import InvalidArgument, SwarmError

FORMAT = 1


def encode(kind: str, **fields: object) -> bytes:
    """Return the saved form of an allocator of class ``kind``."""
    return json.dumps({"kind": kind, "format": FORMAT, **fields}).encode()


@contextmanager
def decoding(kind: str, data: bytes) -> Iterator[dict[str, Any]]:
    """Yield the saved fields. Any failure to use them in the block becomes ``InvalidArgument``."""
    try:
        fields = json.loads(data)
        if (fields["kind"], fields["format"]) != (kind, FORMAT):
            raise ValueError(f"it is format {fields['format']} of a {fields['kind']}")
        yield fields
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

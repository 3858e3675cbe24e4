"""Rows that many nodes receive, which are encoded once and then copied into each message."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache, cached_property
from typing import Any

from pyswarm._base.checksum import checksum
from pyswarm.model import wire
from pyswarm.model.session import Assignments, NetworkNews, Traffic
from pyswarm.model.value import CheckedTuple

_SHARED_FIELDS: dict[type, tuple[str, ...]] = {
    Assignments: ("traffic", "networks"),
    Traffic: ("frontends", "backends"),
    NetworkNews: ("services", "members"),
}
_MAP_16, _ARRAY_32 = b"\xde", b"\xdd"  # msgpack's markers, which a length follows
_field_number = cache(wire.field_number)


def digest_of(data: bytes) -> int:
    """Return a hash that is the same on every node, and fits a message's integers."""
    return int.from_bytes(checksum(data, 8)) >> 1


class EncodedRows(CheckedTuple):
    """A tuple of values that also has the encoding of each."""

    encoded: list[bytes]
    _by_format: dict[int, EncodedRows | None]  # None if no row differs
    pieces: list[EncodedRows] | None = None
    """Its shares of a message's parts, once it has been split."""

    @classmethod
    def of(cls, rows: Iterable[Any], encoded: Iterable[bytes]) -> EncodedRows:
        self = cls(rows)
        self.encoded, self._by_format = list(encoded), {}
        return self

    def in_format(self, format: int, within: Callable[[Any, int], Any]) -> EncodedRows:
        """Return the rows for nodes of the previous release, which all share the result."""
        if format not in self._by_format:
            rows = [within(row, format) for row in self]
            encoded = [
                data if new is old else wire.packed(new)
                for new, old, data in zip(rows, self, self.encoded, strict=True)
            ]
            self._by_format[format] = None if encoded == self.encoded else self.of(rows, encoded)
        return self._by_format[format] or self

    @cached_property
    def data(self) -> bytes:
        return b"".join(self.encoded)


def packed_pieces(content: Any) -> Iterator[bytes]:
    """Yield the encoding of assignments in pieces, without encoding shared rows again."""
    if isinstance(content, tuple):
        yield _ARRAY_32 + len(content).to_bytes(4)
        if isinstance(content, EncodedRows):
            yield content.data
        else:
            for item in content:
                yield from packed_pieces(item)
    elif names := _SHARED_FIELDS.get(cls := content.__class__):
        own = wire.encoder_of(cls, names)(content)
        shared = [name for name in names if getattr(content, name)]
        yield _MAP_16 + (len(own) + len(shared)).to_bytes(2)
        yield wire.pack(own)[1 if len(own) < 16 else 3 :]  # without its own marker and length
        for name in shared:
            yield wire.pack(_field_number(cls, name))
            yield from packed_pieces(getattr(content, name))
    else:
        yield wire.packed(content)

"""Snapshots: the state machine's whole state at one index, in chunks.

A snapshot replaces all entries up to ``index`` (Ongaro's Raft dissertation, chapter 5). Its state
is a tuple of byte chunks, each sent and written separately, so that heartbeats can be sent between
them. There is no limit to the number of chunks.

An application encodes a large state in slices, so that it can do other work in between.
:class:`SlicePacker` packs slices of any size into chunks, and :func:`unpack_slices` restores the
slices.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.raft.configuration import Configuration

SNAPSHOT_CHUNK_BYTES_MAX = 256 * 1024
"""The largest chunk. Each is sent as one message and written as one record; at 1 Gbit/s it takes 2
ms, a fraction of the time between heartbeats."""

_LENGTH = struct.Struct(">I")


@attrs.frozen
class Snapshot:
    """The state at ``index``, which replaces the log up to there."""

    index: int
    """The index of the last entry that the snapshot covers."""
    term: int
    """That entry's term."""
    configuration: Configuration
    """The configuration at ``index``."""
    chunks: tuple[bytes, ...] = attrs.field(default=(), repr=False)
    """The application's state, each chunk at most ``SNAPSHOT_CHUNK_BYTES_MAX`` bytes."""

    @property
    def size(self) -> int:
        """The size of all chunks in bytes."""
        return sum(map(len, self.chunks))


def split_chunks(data: bytes, size: int = SNAPSHOT_CHUNK_BYTES_MAX) -> tuple[bytes, ...]:
    """Cut ``data`` into chunks of ``size`` bytes, for applications that encode their state as one
    piece."""
    assert 0 < size <= SNAPSHOT_CHUNK_BYTES_MAX
    return tuple(data[start : start + size] for start in range(0, len(data), size))


class SlicePacker:
    """Packs slices of an application's state into chunks, each slice after its length."""

    __slots__ = ("_chunks", "_rest")

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._rest = bytearray()

    def add(self, data: bytes) -> None:
        """Add a slice of less than 4 GiB."""
        rest, size = self._rest, SNAPSHOT_CHUNK_BYTES_MAX
        rest += _LENGTH.pack(len(data))
        rest += data
        while len(rest) >= size:
            self._chunks.append(bytes(rest[:size]))
            del rest[:size]

    def chunks(self) -> tuple[bytes, ...]:
        """Return all chunks. No slice may be added afterwards."""
        rest = (bytes(self._rest),) if self._rest else ()
        return (*self._chunks, *rest)


def unpack_slices(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the slices that a :class:`SlicePacker` packed. Raises ``InvalidArgument`` if the last
    one is incomplete."""
    rest = bytearray()
    for chunk in chunks:
        rest += chunk
        while len(rest) >= _LENGTH.size:
            (size,) = _LENGTH.unpack_from(rest)
            end = _LENGTH.size + size
            if len(rest) < end:
                break
            yield bytes(rest[_LENGTH.size : end])
            del rest[:end]
    if rest:
        raise InvalidArgument("snapshot ends in the middle of a slice")

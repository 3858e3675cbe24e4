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
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import cast, overload

import attrs

from pyswarm.errors import ContractViolation, InvalidArgument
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
        chunks: Sequence[bytes] = self.chunks
        return chunks.size if isinstance(chunks, StoredChunks) else sum(map(len, chunks))


class StoredChunks(Sequence[bytes]):
    """Chunks that a driver keeps on its disk, so that a large snapshot takes no memory. Only a
    swarm's own nodes use them, and they never reach a public interface."""

    size: int
    """The size of all chunks in bytes."""
    read_error: str
    """Why a chunk could not be read, once that has happened."""

    @abstractmethod
    def append(self, chunk: bytes) -> None:
        """Add a chunk. This neither waits for the disk nor raises its errors."""

    @abstractmethod
    def read(self, number: int) -> bytes:
        """Return a chunk. Raises ``DamagedRecords`` and ``ReadFailed``."""

    @property
    @abstractmethod
    def is_behind(self) -> bool:
        """Whether so much waits for the disk that the source of the chunks should pause."""

    @overload
    def __getitem__(self, at: int) -> bytes: ...
    @overload
    def __getitem__(self, at: slice) -> list[bytes]: ...
    def __getitem__(self, at: int | slice) -> bytes | list[bytes]:
        numbers = range(len(self))[at]
        return self.read(numbers) if isinstance(numbers, int) else list(map(self.read, numbers))

    def as_snapshot(self, head: Snapshot) -> Snapshot:
        """Return ``head`` with these chunks, which stand in for its tuple."""
        return attrs.evolve(head, chunks=cast("tuple[bytes, ...]", self))


BeginSnapshot = Callable[[Snapshot], StoredChunks | None]
"""Returns the place for the chunks of a snapshot, which is given without them. None is memory."""


def split_chunks(data: bytes, size: int = SNAPSHOT_CHUNK_BYTES_MAX) -> tuple[bytes, ...]:
    """Cut ``data`` into chunks of ``size`` bytes, for applications that encode their state as one
    piece."""
    if not 0 < size <= SNAPSHOT_CHUNK_BYTES_MAX:
        raise ContractViolation(f"raft: size must be 1 to {SNAPSHOT_CHUNK_BYTES_MAX}, not {size}")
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

    def _take_full_chunks(self) -> list[bytes]:
        """Remove the chunks that are complete, and return them."""
        chunks, self._chunks = self._chunks, []
        return chunks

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

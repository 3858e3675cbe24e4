"""One snapshot's file, which is written as its chunks arrive and read one chunk at a time.

A chunk stays in memory only until its slice is synced. The file's first record counts the chunks,
so it is written last, into space that was left for it. The file has a temporary name until then.
Its header has the salt of its key and is also written last, so nobody can decrypt a partial file.

The descriptor stays open for as long as anything refers to the chunks. A transfer to a follower can
therefore go on after a newer snapshot has replaced the file.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from zlib import crc32

import attrs

from pyswarm._io.host import fork
from pyswarm.errors import DamagedRecords, DiskFull, ReadFailed
from pyswarm.raft.records import (
    FRAME_BYTES,
    HEADER_BYTES,
    Record,
    RecordCodec,
    RecordType,
    damaged,
    snapshot_end,
    snapshot_meta,
    verify_snapshot,
)
from pyswarm.raft.snapshot import Snapshot, StoredChunks
from pyswarm.storage.errors import disk_errors, read_errors
from pyswarm.storage.files import Files
from pyswarm.storage.protocol import Done

logger: logging.Logger = logging.getLogger("pyswarm.storage")

BACKLOG_BYTES_MAX = 4 * 1024 * 1024
"""A member pauses the encoding of its snapshot while this much waits for the disk."""

RunInSlices = Callable[[Generator[object], Done], None]


class SnapshotFile(StoredChunks):
    """The chunks of the snapshot at ``path``.

    The event loop appends and reads chunks, and the disk's thread writes them. Without ``run``, the
    caller does both. A write that has failed can be repeated: it continues after the last sync, or
    starts over if the disk was full.
    """

    def __init__(
        self,
        path: Path,
        codec: RecordCodec,
        files: Files,
        slice_bytes: int = 0,
        run: RunInSlices | None = None,
    ) -> None:
        self.path = path
        self.codec = codec
        self.size: int = 0
        self.read_error: str = ""
        self._files = files
        self._slice_bytes = slice_bytes
        self._run = run
        self._pid = os.getpid()
        self._fd: int | None = None
        self._head: Snapshot | None = None
        self._temporary: Path | None = None
        self._count = 0
        self._first_chunk = b""  # kept, because most snapshots have no other
        self._waiting: dict[int, bytes] = {}
        self._offsets: list[int] = []  # of each synced chunk, and of the record after the last one
        self._synced_bytes = 0
        self._checksum = 0
        self._has_warned = False
        self._is_writing = False
        self._may_be_repeated = run is not None  # otherwise the caller closes it after an error
        self._reading = threading.Lock()  # keeps the file in place while the loop reads a chunk

    # -- reading

    def open(self) -> Snapshot:
        """Check the whole file, and return its snapshot. Raises ``DamagedRecords`` and
        ``OSError``."""
        self._fd = fork.close_on_fork(os.open(self.path, os.O_RDONLY | os.O_CLOEXEC))
        head = verify_snapshot(self._scan(), self.path.name)
        if self._count > 1:
            return self.as_snapshot(head)
        self.close()
        return attrs.evolve(head, chunks=tuple(self))

    def _scan(self) -> Generator[Record]:
        assert self._fd is not None
        offset, end = HEADER_BYTES, os.fstat(self._fd).st_size
        while offset < end:
            record = self._read_record(offset)
            if record.type != RecordType.SNAPSHOT_META:
                self._offsets.append(offset)
            if record.type == RecordType.SNAPSHOT_CHUNK:
                self._count_chunk(record.body)
            offset = self.codec.after(record)
            yield record

    def _read_record(self, offset: int) -> Record:
        assert self._fd is not None
        head = self.codec.read_head(os.pread(self._fd, FRAME_BYTES, offset), 0)
        data = b"" if head is None else os.pread(self._fd, head[0] + FRAME_BYTES, offset)
        record = self.codec.read(data, 0, base=offset)
        if record is None:
            raise damaged(self.path.name, offset, "a record is incomplete or has a wrong checksum")
        return record

    def __len__(self) -> int:
        return self._count

    def read(self, number: int) -> bytes:
        with self._reading:
            return self._read(number)

    def _read(self, number: int) -> bytes:
        if (chunk := self._waiting.get(number) if number else self._first_chunk) is not None:
            return chunk
        try:
            with read_errors():
                return self._read_record(self._offsets[number]).body
        except (DamagedRecords, ReadFailed) as error:
            self.read_error = error.message
            raise

    # -- writing

    def begin(self, head: Snapshot, temporary: Path) -> None:
        """Prepare to write the snapshot that ``head`` describes. The first write creates the
        file."""
        self._head, self._temporary = attrs.evolve(head, chunks=()), temporary
        meta = Record(*snapshot_meta(head, 0), HEADER_BYTES, 1, False)
        self._offsets.append(self.codec.after(meta))

    @property
    def is_new(self) -> bool:
        """Whether the file is written here, and was not opened."""
        return self._head is not None

    def append(self, chunk: bytes) -> None:
        self._waiting[self._count] = chunk
        self._count_chunk(chunk)
        if self._run is not None and not self._is_writing and self._has_full_slice():
            self._is_writing = True
            self._run(self.write_full_slices(), self._on_written)

    def _count_chunk(self, chunk: bytes) -> None:
        if not self._count:
            self._first_chunk = chunk
        self.size += len(chunk)
        self._count += 1

    def _on_written(self, error: BaseException | None) -> None:
        # After an error, the chunks go on waiting. `finish` writes them, or raises the error.
        self._is_writing = False
        if error is not None and not self._has_warned:
            self._has_warned = True
            logger.warning("%s; the write will be repeated", error)

    @property
    def is_behind(self) -> bool:
        return self._is_writing and self.size - self._synced_bytes > BACKLOG_BYTES_MAX

    def _has_full_slice(self) -> bool:
        return self._temporary is not None and self.size - self._synced_bytes >= self._slice_bytes

    def write_full_slices(self) -> Generator[object]:
        """Write and sync one slice for each ``next``. Raises ``DiskFull`` and ``WriteFailed``."""
        while self._has_full_slice():
            with self._write_errors():
                self._write_slice()
            yield None

    def finish(self) -> Generator[object]:
        """Write the rest, and give the file its name. Raises ``DiskFull`` and ``WriteFailed``."""
        yield from self.write_full_slices()
        with self._write_errors():
            if self._temporary is not None:
                self._write_slice(is_last=True)
                self._files.rename(self._temporary, self.path)
                self._temporary = None
            self._files.sync_directory(self.path.parent)
        if self._count <= 1:
            self.close()

    @contextmanager
    def _write_errors(self) -> Iterator[None]:
        try:
            with disk_errors("a snapshot"):
                yield
        except DiskFull:
            if self._may_be_repeated:
                self.move_to_memory()  # everything else on this disk needs the space too
            raise

    def move_to_memory(self) -> None:
        """Remove an unfinished file, and keep its chunks in memory until :meth:`finish`. A file
        that cannot be read stays, since it has the only copy."""
        if (temporary := self._temporary) is None or (fd := self._fd) is None:
            return
        self._run = None
        try:
            written = {number: self._read(number) for number in range(len(self._offsets) - 1)}
        except DamagedRecords, ReadFailed:
            return  # `read_error` reports it
        with self._reading:
            self._waiting.update(written)
            self._fd, self._offsets = None, self._offsets[:1]
            self._checksum = self._synced_bytes = 0
        self._remove(fd, temporary)

    def _write_slice(self, *, is_last: bool = False) -> None:
        assert self._head is not None and self._temporary is not None
        files, codec, first = self._files, self.codec, len(self._offsets) - 1
        if self._fd is None:
            files.make_directory(self.path.parent)
            self._fd = files.create(self._temporary)
        records: list[tuple[int, bytes]] = []
        size, checksum, ends = 0, self._checksum, [self._offsets[-1]]
        while size < self._slice_bytes and (number := first + len(records)) in self._waiting:
            chunk = self._waiting[number]
            records.append((RecordType.SNAPSHOT_CHUNK, chunk))
            size, checksum = size + len(chunk), crc32(chunk, checksum)
            ends.append(codec.after(Record(*records[-1], ends[-1], 1, False)))
        # All slices form one record group, which the last slice ends.
        if is_last:
            records.append(snapshot_end(self._count, checksum))
            meta = codec.encode_group(
                [snapshot_meta(self._head, self._count)], HEADER_BYTES, 1, last=False
            )
            files.write(self._fd, codec.header.encode() + meta, 0, sync=False)
        data = codec.encode_group(records, ends[0], 1, last=is_last)
        files.write(self._fd, data, ends[0], sync=False)
        files.sync(self._fd)
        # The loop may read meanwhile, so a chunk gets its offset before it leaves memory.
        self._offsets += ends[1:]
        self._checksum, self._synced_bytes = checksum, self._synced_bytes + size
        for number in range(first, first + len(ends) - 1):
            del self._waiting[number]

    def close(self) -> None:
        """Close the file, and remove it if it is unfinished."""
        fd, temporary, self._fd, self._temporary = self._fd, self._temporary, None, None
        if fd is not None and os.getpid() == self._pid:
            self._remove(fd, temporary)

    def _remove(self, fd: int, temporary: Path | None) -> None:
        if temporary is not None:
            with suppress(OSError):
                self._files.unlink(temporary)
        with suppress(OSError):
            self._files.close(fd)

    __del__ = close

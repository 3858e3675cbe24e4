"""A node's small state: named blobs in one journal, sealed under the node's data key.

The blobs hold the node's identity and what its agent must remember of each task. A file for each
blob would cost two syncs and a rename for each change. So all blobs are in memory, and changes are
appended to the journal ``state``: everything that waits goes into one record and one sync, with
only the last value of each name. When the journal has grown to several times its contents, it is
rewritten (temporary file, sync, rename, directory sync). The same happens with the first change
after a start, because a later run never appends to an existing file (see ``raft/records.py`` on
nonces).
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import msgpack

from pyswarm._io.host.paths import checked_path
from pyswarm.errors import SwarmError, WriteFailed
from pyswarm.raft.records import (
    FORMAT,
    FRAME_BYTES,
    HEADER_BYTES,
    JOURNAL,
    MARKED_FORMAT,
    FileHeader,
    RecordCodec,
    RecordType,
    cut_short,
    damaged,
    decode_header,
)
from pyswarm.storage.errors import disk_errors
from pyswarm.storage.files import Files, SystemFiles, close_trimmed, sync_file
from pyswarm.storage.keys import KeyRing, codec_of, new_codec
from pyswarm.storage.protocol import FORMAT_RECORD, Done
from pyswarm.storage.writer import DiskThread, until_done

COMPACT_FACTOR = 4
COMPACT_SLACK_BYTES = 1024 * 1024
"""The journal is rewritten when it is larger than this factor times its contents, plus this
slack."""
REWRITE_RECORD_BYTES = 1024 * 1024  # a whole journal is written in records of this size


class StateFile:
    """The journal at ``path``: see :class:`~.protocol.BlobStorage`.

    Opening reads it and changes nothing. Raises ``DamagedRecords``, ``NewerFormat`` and
    ``WrongDataKey``.
    """

    def __init__(
        self, path: Path, ring: KeyRing | None, disk: DiskThread, *, files: Files | None = None
    ) -> None:
        self.path: Path = checked_path(path, "the state file")
        self.ring = ring
        self.disk = disk
        self.notes: list[str] = []
        self._files = files or SystemFiles()
        self._written: dict[str, bytes] = {}  # the values on disk; used by the disk's thread
        self._live_bytes = 0
        self._generation = 0
        self._codec: RecordCodec | None = None
        self._fd = -1
        self._offset = 0
        self._group = 0
        self._key_id = 0
        self._is_behind = False
        self._read()
        self._blobs = dict(self._written)  # the latest values, written or not; used by the loop
        self._names = sorted(self._blobs)

    def _read(self) -> None:
        try:
            data = self._files.read(self.path)
        except FileNotFoundError:
            return
        name = self.path.name
        header = decode_header(data, JOURNAL, name)
        codec = codec_of(self.ring, header, name)
        scan = codec.scan(data, name)
        codec.check_length(data, scan, name)
        if not scan.records:  # the first group was synced before the file got its name
            raise cut_short(name, scan.end)
        if scan.torn:
            self.notes.append(f"{name}: {scan.torn} at byte {scan.end} is truncated")
        for record in scan.records:
            if record.type != RecordType.BLOBS:
                raise damaged(name, record.offset, f"a record of unknown type {record.type}")
            for key, blob in msgpack.unpackb(record.body, use_list=False):
                self._account(key, blob)
        self._generation = header.sequence
        self._key_id = header.key_id
        sync_file(self._files, self.path)

    # -- on the loop

    def load(self, name: str) -> bytes | None:
        """See :class:`~.protocol.BlobStorage`."""
        return self._blobs.get(name)

    def names(self, prefix: str = "") -> list[str]:
        """See :class:`~.protocol.BlobStorage`."""
        begin = bisect_left(self._names, prefix)
        end = begin
        while end < len(self._names) and self._names[end].startswith(prefix):
            end += 1
        return self._names[begin:end]

    def save(self, name: str, data: bytes, done: Done | None = None) -> None:
        """See :class:`~.protocol.BlobStorage`."""
        self.update({name: data}, done, in_order="/" not in name)

    def delete(self, name: str, done: Done | None = None) -> None:
        """See :class:`~.protocol.BlobStorage`."""
        self.update({name: None}, done, in_order="/" not in name)

    def update(
        self,
        changes: Mapping[str, bytes | None],
        done: Done | None = None,
        *,
        in_order: bool = False,
    ) -> None:
        """Save several names atomically. A value of None deletes its name.

        With ``in_order`` they are on disk before anything that is submitted to the disk's thread
        afterwards, a log's batches included. Without ``in_order``, later log batches may reach the
        disk first, since each writer forms groups of its own.
        """
        self.disk._check_open()
        for name, data in changes.items():
            if data is None:
                if self._blobs.pop(name, None) is not None:
                    del self._names[bisect_left(self._names, name)]
            else:
                if name not in self._blobs:
                    insort(self._names, name)
                self._blobs[name] = data
        if in_order:
            self.disk.run(partial(self._write_alone, dict(changes)), done)
        else:
            self.disk.submit(self, dict(changes), done)

    def _write_alone(self, changes: dict[str, bytes | None]) -> None:
        error = self.write([changes])
        if error is not None:
            raise error

    async def flush(self) -> None:
        """See :class:`~.protocol.BlobStorage`."""
        await until_done(partial(self.disk.submit, self, {}))

    def close_blocking(self) -> None:
        """Close the file, once the disk's thread has ended."""
        if self._codec is not None:
            fd, self._fd, self._codec = self._fd, -1, None
            close_trimmed(self._files, fd, self._offset)

    # -- on the disk's thread

    @property
    def key_id(self) -> int:
        """The id of the data key that the file needs."""
        return self._key_id

    @property
    def is_behind(self) -> bool:
        """Whether the file lacks a change, because the last write has failed."""
        return self._is_behind

    def write(self, items: list[dict[str, Any]]) -> BaseException | None:
        """Write one group, with the last value of each name. After an error the next change
        rewrites the file, including what failed."""
        changes: dict[str, bytes | None] = {}
        for item in items:
            for name, data in item.items():
                changes.pop(name, None)
                changes[name] = data
        for name, blob in changes.items():
            self._account(name, blob)
        try:
            with disk_errors("the node's state"):
                self._write(changes)
        except Exception as error:
            self._release()
            self._is_behind = True
            if isinstance(error, SwarmError):
                return error
            failure = WriteFailed(f"cannot write the node's state: {error}", outcome="unknown")
            failure.__cause__ = error
            return failure
        self._is_behind = False
        return None

    def _write(self, changes: dict[str, bytes | None]) -> None:
        limit = COMPACT_FACTOR * self._live_bytes + COMPACT_SLACK_BYTES
        if self._codec is None:
            if changes or self._is_behind:
                self._rewrite()
        elif changes and (self._offset > limit or FORMAT_RECORD in changes):
            self._rewrite()
        elif changes:
            body = msgpack.packb(list(changes.items()))
            data = self._codec.encode_group(
                [(RecordType.BLOBS, body)], self._offset, self._group + 1
            )
            if self._offset + len(data) > self._codec.header.reserved:
                self._rewrite()
                return
            self._files.write(self._fd, data, self._offset, sync=True)
            self._offset += len(data)
            self._group += 1

    def rewrite(self) -> None:
        """Write the whole file again, under the current data key."""
        if self._written or self._generation:  # a file without values still has the deleted ones
            with disk_errors("the node's state"):
                self._rewrite()

    def _rewrite(self) -> None:
        """Replace the file by a new one with the current contents."""
        files = self._files
        files.make_directory(self.path.parent)
        bodies = self._bodies()
        size = HEADER_BYTES + sum(len(body) + FRAME_BYTES for _, body in bodies)
        reserved = size + (COMPACT_FACTOR - 1) * self._live_bytes + COMPACT_SLACK_BYTES
        format = MARKED_FORMAT if FORMAT_RECORD in self._written else FORMAT
        header = FileHeader(
            JOURNAL, self._generation + 1, 0, b"", b"", reserved=reserved, format=format
        )
        codec = new_codec(self.ring, header)
        data = codec.encode_group(bodies, HEADER_BYTES, 1)
        temporary = self.path.with_name(self.path.name + ".tmp")
        fd = files.create(temporary)
        try:
            files.truncate(fd, reserved)  # a sparse file, whose length shows if it was cut short
            files.write(fd, codec.header.encode() + data, 0, sync=False)
            files.sync(fd)
            files.rename(temporary, self.path)
            files.sync_directory(self.path.parent)
        except BaseException:
            files.close(fd)
            raise
        self._release()
        self._fd, self._codec = fd, codec
        self._offset, self._group = HEADER_BYTES + len(data), 1
        self._generation += 1
        self._key_id = codec.header.key_id

    def _bodies(self) -> list[tuple[int, bytes]]:
        """Return all blobs as records; at least one, since a group is never empty."""
        runs: list[list[tuple[str, bytes]]] = [[]]
        size = 0
        for item in self._written.items():
            if size > REWRITE_RECORD_BYTES:
                runs.append([])
                size = 0
            runs[-1].append(item)
            size += len(item[1])
        return [(RecordType.BLOBS, msgpack.packb(run)) for run in runs]

    def _account(self, name: str, blob: bytes | None) -> None:
        before = self._written.pop(name, None)
        if before is not None:
            self._live_bytes -= len(before)
        if blob is not None:
            self._written[name] = blob
            self._live_bytes += len(blob)

    def _release(self) -> None:
        if self._codec is not None:
            fd, self._fd, self._codec = self._fd, -1, None
            self._files.close(fd)

"""Stores snapshots as files, named by index and term. A file is either complete or absent.

A snapshot is written under a temporary name, synced, and renamed. The log's last ``SnapshotMark``
record names the current snapshot; other snapshots are removed when the log no longer needs them.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Generator
from pathlib import Path

import attrs

from pyswarm.errors import MissingFile, OtherNode
from pyswarm.raft.records import (
    HEADER_BYTES,
    SNAPSHOT,
    FileHeader,
    damaged,
    decode_header,
    decode_snapshot,
    snapshot_records,
)
from pyswarm.raft.snapshot import Snapshot
from pyswarm.storage.errors import disk_errors
from pyswarm.storage.files import Files, remove_file
from pyswarm.storage.keys import KeyRing, codec_of, new_codec
from pyswarm.storage.protocol import Identity

SLICE_BYTES = 512 * 1024
"""A snapshot is written and synced in slices of this size, so that log writes can run between them.
A slice takes 2 ms, or 10 ms on a slow disk."""
_NAME = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.snap(\.tmp)?\Z")


@attrs.frozen
class SnapshotFiles:
    """The snapshots in ``directory``."""

    directory: Path
    identity: Identity
    ring: KeyRing | None
    files: Files

    def read(self, index: int, term: int) -> tuple[Snapshot, int]:
        """Return the snapshot, and the id of its data key.

        Raises ``MissingFile``, ``DamagedRecords``, ``OtherNode``, ``NewerFormat`` and
        ``WrongDataKey``.
        """
        name = snapshot_name(index, term)
        try:
            data = self.files.read(self.directory / name)
        except FileNotFoundError:
            raise MissingFile(name) from None
        header = decode_header(data, SNAPSHOT, name)
        actual = Identity(header.cluster.decode(), header.member.decode())
        if actual != self.identity:
            raise OtherNode(name, str(actual), str(self.identity))
        scan = codec_of(self.ring, header, name).scan(data, name)
        if scan.torn:
            raise damaged(name, scan.end, scan.torn)
        snapshot = decode_snapshot(scan.records, name)
        if (snapshot.index, snapshot.term) != (index, term):
            raise damaged(name, HEADER_BYTES, "it is another snapshot")
        return snapshot, header.key_id

    def save_in_slices(self, snapshot: Snapshot) -> Generator[None, None, int]:
        """Write ``snapshot``, one slice for each ``next``; returns the id of its data key.

        Raises ``DiskFull`` and ``WriteFailed``, and leaves nothing behind then.
        """
        path = self.directory / snapshot_name(snapshot.index, snapshot.term)
        temporary = path.with_name(path.name + ".tmp")
        with disk_errors("a snapshot"):
            self.files.make_directory(self.directory)
            fd = self.files.create(temporary)
            try:
                key_id = yield from self.write(fd, snapshot)
            except BaseException:
                with contextlib.suppress(OSError):
                    self.files.unlink(temporary)
                raise
            finally:
                self.files.close(fd)
            self.files.rename(temporary, path)
            self.files.sync_directory(self.directory)
        return key_id

    def write(self, fd: int, snapshot: Snapshot) -> Generator[None, None, int]:
        """Write header and records, synced slice by slice."""
        header = FileHeader(
            SNAPSHOT,
            snapshot.term,
            snapshot.index,
            self.identity.cluster.encode(),
            self.identity.member.encode(),
        )
        codec = new_codec(self.ring, header)
        offset = HEADER_BYTES
        waiting: list[tuple[int, bytes]] = []
        size = 0
        self.files.write(fd, codec.header.encode(), 0, sync=False)
        for record in snapshot_records(snapshot):
            waiting.append(record)
            size += len(record[1])
            if size >= SLICE_BYTES:
                # All slices form one record group, which the final write below ends.
                offset = self.put(fd, codec.encode_group(waiting, offset, 1, last=False), offset)
                waiting, size = [], 0
                yield
        assert waiting, "the end record comes last and is small"
        self.put(fd, codec.encode_group(waiting, offset, 1), offset)
        return codec.header.key_id

    def put(self, fd: int, data: bytes, offset: int) -> int:
        self.files.write(fd, data, offset, sync=False)
        self.files.sync(fd)
        return offset + len(data)

    def before(self, index: int) -> list[tuple[int, int]]:
        """Return (index, term) of the snapshots before ``index``, in order."""
        snapshots = []
        for name in self.files.list(self.directory):
            if _NAME.match(name) and not name.endswith(".tmp"):
                snapshots.append((int(name[:16], 16), int(name[17:33], 16)))
        return [key for key in snapshots if key[0] < index]

    def remove_older(self, index: int, term: int) -> None:
        """Remove the snapshots before (``index``, ``term``), and partial files that a crash
        left."""
        keep = snapshot_name(index, term)
        with disk_errors("a snapshot"):
            for name in self.files.list(self.directory):
                if _NAME.match(name) and name[:16] <= keep[:16] and name != keep:
                    remove_file(self.files, self.directory / name)


def snapshot_name(index: int, term: int) -> str:
    """Return a snapshot's file name: ``INDEX-TERM.snap``, in hexadecimal."""
    return f"{index:016x}-{term:016x}.snap"

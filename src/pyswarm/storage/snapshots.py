"""Stores snapshots as files, named by index and term. A file is either complete or absent.

A snapshot is written under a temporary name, synced, and renamed. The log's last ``SnapshotMark``
record names the current snapshot; other snapshots are removed when the log no longer needs them.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Generator, Sequence
from pathlib import Path
from weakref import WeakSet

import attrs

from pyswarm._base.env import system_entropy
from pyswarm.errors import MissingFile, OtherNode
from pyswarm.raft.records import (
    HEADER_BYTES,
    SNAPSHOT,
    FileHeader,
    damaged,
    decode_header,
    decode_snapshot,
)
from pyswarm.raft.snapshot import Snapshot
from pyswarm.storage.errors import disk_errors
from pyswarm.storage.files import Files, remove_file
from pyswarm.storage.keys import KeyRing, codec_of, new_codec
from pyswarm.storage.protocol import Identity
from pyswarm.storage.snapshot_file import RunInSlices, SnapshotFile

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
    _open: WeakSet[SnapshotFile] = attrs.field(factory=WeakSet, init=False, eq=False, repr=False)

    def read(self, index: int, term: int, *, in_memory: bool = True) -> tuple[Snapshot, int]:
        """Return the snapshot, and the id of its data key. Without ``in_memory``, its chunks are
        checked, but stay in the file.

        Raises ``MissingFile``, ``DamagedRecords``, ``OtherNode``, ``NewerFormat`` and
        ``WrongDataKey``.
        """
        name = snapshot_name(index, term)
        path = self.directory / name
        try:
            data = self.files.read(path) if in_memory else _read_header(path)
        except FileNotFoundError:
            raise MissingFile(name) from None
        header = decode_header(data, SNAPSHOT, name)
        actual = Identity(header.cluster.decode(), header.member.decode())
        if actual != self.identity:
            raise OtherNode(name, str(actual), str(self.identity))
        codec = codec_of(self.ring, header, name)
        if in_memory:
            scan = codec.scan(data, name)
            if scan.torn:
                raise damaged(name, scan.end, scan.torn)
            snapshot = decode_snapshot(scan.records, name)
        else:
            self._open.add(file := SnapshotFile(path, codec, self.files))
            snapshot = file.open()
        if (snapshot.index, snapshot.term) != (index, term):
            raise damaged(name, HEADER_BYTES, "it is another snapshot")
        return snapshot, header.key_id

    def begin(self, head: Snapshot, run: RunInSlices | None = None) -> SnapshotFile:
        """Return an empty file for the chunks of ``head``. With ``run``, it writes them as they
        are appended."""
        cluster, member = self.identity.cluster.encode(), self.identity.member.encode()
        codec = new_codec(self.ring, FileHeader(SNAPSHOT, head.term, head.index, cluster, member))
        path = self.directory / snapshot_name(head.index, head.term)
        # A transfer can start over before the file of its first attempt is gone.
        tag = head.term if run is None else int.from_bytes(system_entropy(8))
        file = SnapshotFile(path, codec, self.files, SLICE_BYTES, run)
        file.begin(head, self.directory / f"{snapshot_name(head.index, tag)}.tmp")
        self._open.add(file)
        return file

    def save_in_slices(self, snapshot: Snapshot) -> Generator[object, None, int]:
        """Write ``snapshot``, one slice for each ``next``; returns the id of its data key. If
        :meth:`begin` has provided its chunks, only their rest is written.

        Raises ``WriteFailed``, or ``DiskFull``, which leaves no new file behind.
        """
        chunks: Sequence[bytes] = snapshot.chunks
        if isinstance(chunks, SnapshotFile) and self._may_finish(chunks):
            yield from chunks.finish()
            return chunks.codec.header.key_id
        if isinstance(chunks, SnapshotFile) and chunks.path.parent == self.directory:
            chunks.move_to_memory()  # nothing may stay on disk under a replaced key
        with contextlib.closing(self.begin(snapshot)) as file:
            for chunk in chunks:
                file.append(chunk)
                yield from file.write_full_slices()
            yield from file.finish()
        return file.codec.header.key_id

    def _may_finish(self, file: SnapshotFile) -> bool:
        """Return whether ``file`` was begun here, with a data key that has not been replaced since.
        A replaced key is about to be forgotten."""
        key_id = self.ring.current_id if self.ring else 0
        is_own = file.is_new and file.path.parent == self.directory
        return is_own and file.codec.header.key_id == key_id

    def close(self) -> None:
        """Close all files, even if something still refers to their chunks. An open file would keep
        its space after its removal, and its volume from being unmounted."""
        for file in list(self._open):
            file.close()

    def remove_partial(self) -> None:
        """Remove the partial files that a crash has left, while no snapshot is being written."""
        for name in self.files.list(self.directory):
            if _NAME.match(name) and name.endswith(".tmp"):
                remove_file(self.files, self.directory / name)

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


def _read_header(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(HEADER_BYTES)

"""The file system operations that storage uses.

Tests replace them, to crash at each operation and choose which unsynced data survives. ``write(...,
sync=True)`` is one system call where Linux offers it (``RWF_DSYNC``): on a preallocated file that
is as good as a write and an ``fdatasync``, and releases the interpreter's lock once instead of
twice.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Protocol
from zlib import crc32

import msgpack

from pyswarm._base.file_names import NODE_FILES
from pyswarm._io.host import fork
from pyswarm._io.host.paths import make_directory, sync_data, sync_directory
from pyswarm._io.host.platforms import require_unix
from pyswarm.errors import NewerFormat
from pyswarm.raft.records import TRAILER_BYTES, damaged
from pyswarm.storage.errors import disk_errors

_DSYNC = getattr(os, "RWF_DSYNC", 0)


class Files(Protocol):
    """A file system. All methods may raise ``OSError``."""

    def create(self, path: Path) -> int:
        """Create an empty file (mode 0600) in place of any existing file; open it for writing."""
        ...

    def open(self, path: Path) -> int:
        """Open an existing file for writing."""
        ...

    def close(self, fd: int) -> None: ...

    def allocate(self, fd: int, size: int) -> None:
        """Reserve ``size`` bytes that read as zeros."""
        ...

    def write(self, fd: int, data: bytes, offset: int, *, sync: bool) -> None:
        """Write all of ``data`` at ``offset``; with ``sync`` it is on disk on return."""
        ...

    def sync(self, fd: int) -> None:
        """Sync all written data."""
        ...

    def truncate(self, fd: int, size: int) -> None: ...

    def rename(self, source: Path, target: Path) -> None: ...

    def unlink(self, path: Path) -> None: ...

    def sync_directory(self, path: Path) -> None:
        """Sync the names created, renamed and removed in ``path``."""
        ...

    def read(self, path: Path) -> bytes: ...

    def list(self, path: Path) -> list[str]:
        """Return the names in a directory, sorted; none if it does not exist."""
        ...

    def make_directory(self, path: Path) -> None:
        """Create ``path`` (mode 0700) and its parents if they are missing, and sync their names."""
        ...


class SystemFiles:
    """The operating system's files."""

    def __init__(self) -> None:
        require_unix("keeping state on disk")

    def create(self, path: Path) -> int:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with contextlib.suppress(OSError):  # some file systems have no modes
            os.fchmod(fd, 0o600)  # whatever the umask
        return fork.close_on_fork(fd)

    def open(self, path: Path) -> int:
        return os.open(path, os.O_RDWR | os.O_CLOEXEC)

    def close(self, fd: int) -> None:
        fork.close(fd)

    def allocate(self, fd: int, size: int) -> None:
        # nothing is reserved, so a full disk is only noticed by a write
        if sys.platform == "darwin":
            os.ftruncate(fd, max(size, os.fstat(fd).st_size))
        else:
            os.posix_fallocate(fd, 0, size)

    def write(self, fd: int, data: bytes, offset: int, *, sync: bool) -> None:
        if sync and _DSYNC and os.pwritev(fd, (data,), offset, _DSYNC) == len(data):
            return  # the usual case; after a partial write, everything is written again
        view = memoryview(data)
        while view:
            if sync and _DSYNC:
                written = os.pwritev(fd, [view], offset, _DSYNC)
            else:
                written = os.pwrite(fd, view, offset)
            view = view[written:]
            offset += written
        if sync and not _DSYNC:
            self.sync(fd)

    def sync(self, fd: int) -> None:
        sync_data(fd)

    def truncate(self, fd: int, size: int) -> None:
        os.ftruncate(fd, size)

    def rename(self, source: Path, target: Path) -> None:
        os.rename(source, target)

    def unlink(self, path: Path) -> None:
        os.unlink(path)

    def sync_directory(self, path: Path) -> None:
        sync_directory(path)

    def read(self, path: Path) -> bytes:
        return path.read_bytes()

    def list(self, path: Path) -> list[str]:
        try:
            return sorted(os.listdir(path))
        except FileNotFoundError:
            return []

    def make_directory(self, path: Path) -> None:
        make_directory(path, sync=True)


def replace_file(files: Files, path: Path, data: bytes) -> None:
    """Replace a file atomically: after a crash it has the old or the new contents."""
    temporary = path.with_name(path.name + ".tmp")
    fd = files.create(temporary)
    try:
        files.write(fd, data, 0, sync=False)
        files.sync(fd)
    finally:
        files.close(fd)
    files.rename(temporary, path)
    files.sync_directory(path.parent)


def encode_small_file(magic: bytes, format: int, row: object) -> bytes:
    """Return a file of one value: 8 magic bytes, the format, the value in msgpack, and a CRC-32."""
    data: bytes = magic + format.to_bytes(2, "little") + msgpack.packb(row)
    return data + crc32(data).to_bytes(4, "little")


def decode_small_file(magic: bytes, format: int, data: bytes, name: str) -> Any:
    """Return the value in the file ``name``. Raises ``NewerFormat`` and ``DamagedRecords``."""
    number = int.from_bytes(data[8:10], "little")
    if data[:8] == magic and number > format:
        raise NewerFormat(f"{name} is in format {number}; this version reads up to {format}")
    if data[:8] != magic or crc32(data[:-4]).to_bytes(4, "little") != data[-4:]:
        raise damaged(name, 0, "it has a wrong checksum")
    return msgpack.unpackb(data[10:-4])


def sync_file(files: Files, path: Path) -> None:
    """Sync a file that was read, and its directory. A killed process may have left some of the data
    only in the kernel's cache, where a reader cannot tell it from data on disk."""
    with disk_errors(str(path)):
        fd = files.open(path)
        try:
            files.sync(fd)
        finally:
            files.close(fd)
        files.sync_directory(path.parent)


def close_trimmed(files: Files, fd: int, end: int) -> None:
    """Close a file whose records end at ``end`` and are followed by zeros. The space after the
    trailer is freed if possible; the file is valid either way."""
    with contextlib.suppress(OSError):
        files.truncate(fd, end + TRAILER_BYTES)
    with contextlib.suppress(OSError):
        files.close(fd)


def remove_file(files: Files, path: Path) -> None:
    """Remove a file, if it exists."""
    with contextlib.suppress(FileNotFoundError):
        files.unlink(path)


def remove_files(files: Files, paths: Iterable[Path]) -> None:
    """Remove as many of these files as possible, in order. Then raise the first error, if any."""
    errors = []
    for path in paths:
        try:
            remove_file(files, path)
        except OSError as error:
            errors.append(error)
    if errors:
        raise errors[0]


def node_files(files: Files, directory: Path) -> list[Path]:
    """Return the node's own files in ``certificates`` or ``raft``."""
    is_own = NODE_FILES[directory.name].fullmatch
    return [directory / name for name in files.list(directory) if is_own(name)]

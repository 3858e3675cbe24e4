"""The files of a state transfer: their directory, and their division into pieces.

A piece is a list of *parts*. Each names a path inside the copy, and has either data to append to
that file, or None for a directory. Links cannot be expressed, so no path can lead elsewhere.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from struct import Struct
from typing import IO, TypeAlias, TypeVar

import trio

from pyswarm._io.host.paths import is_dir, is_file, make_directory, sync_data, sync_directory
from pyswarm._io.host.temporary import remove_tree
from pyswarm._io.loops.thread import in_thread

T = TypeVar("T")
Part: TypeAlias = tuple[bytes, bytes | None]

COPY_PREFIX = "raft-copy-"
PARTS_MAX = 64  # each file of a piece costs the receiver one sync
COMMANDS_MAX = 1024  # the receiver applies the commands of a piece without answering its peers
_COMMAND = Struct(">QI")  # the index and the size


class Workspace:
    """Holds one member's copies, under ``root`` or else in the system's temporary directory."""

    def __init__(self, root: Path | None) -> None:
        self._root = root
        self._lock = trio.Lock()

    async def run_blocking(self, function: Callable[..., T], *args: object) -> T:
        """Call ``function`` in a thread. A cancellation waits for it."""
        return await in_thread(function, *args)

    async def clear(self) -> None:
        """Remove the copies that a crash has left."""
        if self._root is not None:
            for directory in list(self._root.glob(f"{COPY_PREFIX}*")):
                await self.remove(directory)

    async def remove(self, directory: Path) -> None:
        """Remove ``directory``, even if the task is cancelled."""
        with trio.CancelScope(shield=True):
            await self.run_blocking(remove_tree, directory)  # `restore_from` may have moved it

    @asynccontextmanager
    async def directory(self) -> AsyncIterator[Path]:
        """Provide an empty directory with mode 0700. Raises ``OSError``."""
        if self._root is not None:
            make_directory(self._root)
        directory = Path(tempfile.mkdtemp(prefix=COPY_PREFIX, dir=self._root))
        try:
            yield directory
        finally:
            await self.remove(directory)

    @asynccontextmanager
    async def machine_files(self) -> AsyncIterator[None]:
        """Reserve the machine's files, so that a restore never replaces what a thread copies."""
        async with self._lock:
            await trio.lowlevel.checkpoint_if_cancelled()  # the machine may have failed meanwhile
            yield


class TreeReader:
    """Reads a directory tree piece by piece."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._paths = _walk(directory)
        self._unfinished: Path | None = None
        self._offset = 0

    def read(self, size: int) -> list[Part]:
        """Return the next parts, with up to ``size`` bytes of data, or none at the end. Raises
        ``OSError``, and ``ValueError`` for a link or a special file."""
        parts: list[Part] = []
        while size and len(parts) < PARTS_MAX:
            if (path := self._unfinished or next(self._paths, None)) is None:
                break
            data = None
            if not is_dir(path):
                with path.open("rb") as file:
                    file.seek(self._offset)
                    data = file.read(size)
                    size -= len(data)
                    self._unfinished, self._offset = (None, 0) if size else (path, file.tell())
            parts.append((os.fsencode(path.relative_to(self._directory)), data))
        return parts


def _walk(directory: Path) -> Iterator[Path]:
    for name in sorted(os.listdir(directory)):
        path = directory / name
        if path.is_symlink() or not (is_file(path) or is_dir(path)):
            raise ValueError(f"{name!r} in the copy must be a regular file or a directory")
        yield path
        if is_dir(path):
            yield from _walk(path)


def write_parts(directory: Path, parts: Sequence[Part]) -> None:
    """Add ``parts`` to the copy in ``directory``. Each is synced, because one long sync at the end
    would stall the log. Raises ``OSError``, and ``ValueError`` for a path outside the copy."""
    for encoded, data in parts:
        name = Path(os.fsdecode(encoded))
        if name.is_absolute() or ".." in name.parts:
            raise ValueError(f"the path {str(name)!r} is outside the copy")
        if data is None:
            (directory / name).mkdir(0o700)
            continue
        with open(directory / name, "ab", opener=_open_private) as file:
            file.write(data)
            file.flush()
            sync_data(file.fileno())


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def sync_tree(directory: Path) -> None:
    """Sync the names in ``directory`` and below it."""
    for path, _, _ in os.walk(directory):
        sync_directory(Path(path))


class Spool:
    """A queue of commands in ``file``. Its methods raise ``OSError``."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._taken = 0
        self.size: int = 0

    @property
    def is_drained(self) -> bool:
        """Whether all commands have been taken."""
        return self._taken == self.size

    def add(self, index: int, command: bytes) -> None:
        """Append a command."""
        self.size += self._file.write(_COMMAND.pack(index, len(command)) + command)

    def take(self, size: int) -> list[tuple[int, bytes]]:
        """Return the next commands with their indexes, until they reach ``size`` bytes."""
        commands: list[tuple[int, bytes]] = []
        end = min(self._file.seek(self._taken) + size, self.size)
        while self._taken < end and len(commands) < COMMANDS_MAX:
            index, length = _COMMAND.unpack(self._file.read(_COMMAND.size))
            commands.append((index, self._file.read(length)))
            self._taken += _COMMAND.size + length
        self._file.seek(self.size)
        return commands

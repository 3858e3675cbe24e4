"""Reads the log files that a supervisor writes (:mod:`.logwriter` defines their format).

Logs are rotated into numbered files (*generations*), which are read in order. A file is complete
once a newer file exists. An incomplete record is left for the next read.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path

from pyswarm._core.agent.executor import LogLine, Stream
from pyswarm.errors import Internal, TaskRejected
from pyswarm.executors.process.logwriter import LINE_BYTES_MAX, MAGIC, OFFSET, PARTIAL, RECORD
from pyswarm.model.specs import LogDriver

LOG_SIZE_BYTES_MAX = 10 * 1024 * 1024
"""The size at which a log file is rotated, unless the service sets another (``max-size``)."""

LOG_FILES_MAX = 3  # how many files of a task are kept, the current one included (``max-file``)
READ_BYTES = 64 * 1024

Position = tuple[int, int]  # a generation, and an offset in its file
_STREAMS: dict[int, Stream] = {1: "stdout", 2: "stderr"}
_NAME = re.compile(r"log\.(\d{6,})$")


def generations(directory: Path) -> list[int]:
    """Return the existing generations, oldest first."""
    try:
        names = os.listdir(directory)
    except FileNotFoundError:
        return []
    return sorted(int(match[1]) for name in names if (match := _NAME.match(name)))


class LogReader:
    """Reads a task's log in one pass. :attr:`position` can be sent to the supervisor, to wait for
    more output."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._fd = -1
        self._generation = 0
        self._offset = 0

    @property
    def position(self) -> Position:
        """The generation and offset up to which everything was read."""
        return self._generation, self._offset

    def begin(self, since: float, tail: int | None) -> tuple[Position, list[LogLine]]:
        """Return the results of :meth:`seek` and of the first :meth:`read`, which is often the
        whole log."""
        end = self.seek(since, tail)
        return end, self.read(end)

    def seek(self, since: float, tail: int | None) -> Position:
        """Skip the lines before ``since`` and before the last ``tail``, reading backwards only as
        far as necessary. Return the position of the current end. Blocks on the disk."""
        end: Position | None = None
        start, count = (0, 0), 0
        for generation, offset, data in self._blocks_backwards():
            lines, used = parse(data)
            offset += used
            if end is None:
                start = end = generation, offset
                if tail is None and not since:
                    return end
            for line in reversed(lines):
                if count == tail or line.time < since:
                    self._move(start)
                    return end
                offset -= RECORD.size + len(line.data)
                start, count = (generation, offset), count + 1
        return end or (0, 0)

    def read(self, end: Position | None = None) -> list[LogLine]:
        """Return the next lines, or an empty list once the reader has reached ``end`` or the end of
        the log. Blocks on the disk."""
        while True:
            if self._fd < 0 and not self._open_next():
                return []
            if end is not None and self.position >= end:
                return []
            is_last = end is not None and end[0] == self._generation
            # Checked first: once a file has a successor, the read below sees all of it.
            is_complete = self._has_next()
            lines, used = self._records(end[1] - self._offset if end and is_last else READ_BYTES)
            self._offset += used
            if lines or not is_complete:
                return lines
            self.close()  # what remains is the incomplete record of a failed write

    def _records(self, wanted: int) -> tuple[list[LogLine], int]:
        data = os.pread(self._fd, min(wanted, READ_BYTES), self._offset)
        if len(data) == READ_BYTES:
            first = RECORD.size + min(RECORD.unpack_from(data)[2], LINE_BYTES_MAX)
            if first > READ_BYTES:
                data = os.pread(self._fd, first, self._offset)
        return parse(data)

    def _move(self, position: Position) -> None:
        self.close()
        self._generation = position[0] - 1
        if self._open_next() and self._generation == position[0]:
            self._offset = position[1]

    def _blocks_backwards(self) -> Iterator[tuple[int, int, bytes]]:
        """Yield the parts of the log between its indexed offsets, each with its position."""
        for generation in reversed(generations(self._directory)):
            path = self._directory / f"log.{generation:06d}"
            try:
                file = path.open("rb", buffering=0)
            except FileNotFoundError:
                return  # rotation has removed it, and all older ones
            with file:
                if not _has_magic(file.fileno()):
                    continue
                end = os.fstat(file.fileno()).st_size
                for start in _offsets_backwards(path):
                    if len(MAGIC) <= start <= end:
                        yield generation, start, os.pread(file.fileno(), end - start, start)
                        end = start

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _has_next(self) -> bool:
        return any(g > self._generation for g in generations(self._directory))

    def _open_next(self) -> bool:
        for generation in generations(self._directory):
            if generation <= self._generation:
                continue
            try:
                self._fd = os.open(self._directory / f"log.{generation:06d}", os.O_RDONLY)
            except FileNotFoundError:
                return self._open_next()  # removed by rotation meanwhile
            try:
                if _has_magic(self._fd):
                    self._generation, self._offset = generation, len(MAGIC)
                    return True
            except Internal:
                self.close()
                raise
            self.close()
        return False


def _has_magic(fd: int) -> bool:
    """Return False for a file that is being created, or that a full disk has left empty."""
    magic = os.pread(fd, len(MAGIC), 0)
    if len(magic) == len(MAGIC) and magic != MAGIC:
        raise Internal(f"not a task log of a known version: {magic!r}")
    return magic == MAGIC


def _offsets_backwards(log: Path) -> Iterator[int]:
    """Yield the indexed offsets of records in a file, newest first, and finally the offset of its
    first record."""
    try:
        index = Path(f"{log}.index").read_bytes()
    except FileNotFoundError:
        index = b""
    for entry in reversed(range(len(index) // OFFSET.size)):
        yield OFFSET.unpack_from(index, entry * OFFSET.size)[0]
    yield len(MAGIC)


def parse(data: bytes) -> tuple[list[LogLine], int]:
    """Return the complete records at the beginning of ``data``, and their length in bytes."""
    lines, offset = [], 0
    while offset + RECORD.size <= len(data):
        time, kind, size = RECORD.unpack_from(data, offset)
        stream, end = kind & ~PARTIAL, offset + RECORD.size + size
        if end > len(data) or stream not in _STREAMS:
            break
        text = data[offset + RECORD.size : end]
        lines.append(LogLine(_STREAMS[stream], time, text, is_partial=kind != stream))
        offset = end
    return lines, offset


_DRIVERS = ("", "json-file", "local")
_SIZE = re.compile(r"(\d+)\s*([kmg]?)b?", re.IGNORECASE)
_UNITS = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30}


def log_limits(driver: LogDriver | None) -> tuple[int, int]:
    """Return the size and number of a task's log files, by its driver's options; (0, 0) keeps none.

    Raises :class:`TaskRejected` for an unknown driver or value. Options other than ``max-size`` and
    ``max-file`` concern the line format of other drivers and are ignored.
    """
    if driver is None:
        return LOG_SIZE_BYTES_MAX, LOG_FILES_MAX
    if driver.name == "none":
        return 0, 0
    if driver.name not in _DRIVERS:
        raise TaskRejected(f"logger: no log driver named '{driver.name}' is registered")
    size, files = driver.options.get("max-size", ""), driver.options.get("max-file", "")
    return (_size(size) if size else LOG_SIZE_BYTES_MAX, _count(files) if files else LOG_FILES_MAX)


def _size(text: str) -> int:
    match = _SIZE.fullmatch(text.strip())
    if text == "-1":
        return LOG_SIZE_BYTES_MAX
    if not match or not int(match[1]):
        raise TaskRejected(f"invalid size: '{text}'")
    return int(match[1]) * _UNITS[match[2].lower()]


def _count(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise TaskRejected(f"max-file must be a positive number: '{text}'")
    return int(text)

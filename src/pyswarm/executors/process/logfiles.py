"""Reads the log files that a supervisor writes (:mod:`.supervisor` defines their format).

A reader follows the generations: a file whose successor exists is complete. An incomplete record is
left for the next read.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Iterable
from pathlib import Path

from pyswarm.agent.executor import LogLine, Stream, TaskRejected
from pyswarm.errors import Internal
from pyswarm.executors.process.logwriter import MAGIC, RECORD
from pyswarm.model.specs import LogDriver

LOG_SIZE_BYTES_MAX = 10 * 1024 * 1024
"""The size at which a log file is rotated, unless the service sets another (``max-size``)."""

LOG_FILES_MAX = 3  # how many files of a task are kept, the current one included (``max-file``)
READ_BYTES = 256 * 1024
_STREAMS: dict[int, Stream] = {1: "stdout", 2: "stderr"}
_NAME = re.compile(r"log\.(\d{6,})$")


def generations(directory: Path) -> list[int]:
    """Return the existing generations, oldest first."""
    try:
        names = os.listdir(directory)
    except FileNotFoundError:
        return []
    return sorted(int(found[1]) for name in names if (found := _NAME.match(name)))


class LogReader:
    """Reads a task's log once. A supervisor understands its :attr:`position`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._fd = -1
        self._generation = 0
        self._offset = 0

    @property
    def position(self) -> tuple[int, int]:
        """The generation and offset up to which everything was read."""
        return self._generation, self._offset

    def read(self) -> list[LogLine]:
        """Return more lines; none at the present end. Blocks on the disk."""
        while True:
            if self._fd < 0 and not self._open_next():
                return []
            data = os.pread(self._fd, READ_BYTES, self._offset)
            lines, used = parse(data)
            if used:
                self._offset += used
                return lines
            if not self._has_next():
                return []
            if os.fstat(self._fd).st_size <= self._offset:
                self.close()
            elif not parse(os.pread(self._fd, READ_BYTES, self._offset))[1]:
                self.close()  # an incomplete record of a killed supervisor

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _has_next(self) -> bool:
        return any(g > self._generation for g in generations(self._directory))

    def _open_next(self) -> bool:
        for generation in generations(self._directory):
            if generation > self._generation:
                break
        else:
            return False
        try:
            self._fd = os.open(self._directory / f"log.{generation:06d}", os.O_RDONLY)
        except FileNotFoundError:
            return self._open_next()  # removed by rotation meanwhile
        magic = os.pread(self._fd, len(MAGIC), 0)
        if len(magic) < len(MAGIC):
            self.close()  # just being created
            return False
        if magic != MAGIC:
            self.close()
            raise Internal(f"not a task log of a known version: {magic!r}")
        self._generation, self._offset = generation, len(MAGIC)
        return True


def parse(data: bytes) -> tuple[list[LogLine], int]:
    """Return the complete records at the beginning of ``data``, and their length in bytes."""
    lines, at = [], 0
    while at + RECORD.size <= len(data):
        time, stream, size = RECORD.unpack_from(data, at)
        end = at + RECORD.size + size
        if end > len(data):
            break
        lines.append(LogLine(_STREAMS[stream], time, data[at + RECORD.size : end]))
        at = end
    return lines, at


def last_lines(reader: LogReader, since: float, tail: int | None) -> Iterable[LogLine]:
    """Return the present lines from ``since`` on, at most the last ``tail``. Blocks on the disk."""
    kept: deque[LogLine] = deque(maxlen=tail)
    while lines := reader.read():
        kept.extend(line for line in lines if line.time >= since)
    return kept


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
    found = _SIZE.fullmatch(text.strip())
    if text == "-1":
        return LOG_SIZE_BYTES_MAX
    if not found or not int(found[1]):
        raise TaskRejected(f"invalid size: '{text}'")
    return int(found[1]) * _UNITS[found[2].lower()]


def _count(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise TaskRejected(f"max-file must be a positive number: '{text}'")
    return int(text)

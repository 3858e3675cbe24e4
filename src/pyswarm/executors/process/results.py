"""The result file of a process task, which the node reads with more rights than the task has."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from pyswarm.executors.results import READ_BYTES_MAX, LeftResult, unreadable


def read_result(path: Path) -> LeftResult | None:
    """Return the file, or None if it is missing or no regular file. A link of either kind could
    lead to a file that the task may not read, and a pipe could block for ever."""
    try:
        if not _is_plain_file(os.lstat(path)):  # opening a device can have effects
            return None
        with open(path, "rb", opener=_open_without_following) as file:
            if not _is_plain_file(status := os.fstat(file.fileno())):  # it has just been replaced
                return None
            data = file.read(READ_BYTES_MAX)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise unreadable(error.strerror) from None
    return LeftResult(max(status.st_size, len(data)), data)


def _open_without_following(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY)


def _is_plain_file(status: os.stat_result) -> bool:
    return stat.S_ISREG(status.st_mode) and status.st_nlink == 1

"""Keeps a log to one live writer within a process. Between processes, the directory's lock does.

A reader keeps what it has loaded in memory, and continues from there. It would therefore overwrite
whatever another has written since. Programs need not close a log before they load it again, so the
rule is enforced by counting writes: a reader may write only if the count is still the one that it
saw before it loaded.
"""

from __future__ import annotations

import threading
from collections.abc import Hashable
from weakref import WeakValueDictionary


class LogUsage:
    """What all the storage objects and Raft members of one log know of each other."""

    def __init__(self) -> None:
        self.writes: int = 0
        self.writer: object | None = None  # the storage on disk that has the files open
        self.running: object | None = None  # the storage of the member that is running
        self._lock = threading.Lock()  # under asyncio, each member has a thread

    def claim(self, storage: object) -> bool:
        """Record that a member runs on ``storage``. Return False if one runs already."""
        with self._lock:
            if self.running is not None:
                return False
            self.running = storage
            return True


_usages = WeakValueDictionary[Hashable, LogUsage]()


def usage_of(owner: object, name: Hashable = None) -> LogUsage:
    """Return the record of the log ``name`` of ``owner``. Whoever keeps it must also keep
    ``owner``, so that no other object gets that id."""
    return _usages.setdefault((id(owner), name), LogUsage())

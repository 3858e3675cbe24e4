"""The limit on this process's open files, which include its connections.

The soft limit is the one in force, and a process may raise it up to the hard limit. The soft limit
is low by default, for the sake of programs that use ``select``. A node raises it while it forwards
connections. Its tasks, and processes that the host program forks, get the original limit, and so
does the host program once no node needs the raised limit any more.
"""

from __future__ import annotations

import os
import sys
import threading
from contextlib import suppress

if sys.platform != "win32":
    import resource

OPEN_MAX = 10_240  # macOS allows this many where its hard limit is "unlimited", see setrlimit(2)


class _LimitState:
    """The state of the limit, which all nodes of the process share."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.users = 0
        self.original: tuple[int, int] | None = None
        self.raised: tuple[int, int] | None = None

    def undo(self) -> None:
        """Restore the original limit, unless the host program has set another one since."""
        if self.original is not None and resource.getrlimit(resource.RLIMIT_NOFILE) == self.raised:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, self.original)
        self.original = self.raised = None


_state = _LimitState()


def raise_limit() -> int:
    """Raise the soft limit to the hard one, if the system allows it, until :func:`release_limit`.
    Return the limit that is now in force."""
    if sys.platform == "win32":  # Windows has no such limit
        return sys.maxsize
    with _state.lock:
        _state.users += 1
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = max(soft, min(hard, OPEN_MAX)) if sys.platform == "darwin" else hard
        if soft != wanted:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                _state.original, _state.raised = (soft, hard), (wanted, hard)
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def release_limit() -> None:
    """Undo one :func:`raise_limit`. The last call restores the original limit."""
    with _state.lock:
        _state.users = max(0, _state.users - 1)
        if not _state.users:
            _state.undo()


def restore_limit(pid: int) -> None:
    """Give a child process the original limit (Linux only)."""
    original = _state.original
    if original is not None and hasattr(resource, "prlimit"):
        with suppress(OSError):
            resource.prlimit(pid, resource.RLIMIT_NOFILE, original)


def _restore_in_child() -> None:
    global _state
    _state.undo()
    _state = _LimitState()  # another thread may have held the lock


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_restore_in_child)

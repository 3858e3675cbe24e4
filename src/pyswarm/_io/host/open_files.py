"""The limit on this process's open files, which include its connections.

The soft limit is the one in force, and a process may raise it up to the hard limit. The soft limit
is low by default, for the sake of programs that use ``select``. A daemon raises it, and so does a
node while it forwards connections. Tasks, and processes that the host program forks, get the
original limit, and so does the host program once no node needs the raised limit any more.

Whatever callers can open in any number must leave a reserve for the node's own work.
"""

import errno
import os
import sys
import threading
from contextlib import suppress

from pyswarm.model.rules.limits import Limit

if sys.platform != "win32":
    import resource

OPEN_MAX = 10_240  # macOS allows this many where its hard limit is "unlimited", see setrlimit(2)

RESERVED_SHARE = 8  # one in so many files is kept for the node's disk, its peers and new tasks
DISK_FILES_MIN = 16  # a snapshot, a log segment and a few clients, besides a start in progress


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
    return soft_limit()


def soft_limit() -> int:
    """Return the limit that is in force."""
    if sys.platform == "win32":
        return sys.maxsize
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def reserve() -> int:
    """Return how many files are kept for the node's own work."""
    return soft_limit() // RESERVED_SHARE


def count_spare() -> int:
    """Return how many more files can be opened without using the reserve. It may be negative."""
    try:
        count = len(os.listdir("/proc/self/fd" if sys.platform == "linux" else "/dev/fd"))
    except OSError as problem:  # otherwise the system does not list them
        count = soft_limit() if problem.errno in (errno.EMFILE, errno.ENFILE) else 0
    return soft_limit() - reserve() - count


def estimate_free(open_fd: int) -> int:
    """Return at most how many files are free, including the reserve. This is quicker than counting
    them, because a new descriptor gets the lowest free number."""
    try:
        os.close(lowest := os.dup(open_fd))
    except OSError:
        return 0
    return soft_limit() - lowest


def is_half_of_reserve_used(open_fd: int) -> bool:
    """Return whether that is so, without counting."""
    return estimate_free(open_fd) <= reserve() // 2


def has_files_for_task() -> bool:
    """Return whether another task may start. Tasks may use more of the reserve than connections,
    but a manager that cannot open its log's next file could not even remove them again."""
    kept = max(reserve() // 4, DISK_FILES_MIN)
    try:
        descriptor = os.open(os.devnull, os.O_RDONLY)
    except OSError:
        return False
    os.close(descriptor)
    return soft_limit() - descriptor > kept  # a new descriptor gets the lowest free number


def shortage() -> Limit:
    """Return the limit to report when only the reserve is left."""
    hint = "end some logs, connections or tasks, or raise the node's limit, as with `ulimit -n`"
    return Limit("open files", soft_limit(), hint)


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

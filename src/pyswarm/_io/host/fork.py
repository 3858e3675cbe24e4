"""Keeps a node out of the processes that its host program forks.

A child made by ``fork`` (multiprocessing, ``gunicorn --preload``) inherits every descriptor, but
none of the node's threads. It would keep the node's locks, ports and connections open after the
node has stopped, and a call in it would wait for a thread that does not exist.

So the owner of such a descriptor registers it with :func:`close_on_fork`. In the child it is
replaced by ``/dev/null`` rather than closed: objects that the child inherited still know its
number, and must not close or write to an unrelated file that is given that number later.
"""

import os
import socket
import threading
from contextlib import suppress
from typing import Protocol, TypeVar
from weakref import WeakSet

from pyswarm.errors import FailedPrecondition


class Socket(Protocol):
    """A socket of the standard library or of trio."""

    def fileno(self) -> int:
        """Return the descriptor, or -1 if the socket is closed."""
        ...


D = TypeVar("D", bound=int | Socket)

_sockets: WeakSet[Socket] = WeakSet()
_files: dict[int, os.stat_result] = {}

last_pid: int = os.getpid()
"""This process's id as of the last fork that Python saw. Where a system call is too costly, compare
with this before :func:`check_not_forked`. Servers that fork in C, such as uWSGI, do not update it,
so it only suffices in a running event loop."""

no_fork: threading.RLock = threading.RLock()
"""Hold this while starting a program; a fork waits for it. A child that was forked meanwhile would
inherit the write ends of the pipes, and their readers would wait until that child exits."""


def check_not_forked(pid: int) -> None:
    """Raise ``FailedPrecondition`` unless this is the process ``pid``, which created the object
    that is being called."""
    if os.getpid() != pid:
        raise FailedPrecondition(
            f"this object was created in process {pid} and cannot be used in a forked child",
            hint="create the Cluster after the fork, for example with Cluster.connect(), or "
            "call it from the parent process only",
        )


def close_on_fork(descriptor: D) -> D:
    """Keep a socket or file descriptor out of forked children, and return it. Close a file
    descriptor with :func:`close`; a socket needs no special care."""
    if isinstance(descriptor, int):
        _files[descriptor] = os.fstat(descriptor)
    else:
        _sockets.add(descriptor)
    return descriptor


def is_open_here(path: os.PathLike[str]) -> bool:
    """Return whether a descriptor that was passed to :func:`close_on_fork` refers to this file."""
    try:
        status = os.stat(path)
    except OSError:
        return False
    return any(os.path.samestat(status, other) for other in _files.copy().values())


def close(descriptor: int) -> None:
    """Close a file descriptor that was passed to :func:`close_on_fork`."""
    _files.pop(descriptor, None)
    os.close(descriptor)


def socket_pair(kind: int = socket.SOCK_STREAM) -> tuple[socket.socket, socket.socket]:
    """Return connected sockets for this process and for a helper process, in this order.

    Both are blocking. After ``socket.setdefaulttimeout`` a new socket has ``O_NONBLOCK`` set, which
    the helper process would inherit without knowing.
    """
    ours, theirs = socket.socketpair(socket.AF_UNIX, kind)
    ours.setblocking(True)
    theirs.setblocking(True)
    return close_on_fork(ours), theirs


def _release_in_child() -> None:
    global last_pid
    last_pid = os.getpid()
    descriptors = {sock.fileno() for sock in _sockets} - {-1}
    for descriptor, registered in _files.items():
        with suppress(OSError):  # never touch a number that belongs to another file by now
            if os.path.samestat(os.fstat(descriptor), registered):
                descriptors.add(descriptor)
    _sockets.clear()
    _files.clear()
    for descriptor in descriptors:
        with suppress(OSError):
            os.close(descriptor)  # first, in case the process has no free descriptor
            placeholder = os.open(os.devnull, os.O_RDONLY)
            if placeholder != descriptor:
                os.dup2(placeholder, descriptor, inheritable=False)
                os.close(placeholder)


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_release_in_child)
    os.register_at_fork(
        before=no_fork.acquire, after_in_parent=no_fork.release, after_in_child=no_fork.release
    )

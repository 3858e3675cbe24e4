"""Functions by which a thread makes and enters Linux network namespaces.

A namespace exists as long as a process, a descriptor or a socket refers to it, so nothing has to be
removed after a node was killed.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from pyswarm._io.host import fork

_OWN = "/proc/thread-self/ns/net"
SIOCGSKNS = 0x894C  # the ioctl that returns a socket's namespace


def current() -> int:
    """Return a descriptor of the calling thread's namespace."""
    return fork.close_on_fork(os.open(_OWN, os.O_RDONLY | os.O_CLOEXEC))


def enter(namespace: int) -> None:
    """Move the calling thread, and the processes that it starts from now on, to ``namespace``."""
    os.setns(namespace, os.CLONE_NEWNET)  # type: ignore[attr-defined, unused-ignore]


def enter_new() -> None:
    """Move the calling thread to a new, empty namespace."""
    os.unshare(os.CLONE_NEWNET)  # type: ignore[attr-defined, unused-ignore]


@contextmanager
def inside(namespace: int) -> Iterator[None]:
    """Move the calling thread to ``namespace`` for the duration of the block."""
    before = current()
    try:
        enter(namespace)
        yield
    finally:
        enter(before)
        fork.close(before)


def new() -> int:
    """Return a descriptor of a new namespace; the calling thread stays in its own."""
    before = current()
    try:
        enter_new()
        return current()
    finally:
        enter(before)
        fork.close(before)


def close_sockets_on_fork(namespace: int) -> None:
    """Keep the current sockets of ``namespace`` out of forked children, including those that
    libraries opened. A single inherited socket would keep the namespace, its links and their ports
    alive."""
    import fcntl  # Unix only

    wanted = os.fstat(namespace)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):  # another thread may close it
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                socket_namespace = fcntl.ioctl(descriptor, SIOCGSKNS)
                is_inside = os.path.samestat(os.fstat(socket_namespace), wanted)
                os.close(socket_namespace)
                if is_inside:
                    fork.close_on_fork(descriptor)


def set_sysctls(values: dict[str, str]) -> None:
    """Write settings below ``/proc/sys/net`` of the calling thread's namespace; skip those that
    this kernel lacks."""
    for name, value in values.items():
        try:
            with open(f"/proc/sys/net/{name}", "w", encoding="ascii") as file:
                file.write(value)
        except FileNotFoundError:
            pass

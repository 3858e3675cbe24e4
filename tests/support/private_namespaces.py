"""Gives a test run its own namespaces, so that it sees only its own resources.

In its private mount namespace, the run keeps the existing mounts but sees no new ones from the
host, such as those of a container engine. It does see its own mounts, and any that leak from its
tasks. It also gets an empty ``/dev/shm``, and a network namespace in which all ports are free.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Sequence
from fcntl import ioctl
from glob import glob
from pathlib import Path

from pyswarm._io.host.capabilities import can_make_namespaces
from pyswarm.executors.directories import MEMORY_PLACE
from pyswarm.executors.process import sandbox
from pyswarm.executors.process.cgroups import PREFIX, ROOT

MS_SHARED = 1 << 20
CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1

_is_apart = False


def take_leave() -> None:
    """Move this thread, and the threads and processes that it starts later, to new namespaces.

    Without root this does nothing, and the tests mount nothing either.
    """
    global _is_apart
    if can_make_namespaces() and not _is_apart:
        _is_apart = True
        sandbox.check_call("unshare", sandbox.libc.unshare(sandbox.CLONE_NEWNS | CLONE_NEWNET))
        with socket.socket() as kernel:
            ioctl(kernel, SIOCSIFFLAGS, struct.pack("16sh14x", b"lo", IFF_UP))
        sandbox.mount("", "/", "", sandbox.MS_REC | sandbox.MS_PRIVATE)
        sandbox.mount("", "/", "", sandbox.MS_REC | MS_SHARED)
        flags = sandbox.MS_NOSUID | sandbox.MS_NODEV
        sandbox.mount("tmpfs", str(MEMORY_PLACE), "tmpfs", flags, "mode=1777")


def mounted(before: Sequence[str] = ()) -> list[str]:
    """Return the lines of the mount table that are not in ``before``.

    Mounts that have disappeared are ignored, because another process can cause that by removing the
    mount point. Without root, the result is empty, because no change can be ours.
    """
    if not can_make_namespaces():
        return []
    lines = Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line not in before]


def groups_of(pid: int) -> list[str]:
    """Return the cgroups that a node created for its tasks.

    :mod:`glob` tolerates directories that disappear during the search, and :class:`Path` does not.
    """
    return glob(f"{ROOT}/**/{PREFIX}{pid}-*/*/", recursive=True)

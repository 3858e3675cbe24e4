"""Gives a test run its own namespaces, so that it sees only its own resources.

A process that takes leave of its host's mounts keeps those that are there, and is told of no more:
not of those of a container engine beside it. What it mounts itself, or what the namespaces of its
tasks do not keep to themselves, it sees. Its ``/dev/shm`` is new, so all there is its own. It has
a network of its own, too, in which nobody else has taken a port.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Sequence
from fcntl import ioctl
from glob import glob
from pathlib import Path

from pyswarm.executors.directories import MEMORY_PLACE
from pyswarm.executors.process import sandbox
from pyswarm.executors.process.cgroups import PREFIX, ROOT
from pyswarm.ioutil.capabilities import can_make_namespaces

MS_SHARED = 1 << 20
CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1

_is_apart = False


def take_leave() -> None:
    """For this thread, and all threads and processes that it starts from now on. Only root can:
    for others nothing changes, and they mount nothing either."""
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
    """What is mounted, a line each, and was not ``before``. What has gone tells nothing: a mount of
    others ends here, too, when they remove the directory below it. Nothing for those who can mount
    nothing, since all that comes and goes is others'."""
    if not can_make_namespaces():
        return []
    lines = Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line not in before]


def groups_of(pid: int) -> list[str]:
    """The control groups that a node made for its tasks. Others come and go while this looks, which
    :mod:`glob` does not mind, and :class:`Path` does."""
    return glob(f"{ROOT}/**/{PREFIX}{pid}-*/*/", recursive=True)

"""Gives tasks that mount ``/var/run/docker.sock`` the socket of this process's Engine API.

Stack files mount that path to reach the swarm, but on the host it leads to the container engine,
which is not part of the swarm, or does not exist. The sockets are registered for the process and
not for a node, because a daemon's sockets outlive its nodes.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import attrs

from pyswarm._core.agent import TaskContext
from pyswarm._io.host import private_paths
from pyswarm._io.host.paths import is_socket
from pyswarm.model.objects import Task
from pyswarm.model.specs import Mount
from pyswarm.model.states import MountType

DOCKER_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")


@attrs.frozen
class ApiSockets:
    """The paths of a daemon's sockets; "" if the daemon lacks that socket."""

    full: str = ""
    read_only: str = ""
    has_engine: bool = False
    """Whether they relay to a container engine, and so can replace its socket."""

    def source_for(self, mount: Mount) -> str:
        """Return the path to mount in place of a mount's source."""
        if mount.type is not MountType.BIND or os.path.normpath(mount.source) not in DOCKER_SOCKETS:
            return mount.source
        real = os.path.realpath(mount.source)
        is_foreign = os.path.exists(real) and real not in private_paths.registered()
        if is_foreign and not self.has_engine:
            return mount.source  # the task may want to run containers, which this daemon cannot
        return (self.read_only if mount.read_only else "") or self.full or mount.source


_offered: list[ApiSockets] = []


@contextmanager
def offer_sockets(sockets: ApiSockets) -> Iterator[None]:
    """Give these sockets to the tasks that are prepared during the block."""
    _offered.append(sockets)
    try:
        yield
    finally:
        _offered.remove(sockets)


async def with_api_socket(task: TaskContext) -> TaskContext:
    """Return the task with its mounts of Docker's socket redirected to the daemon's socket."""
    mounts = await _redirect_mounts(task.container.mounts)
    if mounts == task.container.mounts:
        return task
    return attrs.evolve(task, container=attrs.evolve(task.container, mounts=mounts))


async def mounts_own_socket(task: Task) -> bool:
    """Return whether a task mounts a socket at which this process listens.

    A mount refers to the socket's inode. So a task that an earlier process started keeps that
    process's dead socket, and can never reach the new socket.
    """
    mounts = await _redirect_mounts(task.spec.container.mounts if task.spec.container else ())
    return any(mount.type is MountType.BIND and _is_own_socket(mount.source) for mount in mounts)


async def _redirect_mounts(mounts: tuple[Mount, ...]) -> tuple[Mount, ...]:
    if mounts:
        await private_paths.wait_complete()  # a restarted node runs before its daemon listens
    if not _offered:
        return mounts
    return tuple(attrs.evolve(mount, source=_offered[-1].source_for(mount)) for mount in mounts)


def _is_own_socket(path: str) -> bool:
    return os.path.realpath(path) in private_paths.registered() and is_socket(Path(path))

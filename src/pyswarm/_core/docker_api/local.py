"""The values that describe this node's containers, exec commands, resource usage and networks.

The runtime creates these values for the handlers of containers, images and volumes. Clients know a
task as a container with an id of 64 hexadecimal digits. If the executor runs containers, this is
the real container id; otherwise it is derived from the task's id.
"""

from __future__ import annotations

import hashlib

import attrs

from pyswarm.model import ContainerSpec, Network, Node, Task
from pyswarm.model.engine import Command

ID_DIGITS = 64
NO_CONTAINER = ContainerSpec(image="")


def container_id(task_id: str, known: str = "") -> str:
    """Return the container id of a task; ``known`` is the executor's id for it."""
    if len(known) == ID_DIGITS:
        return known
    return hashlib.sha256(f"container {task_id}".encode()).hexdigest()


@attrs.frozen(kw_only=True)
class Container:
    """A task on this node, in its current state. Times are seconds since the epoch, 0 if unknown.

    The placeholders of the task are expanded, and its status is this node's local status.
    """

    task: Task
    node_id: str
    created_at: float = 0.0
    started_at: float = 0.0
    ended_at: float = 0.0
    health: str = ""
    """``starting``, ``healthy`` or ``unhealthy``; "" without a health check."""
    failures: int = 0
    """Consecutive failures of the health check."""
    argv: tuple[str, ...] = ()
    """The command line, with the image's defaults; empty if they are unknown."""

    @property
    def id(self) -> str:
        return container_id(self.task.id, self.task.container_id)

    @property
    def spec(self) -> ContainerSpec:
        return self.task.spec.container or NO_CONTAINER


@attrs.frozen
class Containers:
    """This node's containers, newest first, at the time ``now`` (seconds since the epoch)."""

    now: float
    all: tuple[Container, ...]


@attrs.frozen
class AttachedNetworks:
    """This node and its networks, as the leader last sent them; empty until it has."""

    node: Node | None = None
    networks: tuple[Network, ...] = ()
    attachments: tuple[Task, ...] = ()
    """The tasks that attach stand-alone containers to these networks."""


@attrs.frozen(kw_only=True)
class Exec:
    """The state of a command within a task: created, running or ended."""

    id: str
    task_id: str
    container_id: str
    command: Command
    has_started: bool = False
    exit_code: int | None = None
    pid: int = 0

    @property
    def is_running(self) -> bool:
        return self.has_started and self.exit_code is None


@attrs.frozen
class ExecOutput:
    """Output of a command within a task."""

    stream: str
    """``stdout`` or ``stderr``."""
    data: bytes = attrs.field(repr=False)


@attrs.frozen(kw_only=True)
class UsageSample:
    """The CPU seconds that a task and its host had used at some moment, since each started."""

    at: float
    """Seconds since the epoch."""
    cpu_seconds: float
    memory_bytes: int
    processes: int
    host_cpu_seconds: float
    """The sum over all processors, idle time included."""


@attrs.frozen
class ProcessListing:
    """A table of processes, as ``ps`` prints it."""

    titles: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]


@attrs.frozen(kw_only=True)
class ContainerLogOptions:
    """Which log lines to read. ``since`` and ``until`` are seconds since the epoch."""

    stdout: bool = True
    stderr: bool = True
    follow: bool = False
    since: float = 0.0
    until: float | None = None
    tail: int | None = None
    """The number of lines from the end of each task's log; None for all."""

"""Optional abilities of executors, each a protocol of its own.

An executor has an ability if it has the protocol's methods: ``isinstance(executor, HasVolumes)``.
If it lacks one that a client needs, the request fails with an error that names the ability. To let
a type checker find missing methods, derive from the protocols: ``class MyExecutor(Executor,
HasVolumes, TakesSignals)``.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable, Collection, Mapping, Sequence
from typing import Protocol, runtime_checkable

import attrs

from pyswarm._base.exports import exported_by
from pyswarm._core.agent.executor import TaskContext
from pyswarm.model.engine import Command, Image, Volume
from pyswarm.model.specs import Healthcheck


@exported_by("pyswarm.executors")
@runtime_checkable
class HasImages(Protocol):
    """Lists the images that services may use."""

    def images(self) -> Mapping[str, Image]:
        """Return the images by name."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class DeclaresFields(Protocol):
    """Declares how it treats each field of a spec, which the conformance tests then check."""

    @property
    def honours(self) -> Mapping[str, object]:
        """The level of support for each field, as a value that prints as a
        :class:`~pyswarm.executors.field_support.Support`."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class HasImageChecks(Protocol):
    """Knows the health checks of images."""

    def image_healthcheck(self, name: str, /) -> Healthcheck | None:
        """Return the check of an image, for tasks whose service defines none."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class HasVolumes(Protocol):
    """Manages volumes, for ``docker volume``."""

    @property
    def volumes_in_use(self) -> Sequence[str]:
        """The names of the volumes that tasks use."""
        ...

    async def volumes(self) -> Sequence[Volume]: ...

    async def create_volume(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str] | None = None
    ) -> None:
        """Create a volume, unless it exists. Raises ``TaskRejected`` if it cannot be created."""
        ...

    async def remove_volume(self, name: str) -> None:
        """Remove a volume. Raises ``NotFound``, and ``FailedPrecondition`` while a task uses it."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class TakesSignals(Protocol):
    """Sends signals to tasks, for ``docker kill``."""

    def signal(self, task_id: str, name: str) -> None:
        """Send a signal: ``SIGHUP``, ``HUP`` or a number. Raises ``TaskRejected`` for others."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class ListsProcesses(Protocol):
    """Lists the processes of tasks, for ``docker top``."""

    async def processes(self, task_id: str, /) -> Sequence[int]:
        """Return the process ids, in this host's PID namespace."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class JoinsNetworks(Protocol):
    """Runs tasks in the network namespaces that :attr:`TaskContext.attach` creates."""

    @property
    def joins_networks(self) -> bool:
        """Whether it does so on this host."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class EntersUserNamespaces(Protocol):
    """Runs tasks in network namespaces that belong to a user namespace: see
    :attr:`Attachment.owner <pyswarm._core.agent.executor.Attachment>`."""

    @property
    def enters_user_namespaces(self) -> bool:
        """Whether it does so on this host."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class RejoinsNetworks(Protocol):
    """Runs tasks that survive a restart of their node, which must then recreate their network
    interfaces."""

    async def rejoin(self, task: TaskContext, /) -> None:
        """After a restart of the node, let :attr:`TaskContext.attach` set up the network namespace
        of a task again, if the task still runs in one. The task's files are not in ``task``."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class ReachesTasks(Protocol):
    """Knows the local addresses of its tasks' ports, to which published ports are forwarded."""

    async def reach(self, task_id: str, port: int, protocol: str, /) -> tuple[str, int] | None:
        """Return the address and port on this host at which the task serves its target ``port``.

        The result is None until the task listens there. This method is called again whenever a
        connection is refused. ``protocol`` is ``tcp`` or ``udp``. Raises ``TaskGone`` if the
        executor no longer has the task.
        """
        ...


@exported_by("pyswarm.executors")
class Execution(Protocol):
    """A program that runs within a task, with its streams. ``exit_code`` is None until it has
    ended."""

    pid: int
    exit_code: int | None

    async def read(self) -> tuple[str, bytes] | None:
        """Return the next output, as ``stdout`` or ``stderr`` and the bytes; None at the end."""
        ...

    async def feed(self, data: bytes) -> None:
        """Write to its standard input, waiting for space; ``b""`` closes it."""
        ...

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of its terminal, if it has one."""
        ...

    async def wait(self) -> int:
        """Wait until it exits, and return the exit code."""
        ...

    def close(self) -> None:
        """Close its streams."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class RunsCommands(Protocol):
    """Runs commands within tasks, for ``docker exec``."""

    async def execute(self, task_id: str, command: Command) -> Execution:
        """Start a command, which ends with the task at the latest.

        Raises ``TaskFailed``, with a shell's exit code, if it cannot start.
        """
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class AttachesToTasks(Protocol):
    """Connects to the main process of tasks, for ``docker attach``."""

    async def attach(self, task_id: str, /) -> Execution:
        """Return the process's streams from now on. Closing them does not end it.

        ``feed(b"")`` does nothing, so that others can attach to a terminal later. A task whose
        service does not set ``open_stdin`` reads no input. Raises ``TaskFailed`` if the task does
        not run.
        """
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class CopiesFiles(Protocol):
    """Copies files into tasks and out of them as tar archives, for ``docker cp``.

    Paths begin at the root of the task's file tree. Raises ``NotFound`` for one that is missing,
    and ``FailedPrecondition`` for what cannot be copied.
    """

    def copy_out(self, task_id: str, path: str, /) -> AsyncGenerator[bytes]:
        """Yield an archive of a file, or of a directory and its contents."""
        ...

    async def copy_in(
        self, task_id: str, directory: str, archive: bytes | AsyncIterable[bytes], /
    ) -> None:
        """Unpack an archive into a directory that exists."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class OutlivesNodes(Protocol):
    """Runs tasks that can outlive their node's process, as containers do."""

    async def take_up(self, node_id: str, tasks: Collection[str], *, is_lasting: bool) -> None:
        """Take over the tasks of earlier runs of the node. Those in ``tasks`` continue. The others
        are removed, unless the executor reports them in :attr:`RestoresTasks.adopted`.

        This is called before any other operation, and when the node leaves its swarm.
        ``is_lasting`` means that the node may start again, so ended tasks and their logs are kept
        when this executor is closed.
        """
        ...


@exported_by("pyswarm.executors")
@attrs.frozen
class AdoptedTask:
    """A task that an earlier node started. If it has ended since, only its ``id`` is known."""

    id: str
    env: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    """Its environment, with the addresses, ports and files that the earlier node gave it."""
    network_namespace: str = ""
    """A path that opens its network namespace; "" if it shares the host's network."""
    user_namespace: str = ""
    """A path that opens the user namespace which owns its network namespace; "" for the node's
    own."""


@exported_by("pyswarm.executors")
@runtime_checkable
class RestoresTasks(OutlivesNodes, Protocol):
    """Can leave tasks running when its node stops, for the next node to adopt (live restore)."""

    @property
    def live_restore(self) -> bool:
        """Whether it does so. The node then stops no task, unless it leaves its swarm."""
        ...

    @property
    def adopted(self) -> Mapping[str, AdoptedTask]:
        """The tasks that ``take_up`` has found, by id. The node removes those that the swarm does
        not assign to it any more. For a task that was prepared but is certain never to have run,
        ``start`` raises ``TaskGone`` with ``details={"started": False}``, and it is prepared
        again."""
        ...

    def use_state_dir(self, path: str | None, /) -> None:
        """Receive a path in the node's state directory, or None if it has none. This is called
        before ``take_up``. Raises ``InvalidArgument`` if the executor then has nowhere to keep its
        state."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class ReportsOutages(Protocol):
    """Depends on something that can fail while the node runs, such as a container engine."""

    @property
    def outage(self) -> str:
        """Why the executor can neither start nor observe tasks at present, or "". The node reads
        it every few seconds. During an outage it gets no new tasks, and if the outage lasts for six
        heartbeat periods, its tasks are replaced."""
        ...


@exported_by("pyswarm.executors")
@runtime_checkable
class TellsWhetherClosed(Protocol):
    """Reports whether it was closed: an executor serves one node and cannot be used again."""

    @property
    def is_closed(self) -> bool: ...

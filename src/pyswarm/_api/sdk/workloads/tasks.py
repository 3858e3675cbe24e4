"""Tasks: the current and past instances of a service's replicas. They cannot be created by hand."""

from __future__ import annotations

import builtins
import os
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from operator import attrgetter
from typing import TYPE_CHECKING, ClassVar, Unpack

from pyswarm._api.sdk import core
from pyswarm._api.sdk.handles import Collection, Handle
from pyswarm._api.sdk.operations import local, reads, streams, writes
from pyswarm._api.sdk.options import TaskFilters
from pyswarm._api.sdk.streams import Stream
from pyswarm._api.sdk.workloads.completed_runs import CompletedRun, OutputTail
from pyswarm._api.sdk.workloads.last_lines import with_last_lines
from pyswarm._api.sdk.workloads.logs import LogOptions, TaskLine, read_logs
from pyswarm._api.sdk.workloads.task_commands import TaskCommands
from pyswarm._base.exports import exported_by
from pyswarm._base.steps import select
from pyswarm._io.loops.waiter import optional_timeout
from pyswarm.model import (
    Endpoint,
    GenericResource,
    LogDriver,
    NetworkAttachment,
    PortConfig,
    Task,
    TaskOrigin,
    TaskSpec,
    TaskState,
    TaskStatus,
)

if TYPE_CHECKING:
    from pyswarm._core.store import Store


@exported_by("pyswarm")
class TaskHandle(Handle[Task], target="task"):
    """One attempt to run a replica, with its state and logs. ``name`` is ``service.slot.id``."""

    kind = "task"

    # The attributes of ``value``, which the handle forwards.
    spec: TaskSpec
    version: int
    created_at: float
    updated_at: float
    service_id: str
    service_name: str
    service_labels: Mapping[str, str]
    spec_version: int
    slot: int
    node_id: str
    desired_state: TaskState
    state: TaskState
    status: TaskStatus
    message: str
    err: str
    status_at: float
    running_at: float
    container_id: str
    pid: int
    exit_code: int
    port_status: tuple[PortConfig, ...]
    origin: TaskOrigin
    replaces: str
    networks: tuple[NetworkAttachment, ...]
    endpoint: Endpoint | None
    log_driver: LogDriver | None
    assigned_generic: tuple[GenericResource, ...]
    job_iteration: int | None
    takes_traffic: bool

    @property
    def name(self) -> str:
        return self.value.name

    def _cells(self) -> dict[str, object]:
        task = self.value
        error = core.describe_problem(task)
        return {"task": task.name, "node": task.node_id, "state": task.state, "error": error}

    @property
    def is_running(self) -> bool:
        """Whether the task was running when it was last read, and was not being shut down."""
        task = self.value
        wanted = (TaskState.RUNNING, TaskState.COMPLETE)  # the task of a job runs to completion
        return task.state is TaskState.RUNNING and task.desired_state in wanted

    @reads
    async def explain(self) -> core.Explanation:
        """Explain why the task was placed on its node or is pending, with each filter's results."""
        make_scheduler, now = self._store_backend.make_scheduler, self._store_backend.cluster_time()
        explanation = await self._store_backend.read_in_steps(
            lambda store: core.explain_task(store, self._current(store), make_scheduler, now)
        )
        return await with_last_lines(self._store_backend, explanation)

    @streams
    def logs(self, **options: Unpack[LogOptions]) -> Stream[TaskLine]:
        """Yield the task's output line by line, from whichever node it runs on.

        Options: ``follow``, ``tail``, ``since``, ``timestamps``, ``details``, ``stdout``,
        ``stderr`` (see :class:`LogOptions`). With ``follow``, the stream ends when the task has
        ended. Raises ``InvalidArgument`` for an invalid ``tail`` or ``since``, or if both streams
        are turned off.
        """

        def select_task(store: Store) -> list[Task]:
            task = store.task(self.id)
            return [] if task is None else [task]

        return read_logs(self._store_backend, select_task, options, task_id=self.id)

    @local(may_write=True)
    async def run(
        self,
        command: str | Sequence[str | os.PathLike[str]],
        /,
        *,
        timeout: float | str | timedelta | None = None,
    ) -> CompletedRun:
        """Run a command inside the task, on whichever node, and return its exit code and output.

        The command has the task's user, environment and sandbox, and no input. It runs at most
        once, and is killed if this call is cancelled or times out, or its caller dies.

        Raises ``FailedPrecondition`` if the task does not run, ``Unimplemented`` for a function
        task or a Docker swarm, ``Unavailable`` if contact is lost, and ``DeadlineExceeded`` after
        ``timeout``.
        """
        stdout, stderr = OutputTail(), OutputTail()

        def write(stream: str, data: bytes) -> None:
            (stderr if stream == "stderr" else stdout).write(data)

        commands = TaskCommands(self._backend)
        code, node = await commands._execute(self.id, command, write, optional_timeout(timeout))
        return CompletedRun(
            code,
            bytes(stdout),
            bytes(stderr),
            node.hostname,
            node.id,
            stdout_truncated=stdout.is_truncated,
            stderr_truncated=stderr.is_truncated,
        )

    @local(may_write=True)
    async def _run_into(self, argv: Sequence[str], write: Callable[[str, bytes], None]) -> int:
        """Like :meth:`run`, but pass the output on unchanged, and return only the exit code."""
        code, _ = await TaskCommands(self._backend)._execute(self.id, argv, write)
        return code

    @writes(in_any_loop=True)
    async def remove(self) -> None:
        """Remove the task at once, whatever its state."""
        await self._store_backend.request(core.requests.RemoveTask(self.id))


@exported_by("pyswarm")
class Tasks(Collection[TaskHandle], target="tasks"):
    """``cluster.tasks``: the tasks of all services."""

    handle: ClassVar[type[TaskHandle]] = TaskHandle

    @reads(in_any_loop=True)
    async def running(
        self, *, stale: bool = False, **filters: Unpack[TaskFilters]
    ) -> builtins.list[TaskHandle]:
        """Return the tasks that are running and are not being shut down."""
        tasks = await self._list(filters, stale)
        return await self._backend.run_steps(select(attrgetter("is_running"), tasks))

    @reads(in_any_loop=True)
    async def list(
        self, *, stale: bool = False, **filters: Unpack[TaskFilters]
    ) -> builtins.list[TaskHandle]:
        """Return the tasks that match every filter (see :class:`TaskFilters`)."""
        return await self._list(filters, stale)

"""Tasks: the present and past attempts at a slot. They cannot be created by hand."""

from __future__ import annotations

from typing import Any, Unpack

from pyswarm.ioutil.clock import SystemClock
from pyswarm.model import Task, TaskState
from pyswarm.model.requests import RemoveTask
from pyswarm.node.explain import explain_task
from pyswarm.orchestrator.event_messages import hindrance
from pyswarm.scheduler.explain import Explanation
from pyswarm.sdk.handles import Collection, Handle
from pyswarm.sdk.logs import LogOptions, TaskLine, read_logs
from pyswarm.sdk.operations import reads, streams, writes
from pyswarm.sdk.streams import Stream
from pyswarm.store import Store


class TaskHandle(Handle[Task], target="task"):
    """One task. ``name`` is ``service.slot.id``."""

    kind = "task"

    @property
    def name(self) -> str:
        return self.value.name

    def _cells(self) -> dict[str, object]:
        task = self.value
        error = hindrance(task)
        return {"task": task.name, "node": task.node_id, "state": task.state, "error": error}

    @property
    def is_running(self) -> bool:
        """Whether the task was last seen running and should run."""
        task = self.value
        return task.state is TaskState.RUNNING and task.desired_state is TaskState.RUNNING

    @reads
    async def explain(self) -> Explanation:
        """Explain the task's placement, or why it has none: filter by filter, node by node."""
        make, now = self._member.make_scheduler, SystemClock().realtime()
        return await self._member.read(lambda s: explain_task(s, self._current(s), make, now))

    @streams
    def logs(self, **options: Unpack[LogOptions]) -> Stream[TaskLine]:
        """Yield the task's output line by line, from whichever node it runs on.

        Options: ``follow``, ``tail``, ``since``, ``timestamps``, ``details``, ``stdout``,
        ``stderr`` (see :class:`LogOptions`). With ``follow``, the stream ends when the task has
        ended. Raises ``InvalidArgument``.
        """

        def this(store: Store) -> list[Task]:
            task = store.task(self.id)
            return [] if task is None else [task]

        return read_logs(self._member, this, options, task_id=self.id)

    @writes
    async def remove(self) -> None:
        """Remove the task at once, whatever its state."""
        await self._member.request(RemoveTask(self.id))


class Tasks(Collection[TaskHandle], target="tasks"):
    """``cluster.tasks``. Filters of ``list`` beside the common ones: ``service``, ``node``,
    ``desired_state`` (running, shutdown, accepted), ``state``, ``slot``."""

    handle = TaskHandle

    @reads
    async def running(self, **filters: Any) -> list[TaskHandle]:
        """Return the tasks that run and should run."""
        found = await self.list(**filters)
        return [task for task in found if task.is_running]

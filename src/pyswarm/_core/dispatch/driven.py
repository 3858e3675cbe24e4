"""The part of a session that gives each task its own payloads from secret drivers.

The assignments carry only a *placeholder* for a secret or config that has a driver. When the agent
is about to prepare a task, it reports that the task waits. The leader's runtime then calls the
drivers, and the session sends the task again, with payloads under keys of its own. Nothing else
waits for a driver. Since an agent repeats its statuses in each session, a new leader learns which
tasks still wait, and asks for no others.

An agent before format 8 finds such payloads, but cannot wait for them. It is therefore first sent
the task with the desired state ACCEPTED, where the task pauses. That does not affect a task that
the agent knows already, because it never lowers a desired state.
"""

from __future__ import annotations

from collections.abc import Iterable

from pyswarm.model import Task, TaskState, TaskStatus
from pyswarm.model.format_gates import WAITING_FORMAT
from pyswarm.model.replace import replace
from pyswarm.model.session import WAITS_FOR_DRIVER, Dependency

DependencyKey = tuple[str, str]
"""(kind, id) of a secret or config, or ("registry", task id) for a task's registry credentials."""


class DrivenTasks:
    """The placeholders that one agent has, and the tasks for which drivers were asked."""

    __slots__ = ("_can_wait", "_supplied", "asked", "paused", "placeholders")

    def __init__(self, format: int) -> None:
        self._can_wait = format >= WAITING_FORMAT
        self.placeholders: dict[DependencyKey, Dependency] = {}
        self.asked: dict[str, None] = {}  # the tasks whose drivers have not answered yet
        self._supplied: dict[str, None] = {}
        self.paused: dict[str, None] = {}  # the tasks that were sent with a lowered desired state

    def add_placeholder(self, dependency: Dependency) -> Dependency:
        """Record a placeholder, and return it with the error that only an older agent uses."""
        error = (
            f"{dependency.kind} {dependency.name}: the node restarted or reconnected before it "
            "had started the task, and has lost the driver's payload"
        )
        placeholder = replace(dependency, error=error)
        self.placeholders[dependency.kind, dependency.id] = placeholder
        return placeholder

    def as_sent(self, task: Task, keys: Iterable[DependencyKey]) -> Task:
        """Return a task with these dependencies in the form that the agent is to get."""
        self.paused.pop(task.id, None)
        if self._can_wait or task.id in self._supplied or not self._placeholders_among(keys):
            return task
        if task.state > TaskState.ACCEPTED or task.desired_state >= TaskState.SHUTDOWN:
            return task
        self.paused[task.id] = None
        return replace(task, desired_state=TaskState.ACCEPTED)

    def on_status(
        self, task_id: str, status: TaskStatus, keys: Iterable[DependencyKey]
    ) -> tuple[Dependency, ...]:
        """Return the placeholders whose drivers must now be asked for a task."""
        if self._can_wait:
            waits = status.message.endswith(WAITS_FOR_DRIVER)
        else:  # it may have to repeat a preparation, and forgets its payloads with each session
            waits = status.state in (TaskState.ACCEPTED, TaskState.PREPARING)
        if not waits or task_id in self.asked or task_id in self._supplied:
            return ()
        if wanted := self._placeholders_among(keys):
            self.asked[task_id] = None
        return wanted

    def on_answer(self, task_id: str) -> bool:
        """Note that the drivers have answered for a task. Return whether it still waits."""
        if task_id not in self.asked:
            return False
        del self.asked[task_id]
        self._supplied[task_id] = None
        return True

    def forget(self, task_id: str) -> None:
        """Forget a task that has ended or has left the node."""
        for tasks in (self.asked, self._supplied, self.paused):
            tasks.pop(task_id, None)

    def _placeholders_among(self, keys: Iterable[DependencyKey]) -> tuple[Dependency, ...]:
        known = self.placeholders
        return tuple([known[key] for key in dict.fromkeys(keys) if key in known])

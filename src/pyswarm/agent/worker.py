"""The tasks of this node and their progress.

Assignments add, change and remove tasks; the executor's results advance them. A known task keeps
its local status, whatever the leader has, and its desired state never goes back. A task that is no
longer assigned is removed with everything it left behind, running or not.

After a restart of the node, saved tasks continue where they were. A running task is waited for; if
the executor no longer has it, it is FAILED with "node restarted". A task that was prepared but not
started is prepared again. A task that the node itself stopped when it shut down has not completed,
whatever its exit code, so it is FAILED with "node restarted" too.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Mapping
from typing import Protocol

import attrs

from pyswarm.agent.executor import Exited, TaskFailed, TaskGone, TaskRejected, TemporaryFailure
from pyswarm.agent.files import Dependencies
from pyswarm.agent.progress import (
    STEPS,
    after_failure,
    after_interruption,
    after_operation,
    after_step,
    after_stop,
    interrupted,
    is_interrupted,
    next_step,
    sentence,
    unhealthy,
    with_progress,
    with_temporary_error,
)
from pyswarm.agent.vocabulary import (
    FileSource,
    Operation,
    OperationDone,
    Perform,
    SavedTask,
    SaveTask,
)
from pyswarm.errors import SwarmError
from pyswarm.machine import Effect
from pyswarm.model.backoff import NODE_RESTARTED
from pyswarm.model.limits import KEEP_OUTPUT
from pyswarm.model.objects import NodeDescription, Task, TaskStatus
from pyswarm.model.session import Assignments
from pyswarm.model.specs import PortConfig
from pyswarm.model.states import TaskState

RETRY_SECONDS = 1.0  # delay after a temporary failure of the executor, as in Swarm

FILES_TIMEOUT_SECONDS = 20.0
"""How long a resumed task waits for a session to send its secrets again."""

PROGRESSING = (Operation.PREPARE, Operation.START)
"""Operations that can take long, and so report their progress."""


class Report(Protocol):
    """Called with a task's new status, or with None when the task is no longer reported."""

    def __call__(self, task_id: str, status: TaskStatus | None, is_brief: bool = False) -> None: ...


@attrs.define(eq=False)
class LocalTask:
    """One task. ``doing`` is the operation in flight; ``retry_at`` is when the next one is due.

    ``prepared``: the executor has prepared it since the node started. ``failing``: a request to
    stop has failed, so it is ended by force. ``successor``: a task with the same id that was
    assigned again while this one was being removed. ``unprepared``: the node restarted before it
    had started the task, so the start needs a new preparation.
    """

    task: Task
    status: TaskStatus
    resumed: bool = False
    prepared: bool = False
    doing: Operation | None = None
    retry_at: float | None = None
    failing: bool = False
    removing: bool = False
    unprepared: bool = False
    successor: Task | None = None


class Worker:
    """All tasks of this node. ``report`` is called with each status that the leader should get."""

    def __init__(
        self, description: NodeDescription, saved: Mapping[str, SavedTask], report: Report
    ) -> None:
        self.description = description
        self.dependencies: Dependencies = Dependencies()
        self._report = report
        self._works = {
            id: LocalTask(kept.task, kept.status, resumed=True) for id, kept in saved.items()
        }
        self._retries: list[tuple[float, str]] = [(0.0, id) for id in self._works]
        self._by_service: dict[str, dict[str, LocalTask]] = {}
        for id, work in self._works.items():
            self._by_service.setdefault(work.task.service_id, {})[id] = work
            work.retry_at = 0.0
            report(id, work.status)
        self._stopping = False
        self._unfinished = 0
        self._sessions = 0

    # -- state for others to read

    def statuses(self) -> list[tuple[str, TaskStatus]]:
        """Return the assigned tasks, as (id, status)."""
        return [(id, w.status) for id, w in self._works.items() if not w.removing]

    def states_of(self, service_id: str) -> Iterator[TaskState]:
        """Yield the states of a service's assigned tasks, newest first."""
        works = self._by_service.get(service_id, {})
        return (work.status.state for work in reversed(works.values()) if not work.removing)

    def task(self, task_id: str) -> Task | None:
        work = self._works.get(task_id)
        return None if work is None or work.removing else work.task

    def status(self, task_id: str) -> TaskStatus | None:
        work = self._works.get(task_id)
        return None if work is None or work.removing else work.status

    @property
    def is_stopped(self) -> bool:
        """Whether everything has ended after :meth:`stop`."""
        return self._stopping and not self._unfinished

    def wake_at(self) -> float | None:
        while self._retries:
            due, id = self._retries[0]
            work = self._works.get(id)
            if work is not None and work.retry_at == due:
                return due
            heapq.heappop(self._retries)
        return None

    # -- events

    def assign(self, now: float, message: Assignments) -> list[Effect]:
        """Apply a full set of assignments, or a difference: dependencies first, then tasks."""
        out: list[Effect] = []
        self._sessions += message.full
        self.dependencies.update(message)
        gone = list(message.removed_tasks)
        if message.full:
            here = {task.id: task for task in message.tasks}
            gone = [id for id in self._works if id not in here]
        for id in gone:
            self._remove(id, out)
        for task in message.tasks:
            self._take(now, task, out)
        if message.full:
            self._resume_with_files(now, out)
        return out

    def due(self, now: float) -> list[Effect]:
        """Continue the tasks whose delay has passed."""
        out: list[Effect] = []
        while (at := self.wake_at()) is not None and at <= now:
            work = self._works[heapq.heappop(self._retries)[1]]
            work.retry_at = None
            if work.removing:
                self._perform(work, Operation.REMOVE, out)
            else:
                self._proceed(now, work, out)
        return out

    def done(self, now: float, answer: OperationDone) -> list[Effect]:
        """Handle an executor's result. That of a superseded operation only gives the exit code."""
        out: list[Effect] = []
        work = self._works.get(answer.task_id)
        if work is None:
            return out
        if work.doing is not answer.operation:
            self._note_exit(work, answer, out)
            return out
        work.doing = None
        if self._stopping:
            self._unfinished -= 1
        elif work.removing:
            self._removed(now, work, answer, out)
        elif answer.error is None:
            self._advance(now, work, answer, out)
        else:
            self._failed(now, work, answer.operation, answer.error, out)
        return out

    def unhealthy(self, task_id: str) -> list[Effect]:
        """Report that a running task failed its health check, before it has ended."""
        out: list[Effect] = []
        work = self._works.get(task_id)
        if work is not None and not work.removing and work.status.state is TaskState.RUNNING:
            before, work.status = work.status, unhealthy(work.status)
            self._settle(work, before, out)
        return out

    def progress(self, task_id: str, message: str) -> None:
        """Report the progress of a task's preparation or start. It is not saved: it would soon be
        wrong."""
        work = self._works.get(task_id)
        if work is not None and not work.removing and work.doing in PROGRESSING:
            work.status = with_progress(work.status, message)
            self._report(task_id, work.status)

    def listens(self, task_id: str, ports: tuple[PortConfig, ...]) -> list[Effect]:
        """Report the ports at which a running task listens, beside those that it publishes."""
        out: list[Effect] = []
        work = self._works.get(task_id)
        if work is not None and not work.removing and work.status.state is TaskState.RUNNING:
            before = work.status
            published = [one for one in before.ports if one.published_port]
            work.status = attrs.evolve(before, ports=(*published, *ports))
            self._settle(work, before, out)
        return out

    def stop(self, now: float, *, keep_tasks: bool = False) -> list[Effect]:
        """Stop every task that runs or is about to, and save that it was interrupted. With
        ``keep_tasks``, only wait for the tasks that are stopping already."""
        out: list[Effect] = []
        if self._stopping:
            return out
        self._stopping = True
        for work in self._works.values():
            work.retry_at = None
            live = work.status.state in (TaskState.STARTING, TaskState.RUNNING)
            leaving = work.doing in (Operation.SHUTDOWN, Operation.TERMINATE, Operation.REMOVE)
            if not leaving and keep_tasks:
                work.doing = None  # the next node repeats the operation
            elif not leaving and (live or work.doing is not None):
                if live and work.task.spec.attachment is None:
                    work.status = interrupted(work.status)
                    out.append(SaveTask(work.task.id, work.task, work.status))
                self._perform(work, Operation.SHUTDOWN, out)
            self._unfinished += work.doing is not None
        return out

    # -- one task

    def _take(self, now: float, task: Task, out: list[Effect]) -> None:
        work = self._works.get(task.id)
        if work is None:
            # `at` was the time of the assignment; the leader stamps what this node reports.
            status = attrs.evolve(task.status, at=0.0)
            work = LocalTask(task, status, resumed=task.state > TaskState.ASSIGNED)
            self._works[task.id] = work
            self._by_service.setdefault(task.service_id, {})[task.id] = work
        elif work.removing:
            work.successor = task
            return
        elif task.desired_state <= work.task.desired_state:
            return
        else:
            work.task = task
        before = work.status
        self._proceed(now, work, out)
        if work.status is before:
            out.append(SaveTask(task.id, task, before))

    def _proceed(self, now: float, work: LocalTask, out: list[Effect]) -> None:
        """Take all steps that need no executor, then request the next operation."""
        if self._stopping or work.removing:
            return
        before, task = work.status, work.task
        # The node may have been killed before an interrupted task had ended, so stop it again.
        desired = TaskState.SHUTDOWN if is_interrupted(before) else task.desired_state
        while (step := next_step(work.status.state, desired)) is not None:
            if step.operation is None:
                if self._must_prepare_again(work):
                    self._request(now, work, Operation.PREPARE, out)
                    break
                work.status = after_step(work.status, step)
            elif step.operation is Operation.SHUTDOWN and not self._known_to_executor(work):
                work.status = after_step(work.status, step)
            else:
                again = work.unprepared and not work.prepared and step.operation is Operation.START
                self._request(now, work, Operation.PREPARE if again else step.operation, out)
                break
        self._settle(work, before, out)

    def _must_prepare_again(self, work: LocalTask) -> bool:
        return work.resumed and not work.prepared and work.status.state is TaskState.READY

    @staticmethod
    def _known_to_executor(work: LocalTask) -> bool:
        """Return whether the executor may have something of this task to stop."""
        return work.doing is not None or work.status.state >= TaskState.PREPARING

    def _request(
        self, now: float, work: LocalTask, operation: Operation, out: list[Effect]
    ) -> None:
        """Request ``operation``, unless it or a more forceful one is in progress or scheduled."""
        if operation is Operation.SHUTDOWN:
            if work.doing in (Operation.SHUTDOWN, Operation.TERMINATE):
                return
            if work.failing:
                operation = Operation.TERMINATE
        elif work.doing is not None:
            return
        if work.retry_at is not None and operation is not Operation.SHUTDOWN:
            return
        work.retry_at = None
        files: tuple[FileSource, ...] = ()
        if operation is Operation.PREPARE:
            try:
                files = self.dependencies.files_of(work.task)
            except TaskRejected as error:
                if work.resumed and not self._sessions:
                    self._retry_after(now, work, FILES_TIMEOUT_SECONDS)
                else:
                    self._set_failed(work, error)
                return
        self._perform(work, operation, out, files)

    def _perform(
        self,
        work: LocalTask,
        operation: Operation,
        out: list[Effect],
        files: tuple[FileSource, ...] = (),
    ) -> None:
        work.doing = operation
        out.append(Perform(work.task, operation, self.description, files))

    def _advance(
        self, now: float, work: LocalTask, answer: OperationDone, out: list[Effect]
    ) -> None:
        before = work.status
        step = STEPS.get(before.state)
        if answer.operation is Operation.PREPARE:
            work.prepared = True
        if answer.operation in (Operation.SHUTDOWN, Operation.TERMINATE):
            work.failing = False
            if is_interrupted(before) and work.task.desired_state < TaskState.SHUTDOWN:
                work.status = after_interruption(before)
            elif (step := next_step(before.state, TaskState.SHUTDOWN)) is not None:
                work.status = after_stop(before, step, answer.result)
        elif step is not None and step.operation is answer.operation:
            work.status = after_operation(before, step, answer.result)
        self._settle(work, before, out)
        self._proceed(now, work, out)

    def _failed(
        self,
        now: float,
        work: LocalTask,
        operation: Operation,
        error: SwarmError,
        out: list[Effect],
    ) -> None:
        before = work.status
        if operation in (Operation.SHUTDOWN, Operation.TERMINATE):
            if isinstance(error, TaskGone):
                self._advance(now, work, OperationDone(work.task.id, operation), out)
            else:
                # The task may still run, so it must not be reported as stopped: end it by force,
                # and repeat that until it works.
                work.failing = True
                self._retry_after(now, work, RETRY_SECONDS)
            return
        if isinstance(error, TemporaryFailure):
            self._retry_after(now, work, RETRY_SECONDS)
            if operation is not Operation.WAIT:  # a task that runs has no error
                work.status = with_temporary_error(before, error)
                self._report(work.task.id, work.status)
            return
        never_ran = isinstance(error, TaskGone) and error.details.get("started") is False
        if never_ran and operation is Operation.START and work.resumed and not work.prepared:
            work.unprepared = True
            self._proceed(now, work, out)
            return
        self._set_failed(work, error)
        self._settle(work, before, out)

    def _note_exit(self, work: LocalTask, answer: OperationDone, out: list[Effect]) -> None:
        """Add the exit code to the status of a task that was asked to stop and has ended."""
        is_reported = work.status.state in (TaskState.RUNNING, TaskState.SHUTDOWN)
        if isinstance(answer.result, Exited) and is_reported and not work.removing:
            before = work.status
            work.status = attrs.evolve(before, exit_code=answer.result.code)
            if before.state is TaskState.SHUTDOWN and work.status != before:
                self._settle(work, before, out)

    def _set_failed(self, work: LocalTask, error: SwarmError) -> None:
        gone = work.resumed and isinstance(error, TaskGone)
        code, note = (error.exit_code, error.note) if isinstance(error, TaskFailed) else (0, "")
        work.status = after_failure(
            work.status, NODE_RESTARTED if gone else sentence(error), code, note
        )

    def _retry_after(self, now: float, work: LocalTask, seconds: float) -> None:
        work.retry_at = now + seconds
        heapq.heappush(self._retries, (work.retry_at, work.task.id))

    def _resume_with_files(self, now: float, out: list[Effect]) -> None:
        """Continue resumed tasks whose secrets a session has sent again."""
        for work in self._works.values():
            waits = work.retry_at is not None and work.doing is None and work.resumed
            is_early = work.status.state in (TaskState.PREPARING, TaskState.READY)
            if waits and (is_early or work.unprepared):
                work.retry_at = None
                self._proceed(now, work, out)

    def _settle(self, work: LocalTask, before: TaskStatus, out: list[Effect]) -> None:
        if work.status is not before:
            assert work.status.state >= before.state
            out.append(SaveTask(work.task.id, work.task, work.status))
            is_running = work.status.state is TaskState.RUNNING
            is_brief = is_running and KEEP_OUTPUT in work.task.service_labels
            self._report(work.task.id, work.status, is_brief)

    # -- removal

    def _remove(self, task_id: str, out: list[Effect]) -> None:
        work = self._works.get(task_id)
        if work is None or work.removing:
            if work is not None:
                work.successor = None
            return
        work.removing = True
        work.retry_at = None
        self._report(task_id, None)
        # The task stays saved until its removal is done: a node that stops meanwhile removes it
        # after its restart.
        work.task = attrs.evolve(work.task, desired_state=TaskState.REMOVE)
        out.append(SaveTask(task_id, work.task, work.status))
        self._perform(work, Operation.REMOVE, out)

    def _removed(
        self, now: float, work: LocalTask, answer: OperationDone, out: list[Effect]
    ) -> None:
        if isinstance(answer.error, TemporaryFailure):
            self._retry_after(now, work, RETRY_SECONDS)
            return
        service_id = work.task.service_id
        del self._works[work.task.id], self._by_service[service_id][work.task.id]
        if not self._by_service[service_id]:
            del self._by_service[service_id]
        out.append(SaveTask(work.task.id, None, None))
        if work.successor is not None:
            self._take(now, work.successor, out)

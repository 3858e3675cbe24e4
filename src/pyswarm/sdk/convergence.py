"""Decides whether a service has converged, can still converge, or cannot.

*Converged*: every slot has its running task, of the current spec, and no update still changes
slots; with ``monitored``, the last monitor period of the update is over too. A job has converged
when it has its completions. *Failed*: an update was paused or rolled back, or the restart policy
does not replace tasks that ended. *Blocked*: every slot that is not converged waits for a node, and
none can take it, or the update waits for a person; nothing moves until somebody changes something.
Everything else is under way.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine, Generator, Iterable
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar

import attrs

from pyswarm.errors import DeadlineExceeded
from pyswarm.model import NodeState, Replicated, ReplicatedJob, Service, Task, TaskState
from pyswarm.model.step_notes import split
from pyswarm.node.explain import explain_task
from pyswarm.orchestrator.approval import waits_for_person
from pyswarm.orchestrator.global_ import wants_task_on
from pyswarm.orchestrator.schedules import has_never_run
from pyswarm.orchestrator.task import (
    Outdated,
    has_ended,
    is_job,
    is_wanted,
    should_restart,
    slot_key,
)
from pyswarm.scheduler import Scheduler
from pyswarm.scheduler.explain import Explanation
from pyswarm.scheduler.policy import MakeScheduler
from pyswarm.store import Reader

Key = tuple[int, str]


@attrs.frozen
class Converged:
    """Every slot has its running task, of the current spec; a job has its completions."""

    service: Service
    tasks: tuple[Task, ...]


@attrs.frozen
class Failed:
    """The service cannot converge: ``reason`` says why, ``tasks`` names the failed ones."""

    service: Service
    reason: str
    tasks: tuple[Task, ...] = ()


@attrs.frozen
class Blocked:
    """Tasks wait for a node that can take them; ``explanations`` has one for each reason. Or the
    update is paused until it is resumed or rolled back; then there are no tasks."""

    service: Service
    reason: str
    tasks: tuple[Task, ...]
    explanations: tuple[Explanation, ...]


Outcome = Converged | Failed | Blocked


@attrs.frozen
class Progress:
    """A service's progress: slots wanted, slots done, and why the others wait."""

    wanted: int
    done: int
    waiting: tuple[str, ...] = ()

    def __str__(self) -> str:
        more = f": {'; '.join(self.waiting)}" if self.waiting else ""
        return f"{self.done} of {self.wanted} tasks{more}"


class Watcher:
    """Watches one service. Call :meth:`look` after each commit until it returns the outcome."""

    def __init__(
        self, seen: Service, make_scheduler: MakeScheduler = Scheduler, *, monitored: bool = False
    ) -> None:
        self._make_scheduler = make_scheduler
        self._id = seen.id
        self._monitored = monitored
        self._rolled_back = ""
        self._newest = seen.spec_version
        self.progress: Progress = Progress(0, 0)

    def look(self, view: Reader) -> Outcome | None:
        """Return the outcome, or None. Raises ``NotFound`` if the service was removed."""
        service: Service = view.need("service", self._id)
        if is_job(service):
            return self._job(view, service)
        status = service.update_status
        if status is not None:
            if status.state.is_paused:
                reason = status.message or f"the update is {status.state}"
                if waits_for_person(status):
                    return Blocked(service, reason, (), ())
                return Failed(service, reason, _failures(view, service, service.spec_version))
            if service.spec_version < self._newest:  # only a rollback lowers it
                self._rolled_back = self._rolled_back or f"the update was undone: {status.message}"
        self._newest = max(self._newest, service.spec_version)
        outcome = self._slots(view, service)
        if not isinstance(outcome, Converged):
            return outcome
        if self._monitored and status is not None and status.state.is_under_way:
            return None
        if self._rolled_back:
            left = _failures(view, service, service.previous_spec_version)
            return Failed(service, self._rolled_back, left)
        return outcome

    def late(self, timeout: float) -> DeadlineExceeded:
        """Return the error for a timeout."""
        return DeadlineExceeded(
            f"service did not converge within {timeout:g} s: {self.progress}",
            details={"wanted": self.progress.wanted, "done": self.progress.done},
        )

    def _slots(self, view: Reader, service: Service) -> Outcome | None:
        slots: dict[Key, list[Task]] = {}
        for task in view.tasks_of_service(service.id):
            slots.setdefault(slot_key(task), []).append(task)
        outdated = Outdated(service)
        good: list[Task] = []
        bad: list[tuple[Task | None, list[Task]]] = []
        wanted = _wanted_keys(view, service, slots)
        is_waiting = len(wanted) < _wanted_count(view, service)
        for key in wanted:
            tasks = slots.get(key, [])
            live = [task for task in tasks if is_wanted(task)]
            runs = [task for task in live if _is_seen_running(view, task)]
            if len(live) == 1 and runs and not outdated(runs[0], view):
                good.append(runs[0])
            else:
                bad.append((live[-1] if live else None, tasks))
        live_slots = [key for key, tasks in slots.items() if any(map(is_wanted, tasks))]
        self.progress = Progress(_wanted_count(view, service), len(good), _reasons(bad))
        if is_waiting or len(live_slots) > _wanted_count(view, service):
            return None
        if not bad:
            return Converged(service, tuple(good))
        return _stuck(view, service, bad, self._make_scheduler)

    def _job(self, view: Reader, service: Service) -> Outcome | None:
        status = service.job_status
        iteration = status.iteration if status is not None else 0
        tasks = [t for t in view.tasks_of_service(service.id) if t.job_iteration == iteration]
        done = [task for task in tasks if task.state is TaskState.COMPLETE]
        wanted = 0 if has_never_run(service) else _wanted_count(view, service)
        slots: dict[Key, list[Task]] = {}
        for task in tasks:
            slots.setdefault(slot_key(task), []).append(task)
        bad = [
            (next((t for t in in_slot if t.state <= TaskState.RUNNING), None), in_slot)
            for in_slot in slots.values()
            if not any(task.state is TaskState.COMPLETE for task in in_slot)
        ]
        self.progress = Progress(wanted, len(done), _reasons(bad))
        if len(done) >= wanted:
            return Converged(service, tuple(done))
        return _stuck(view, service, bad, self._make_scheduler) if bad else None


def _failures(view: Reader, service: Service, spec_version: int) -> tuple[Task, ...]:
    """Return the tasks of a spec that ended with an error: why its update was given up."""
    tasks = view.tasks_of_service(service.id)
    return tuple(task for task in tasks if task.err and task.spec_version == spec_version)


def _is_seen_running(view: Reader, task: Task) -> bool:
    """Return whether the task is known to run: a silent node may have died with its tasks."""
    node = view.node(task.node_id)
    return task.state is TaskState.RUNNING and node is not None and node.state is NodeState.READY


def _wanted_count(view: Reader, service: Service) -> int:
    mode = service.spec.mode
    if isinstance(mode, Replicated):
        return mode.replicas
    if isinstance(mode, ReplicatedJob):
        total = mode.total_completions
        return mode.max_concurrent if total is None else total
    return len(_places(view, service))


def _places(view: Reader, service: Service) -> list[Key]:
    """Return the nodes on which a global service wants a task."""
    return [
        (0, node.id)
        for node in view.nodes()
        if wants_task_on(view, service, node, view.tasks_of_slot(service.id, 0, node.id))
    ]


def _wanted_keys(view: Reader, service: Service, slots: dict[Key, list[Task]]) -> list[Key]:
    """Return the slots that should have a task; of a replicated service, any numbers."""
    if not isinstance(service.spec.mode, Replicated):
        return _places(view, service)
    return [key for key, tasks in slots.items() if any(map(is_wanted, tasks)) or _is_left(tasks)]


def _is_left(tasks: list[Task]) -> bool:
    """Return whether the slot's task ended and the restart policy does not replace it."""
    newest = max(tasks, key=lambda task: task.created_at)
    ended = newest.state in (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)
    return (
        ended and newest.desired_state is not TaskState.REMOVE and not should_restart(newest, tasks)
    )


def _stuck(
    view: Reader,
    service: Service,
    bad: list[tuple[Task | None, list[Task]]],
    make_scheduler: MakeScheduler,
) -> Outcome | None:
    """Return Blocked if every open slot waits for a node, Failed if one ended for good."""
    if all(task is None and tasks and _is_left(tasks) for task, tasks in bad):
        ended = [max(tasks, key=lambda task: task.created_at) for _, tasks in bad]
        return Failed(service, _ended(ended), tuple(ended))
    waiting = [
        task
        for task, _ in bad
        if task is not None and (_has_no_node(task) or _has_no_address(view, task))
    ]
    if len(waiting) < len(bad) or any(node.state is NodeState.UNKNOWN for node in view.nodes()):
        return None  # a new leader's nodes are unknown until they report, or are silent too long
    by_reason: dict[str, Task] = {}
    for task in waiting:
        by_reason.setdefault(task.err, task)
    explanations = tuple(explain_task(view, task, make_scheduler) for task in by_reason.values())
    reasons = [err or one.reason for err, one in zip(by_reason, explanations, strict=True)]
    if not all(reasons):
        return None  # the next turn gives them their addresses
    return Blocked(service, "; ".join(reasons), tuple(waiting), explanations)


def _has_no_node(task: Task) -> bool:
    return task.state is TaskState.PENDING and bool(task.err)


def _has_no_address(view: Reader, task: Task) -> bool:
    """Return whether the task waits for an address, and no task that is being stopped will free
    one."""
    return task.state is TaskState.NEW and not any(
        not is_wanted(other) and not has_ended(other)
        for network in task.spec.networks
        for other in view.tasks_using_network(network.target)
    )


def _ended(tasks: Iterable[Task]) -> str:
    """Say in one sentence why tasks ended for good."""
    reasons = dict.fromkeys(_error(task) or f"the task is {task.state}" for task in tasks)
    return f"{'; '.join(reasons)}; the restart policy starts no other"


def _error(task: Task) -> str:
    """Return a task's error in Docker's words, with what its health check said."""
    note = split(task.message)[1]
    return f"{task.err} ({note})" if task.err and note else task.err


def _reasons(bad: Iterable[tuple[Task | None, list[Task]]]) -> tuple[str, ...]:
    """Return why the open slots wait, each reason once."""
    found: dict[str, None] = {}
    for task, tasks in bad:
        if task is not None and task.err:
            found[_error(task)] = None
        elif tasks:  # a new task has no error yet, the one before it may
            failed = [one for one in tasks if one.err]
            last = max(failed or tasks, key=lambda one: one.status_at)
            found[_error(last) or f"{last.name} is {last.state}"] = None
    return tuple(found)[:5]


class Converging(Protocol):
    """The part of a service that :class:`Chained` needs."""

    async def wait_converged(
        self, *, timeout: float | None = None, monitored: bool = False
    ) -> Outcome: ...


P = ParamSpec("P")
S = TypeVar("S", bound=Converging)


class Chained(Coroutine[Any, Any, None]):
    """A method call of a service that is not awaited yet. It is a coroutine, and can also wait for
    its effect in one expression: ``await web.scale(9).wait_converged(timeout=60)``."""

    def __init__(self, service: Converging, verb: Coroutine[Any, Any, None]) -> None:
        self._service = service
        self._verb = verb

    async def wait_converged(
        self, *, timeout: float | None = None, monitored: bool = False
    ) -> Outcome:
        """Await the call, then wait as :meth:`ServiceHandle.wait_converged` does."""
        await self._verb
        return await self._service.wait_converged(timeout=timeout, monitored=monitored)

    def __await__(self) -> Generator[Any, Any, None]:
        return self._verb.__await__()

    def send(self, value: Any, /) -> Any:
        return self._verb.send(value)

    def throw(self, *problem: Any) -> Any:
        return self._verb.throw(*problem)

    def close(self) -> None:
        self._verb.close()


def chained(
    verb: Callable[Concatenate[S, P], Coroutine[Any, Any, None]],
) -> Callable[Concatenate[S, P], Chained]:
    """Let ``.wait_converged(…)`` follow a call of ``verb``."""

    @functools.wraps(verb)
    def call(self: S, /, *args: P.args, **kwargs: P.kwargs) -> Chained:
        return Chained(self, verb(self, *args, **kwargs))

    return call

"""Reports the progress of a rolling update, for display.

Each :class:`UpdateStep` has the same information as the output of ``docker service update``: the
overall progress, the state of each slot, ``verify: …`` once all tasks run, and the outcome. The
steps are plain values, which the caller renders.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil, inf
from typing import TYPE_CHECKING

import attrs
import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend
from pyswarm._api.sdk.workloads.convergence import proving_time_left
from pyswarm._base.exports import exported_by
from pyswarm._base.steps import Steps, compute
from pyswarm.model import Service, TaskState, UpdateState
from pyswarm.model.encoding.serializable import Serializable

if TYPE_CHECKING:
    from pyswarm._core.store import Reader


VERIFY_EVERY_S = 1.0  # the interval between steps while no commit arrives
SLOTS_SHOWN_MAX = 20  # the most slots that one step lists
PAUSE_PER_SLOT_S = 0.0005
"""A step reads all slots, so a step for each commit would make following an update quadratic. The
steps of a large service are therefore this far apart."""
PAUSE_MAX_S = 5.0  # the longest that this may delay the outcome


@exported_by("pyswarm")
@attrs.frozen
class SlotStep(Serializable):
    """One slot during an update."""

    name: str
    """The slot's name, such as ``web.3``."""
    state: TaskState
    """The state of its newest task."""
    error: str = ""
    """That task's error."""


@exported_by("pyswarm")
@attrs.frozen
class UpdateStep(Serializable):
    """The progress of an update."""

    done: int
    """The number of slots that run the new spec."""
    total: int
    """The number of slots."""
    state: UpdateState | None
    """The state of the update, or None if the service needs no update."""
    message: str
    """The progress in words."""
    failures: int = 0
    """The number of tasks that have failed so far."""
    slots: tuple[SlotStep, ...] = ()
    """The slots that are in progress, at most 20."""
    verify_s: int | None = None
    """Seconds left of the last monitor period, in which all running tasks are watched."""
    outcome: core.Outcome | None = attrs.field(default=None, repr=False)
    """Set in the last step: converged, failed or blocked."""

    @property
    def is_last(self) -> bool:
        """Whether this is the last step."""
        return self.outcome is not None

    @property
    def fraction(self) -> float:
        """The finished part, from 0.0 to 1.0."""
        return self.done / self.total if self.total else 1.0

    def __str__(self) -> str:
        return self.message


class UpdateSource:
    """The steps of one service, until it has converged or cannot."""

    def __init__(self, backend: StoreBackend, service: Service) -> None:
        self._backend = backend
        self._id = service.id
        self._watcher = backend.convergence_watcher(service, monitored=True)
        self._last: UpdateStep | None = None
        self._next_at = -inf

    async def open(self) -> None:
        """Wait until the store is up to date. Raises ``FailedPrecondition`` on a worker."""
        await self._backend.barrier()

    async def take(self) -> Sequence[UpdateStep] | None:
        """Return the next step that differs from the one before."""
        if self._last is not None and self._last.is_last:
            return None
        backend = self._backend
        while True:
            if trio.current_time() < self._next_at:
                await trio.sleep_until(self._next_at)
            backend.check_alive()
            async with backend.open_view() as view:
                step = await backend.run_steps(self.current_step(view, backend.cluster_time()))
                begun = min(step.total, len(view.tasks_of_service(self._id)))
            if begun > SLOTS_SHOWN_MAX:
                self._next_at = trio.current_time() + min(PAUSE_PER_SLOT_S * begun, PAUSE_MAX_S)
            if step != self._last:
                self._last = step
                return (step,)
            with trio.move_on_after(VERIFY_EVERY_S):
                await backend.wait_outdated(view)

    def close(self) -> None:
        """Release nothing: this source holds no resources."""

    def current_step(self, view: Reader, now: float) -> Steps[UpdateStep]:
        """Return the current step. Raises ``NotFound`` once the service was removed."""
        outcome = yield from self._watcher.check_in_steps(view)
        service = view.service(self._id)
        assert service is not None
        progress = yield from self._watcher.progress(view)
        size = len(view.tasks_of_service(self._id))
        status = service.update_status
        seconds_left = yield from compute(size, _verify_seconds_left, service, view, now)
        if outcome is not None and (remaining := proving_time_left(outcome, now, monitored=True)):
            outcome, seconds_left = None, ceil(remaining)  # new tasks that no update has monitored
        return UpdateStep(
            done=progress.done,
            total=progress.wanted,
            state=status.state if status is not None else None,
            message=_message(service, outcome, progress.done, progress.wanted, seconds_left),
            failures=len(status.failed) if status is not None else 0,
            slots=(yield from compute(size, _slots_in_progress, service, view)),
            verify_s=seconds_left,
            outcome=outcome,
        )


def _verify_seconds_left(service: Service, view: Reader, now: float) -> int | None:
    status = service.update_status
    if status is None or not status.state.is_under_way:
        return None
    rollout = core.Rollout(service, view)
    if not rollout.is_idle(now):
        return None
    return max(0, ceil(rollout.ends_at() - now))


def _message(
    service: Service, outcome: core.Outcome | None, done: int, total: int, seconds_left: int | None
) -> str:
    match outcome:
        case core.Converged():
            return f"verify: Service {service.spec.name} converged"
        case core.Failed(reason=reason) | core.Blocked(reason=reason, tasks=()):
            return reason
        case None if seconds_left is not None:
            return f"verify: Waiting {seconds_left} seconds to verify that tasks are stable..."
        case None:
            status = service.update_status
            is_rollback = status is not None and status.state is UpdateState.ROLLBACK_STARTED
            prefix = "rolling back update" if is_rollback else "overall progress"
            return f"{prefix}: {done} out of {total} tasks"
        case _:
            return f"blocked: {outcome.reason}"


def _slots_in_progress(service: Service, view: Reader) -> tuple[SlotStep, ...]:
    """Return the slots whose newest task should run and does not run yet, or has failed."""
    tasks = sorted(view.tasks_of_service(service.id), key=lambda task: task.created_at)
    newest = {core.task.slot_key(task): task for task in tasks}
    steps = []
    for key, task in sorted(newest.items()):
        is_starting = core.task.is_wanted(task) and task.state is not TaskState.RUNNING
        is_in_progress = is_starting or core.task.has_ended(task)
        if is_in_progress and task.desired_state is not TaskState.REMOVE:
            steps.append(SlotStep(f"{task.service_name}.{key[0] or key[1]}", task.state, task.err))
    return tuple(steps[:SLOTS_SHOWN_MAX])

"""The simulated executor of one node. It runs tasks in virtual time, and the tasks may crash.

Processes end with their node: after a crash no task runs, and the executor knows of no task.
Durations and failures are drawn from the seed; a task whose command is ``("exit", "3")`` ends at
once with that code (``("exit", "3", "1.5")`` after 1.5 s), and ``("sleep", "10")`` succeeds after
ten seconds. The images in :data:`BAD_IMAGES` are missing, slow to prepare, or crash.
"""

from __future__ import annotations

from pyswarm._base.env import Rng
from pyswarm._core.agent import (
    Exited,
    Operation,
    OperationDone,
    Perform,
    Started,
    TaskFailed,
    TaskGone,
    TaskRejected,
)
from pyswarm._core.agent.executor import Returned
from pyswarm._core.sim.faults import ExecutorFaults
from pyswarm.errors import SwarmError
from pyswarm.model.settings.results import RESULT_LIMIT

BAD_IMAGES = MISSING, SLOW, CRASHING = "missing", "slow", "crashing"
SICK = "cannot create the task's files: Read-only file system"
SLOW_S = 20.0  # the time to prepare the slow image
CRASHES_AFTER_S = 0.3
_Outcome = tuple[float, Started | Exited | None, SwarmError | None]  # a delay, a result, an error


class SimulatedExecutor:
    """A node's executor, for one run of the node. Its answers arrive through the simulation's
    queue."""

    def __init__(self, faults: ExecutorFaults, rng: Rng) -> None:
        self.faults = faults
        self.is_sick: bool = False  # whether it rejects every task
        self._rng = rng
        self._running: dict[str, float | None] = {}  # when each task crashes, if it does
        self._latest: dict[str, OperationDone] = {}  # the answer to each task's last operation

    @property
    def running(self) -> tuple[str, ...]:
        """The ids of the tasks that run now, in order of their start."""
        return tuple(self._running)

    def perform(self, now: float, effect: Perform) -> tuple[float, OperationDone]:
        """Begin an operation; return its duration and its answer.

        A later operation on the same task replaces an earlier operation: check :meth:`is_current`
        before you deliver the answer.
        """
        delay, result, error = self._outcome(now, effect)
        task_id = effect.task.id
        done = self._latest[task_id] = OperationDone(task_id, effect.operation, result, error)
        return delay, done

    def is_current(self, answer: OperationDone) -> bool:
        """Return False for the answer to an operation that a later operation has replaced."""
        return self._latest.get(answer.task_id) is answer

    def deliver(self, now: float, event: OperationDone) -> None:
        """Apply the result of an operation that has ended."""
        task_id = event.task_id
        match event.operation:
            case Operation.START if event.error is None:
                life = 2 * self.faults.mean_lifetime_s * self._rng.random()
                self._running[task_id] = now + life if self.faults.mean_lifetime_s else None
            case Operation.WAIT | Operation.SHUTDOWN | Operation.TERMINATE | Operation.REMOVE:
                self._running.pop(task_id, None)

    def kill(self, task_id: str) -> OperationDone | None:
        """End a running task from outside; return the answer, or None if it does not run."""
        if task_id not in self._running:
            return None
        return OperationDone(task_id, Operation.WAIT, Exited(137))

    def _outcome(self, now: float, effect: Perform) -> _Outcome:
        faults, rng, task_id = self.faults, self._rng, effect.task.id
        match effect.operation:
            case Operation.PREPARE:
                delay = faults.prepare_max_s * rng.random()
                image = _image(effect)
                if self.is_sick:
                    return delay, None, TaskRejected(SICK)
                if image == MISSING or (faults.rejects and rng.chance(faults.rejects)):
                    return delay, None, TaskRejected(f"No such image: {image}")
                return SLOW_S if image == SLOW else delay, None, None
            case Operation.START:
                delay = faults.start_max_s * rng.random()
                if faults.fails_to_start and rng.chance(faults.fails_to_start):
                    return delay, None, TaskFailed("starting container failed: simulated")
                return delay, Started(f"container-{task_id}", rng.below(30_000) + 2), None
            case Operation.WAIT:
                return self._wait(now, effect)
            case Operation.SHUTDOWN | Operation.TERMINATE:
                return faults.stop_max_s * rng.random(), Exited(137), None
            case Operation.REMOVE:
                return 0.001, None, None

    def _wait(self, now: float, effect: Perform) -> _Outcome:
        if effect.task.id not in self._running:
            return 0.001, None, TaskGone(f"No such container: {effect.task.name}")
        container = effect.task.spec.container
        command = (*container.command, *container.args) if container is not None else ()
        if command[:1] == ("exit",):
            return float(command[2]) if command[2:] else 0.001, Exited(int(command[1])), None
        if command[:1] == ("sleep",):
            has_result = RESULT_LIMIT in effect.task.service_labels
            ended = Returned(0, packed_result=effect.task.id.encode()) if has_result else Exited(0)
            return float(command[1]), ended, None
        if _image(effect) == CRASHING:
            return CRASHES_AFTER_S, Exited(1), None
        if (ends_at := self._running[effect.task.id]) is None:
            return float("inf"), Exited(0), None
        return max(ends_at - now, 0.001), Exited(1), None


def _image(effect: Perform) -> str:
    container = effect.task.spec.container
    return "" if container is None else container.image

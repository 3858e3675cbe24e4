"""Changes tasks in other ways than by placing them: their reservations, and evictions."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskState
from pyswarm.scheduler.matching.reservation import Holder, Reservation
from pyswarm.scheduler.placing.placement import Decision
from pyswarm.scheduler.tracking.state import ClusterState

SUCCESSORS_MAX = 16  # each one that a preemption considers is tried on every node


class Rewrites:
    """Records each change as a decision, and applies it to the state at once."""

    def __init__(self, state: ClusterState) -> None:
        self._state, self._agenda = state, state.agenda
        self.has_rewritten: bool = False  # whether a task may be in more than one decision
        self.highest_evicted: float = -inf  # the highest priority among the victims of this call
        self.evicted: list[Task] = []  # the first of those victims
        self.preempted: list[Task] = []
        """The preempted tasks of this call that no successor waits for, as they were before."""

    def rewrite(self, task: Task, decisions: list[Decision], **changes: object) -> None:
        """Change fields of a task that keeps waiting, and record that as a decision."""
        state = self._state
        group = state.waiting.group_by_task.get(task.id)
        old = (
            state.waiting.preassigned.get(task.id, task) if group is None else group.tasks[task.id]
        )
        new = replace(old, **changes)
        state.waiting.replace(new)
        state.reservations.note(new)
        self.has_rewritten = True
        decisions.append(Decision(old, new))

    def stop(
        self,
        tasks: Iterable[Holder],
        reason: str,
        decisions: list[Decision],
        winner: str | None = None,
    ) -> None:
        """Evict running tasks, and take away kept room. ``winner`` is the preempting service."""
        state = self._state
        for chosen in tasks if state.may_evict else ():
            task = state.tasks.get(chosen.id, chosen)  # a cached victim may have an earlier state
            keeper = state.reservations.keeper_of(task)
            if keeper is not None and keeper.state > TaskState.RUNNING:
                self._evict_task(keeper, keeper.err or reason, decisions)
            elif keeper is not None:
                self.rewrite(keeper, decisions, kept_room=None)
            if isinstance(task, Reservation):
                self._agenda.restart_pass()
            elif task.desired_state <= TaskState.COMPLETE and state.settings.can_evict(task):
                self._evict_task(task, reason, decisions, winner)
                if winner is not None and keeper is None:
                    self.preempted.append(task)
            self._agenda.repeat_pass()

    def _evict_task(
        self, task: Task, reason: str, decisions: list[Decision], winner: str | None = None
    ) -> None:
        state = self._state
        new = replace(task, desired_state=TaskState.SHUTDOWN, err=reason)
        if winner is not None:
            new = state.backoff.count(
                new, winner, state.now, remembers=state.settings.infers_policies
            )
        self.highest_evicted = max(
            self.highest_evicted, state.settings.policy(task.service_id).priority
        )
        if len(self.evicted) < SUCCESSORS_MAX:
            self.evicted.append(task)
        state.upsert_task(new)
        decisions.append(Decision(task, new))

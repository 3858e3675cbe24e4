"""The back-off of a slot that is preempted again and again, which keeps any loop from running hot.

Only a victim that gained nothing from its start counts. One that has run for a while is in no hot
loop, and a delay would only keep it from room that is free. From the fourth preemption in a row,
the slot's next task waits for 1 s, and that delay doubles up to a minute.

A victim records its preemption. In a swarm, its successor inherits that record, so every leader
computes the same delay. Other orchestrators create successors without it, so for them the scheduler
remembers the recent preemptions of each slot.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskState

UNDELAYED = 3  # a few preemptions in a row are normal while several priorities arrive
DELAYS_S = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0)
QUIET_S = 60.0  # this long after its delay, a slot's next preemption counts as the first
USEFUL_RUN_S = 2.0  # so does the preemption of a task that has run for this long


class Preempted(NamedTuple):
    """The latest preemption of a slot."""

    by: str
    at: float
    in_a_row: int

    @property
    def delay(self) -> float:
        excess = min(self.in_a_row - UNDELAYED, len(DELAYS_S))
        return DELAYS_S[excess - 1] if excess > 0 else 0.0

    @property
    def counts_until(self) -> float:
        return self.at + self.delay + QUIET_S

    def recorded_in(self, task: Task) -> Task:
        return replace(task, preempted_by=self.by, preempted_at=self.at, preemptions=self.in_a_row)


def preemption_of(task: Task) -> Preempted:
    """Return what a task records."""
    return Preempted(task.preempted_by, task.preempted_at, task.preemptions)


def _seconds_run(task: Task, now: float) -> float:
    """Return how long a task has been running. Other orchestrators may not set ``running_at``."""
    return now - (task.running_at or task.status_at) if task.state is TaskState.RUNNING else 0.0


class Backoff:
    """The latest preemption of each slot."""

    def __init__(self) -> None:
        self.recent: dict[tuple[str, int], Preempted] = {}  # by service id and slot, oldest first

    def latest(self, task: Task) -> Preempted:
        return self.recent.get((task.service_id, task.slot)) or preemption_of(task)

    def resumes_at(self, task: Task) -> float:
        """Return the time before which a waiting task gets no turn."""
        latest = self.latest(task)
        return latest.at + latest.delay if latest.delay else -inf

    def count(self, victim: Task, by: str, now: float, *, remembers: bool) -> Task:
        """Return a victim with the record of its preemption."""
        latest = self.latest(victim)
        is_repeated = now < latest.counts_until and _seconds_run(victim, now) < USEFUL_RUN_S
        earlier = latest.in_a_row if is_repeated else 0
        # Time stands still in a plan, so a delay would never end there.
        record = Preempted(by, now, max(1, earlier + (now != latest.at)))
        if remembers:
            self.recent.pop(slot := (victim.service_id, victim.slot), None)
            self.recent[slot] = record
        return record.recorded_in(victim)

    def forget(self, victim: Task) -> None:
        """Forget the preemptions of a slot whose latest one was taken back."""
        self.recent.pop((victim.service_id, victim.slot), None)

    def expire(self, now: float) -> None:
        while self.recent and self.recent[slot := next(iter(self.recent))].counts_until <= now:
            del self.recent[slot]

"""Checks that the replacements of a slot's task neither multiply nor repeat without a pause."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

from pyswarm._core.invariants.state import Violation
from pyswarm._core.store import Change, Commit, Reader
from pyswarm.model import Task, TaskState
from pyswarm.model.defaults import restart_delay

LIVE_TASKS_MAX = 2  # the task that holds the slot, and its replacement

CREATIONS_MAX = 3
"""The number of tasks that a slot may get within one restart delay. An update and a drain may each
create one without a delay, and a failed task gets its successor before the delay begins. The only
exception is described in :func:`_have_both_failed`."""


class SlotChecker:
    """A slot has at most two live tasks, and creates tasks no faster than its restart delay allows.

    The checker remembers the creations itself, because a short task history does not.
    """

    def __init__(self) -> None:
        self._version = 0
        self._created: dict[tuple[str, int | str], list[tuple[float, str]]] = {}

    def check(self, view: Reader, commit: Commit) -> Iterator[Violation]:
        """Check the slots in which ``commit`` created a task. ``view`` is the store after it."""
        if commit.version <= self._version or any(map(_may_replace_tasks, commit.changes)):
            self._created.clear()
        self._version = commit.version
        for change in commit.changes:
            if change.kind == "task" and change.old is None and change.new.service_id:
                yield from _check_live_tasks(view, change.new)
                yield from self._check_rate(change.new, commit.stamp, change.because.code)

    def _check_rate(self, task: Task, now: float, cause: str) -> Iterator[Violation]:
        slot, delay = (task.service_id, task.slot or task.node_id), restart_delay(task.spec.restart)
        recent = [(at, why) for at, why in self._created.get(slot, ()) if at > now - delay]
        self._created[slot] = [*recent, (now, cause)]
        causes = [why for _, why in self._created[slot]]
        is_too_fast = len(causes) > CREATIONS_MAX and not _have_both_failed(causes)
        if is_too_fast and task.job_iteration is None:
            text = f"{task.name} is one of {len(causes)} tasks of its slot within {delay:g} s"
            yield Violation("restart delay", f"{text} ({', '.join(causes)})")


def _have_both_failed(causes: list[str]) -> bool:
    """Return whether a drain and an update have each created one task, and no restart has followed
    another. Both tasks can fail at once, and each then gets a successor that waits."""
    is_once_each = sorted(why for why in causes if why != "restart") == ["drained", "update-slot"]
    return is_once_each and ("restart", "restart") not in pairwise(causes)


def _may_replace_tasks(change: Change) -> bool:
    """Return whether a user or a fault has given slots a new reason to replace their tasks."""
    if change.kind == "service" and change.old is not None and change.new is not None:
        # An update with an equal spec starts a paused update again, under a new version.
        old, new = change.old, change.new
        is_resumed = change.because.code == "resume-service"  # it retries the failed slots at once
        return bool(is_resumed or old.spec_version != new.spec_version or old.spec != new.spec)
    # A gang's update creates its waiting tasks again after each restart of any member.
    return change.kind in ("node", "service", "swarm") or change.because.code == "gang-restored"


def _check_live_tasks(view: Reader, task: Task) -> Iterator[Violation]:
    tasks = view.tasks_of_slot(task.service_id, task.slot, task.node_id)
    live = sum(other.desired_state <= TaskState.RUNNING for other in tasks)
    if live > LIVE_TASKS_MAX and task.job_iteration is None:
        yield Violation("two live tasks", f"{task.name} is one of {live} live tasks of its slot")

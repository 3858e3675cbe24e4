"""Finds the indexes of a job that have ended, for a reader that already knows some of them.

Only the reader has its position, so any manager can continue. While the store's history reaches
back to that position, only the slots that have changed since are read.
"""

from collections.abc import Sequence
from math import inf

from pyswarm._base.steps import Steps, batches, compute
from pyswarm._core.orchestrator.conditions import is_cancelled, slots_of_run
from pyswarm._core.orchestrator.job_state import JobState, read_run_status
from pyswarm._core.orchestrator.runs import SlotState, slot_state
from pyswarm._core.orchestrator.task import tasks_of_slot
from pyswarm._core.store import Store
from pyswarm.model import ReplicatedJob, Service, Task, TaskState
from pyswarm.model.settings.results import Ended, Position


def ended_indexes(
    store: Store, job: Service, known: bytes, after: Position | None
) -> Steps[tuple[list[Ended], int]]:
    """Return the ended indexes that are not set in the bitmap ``known``, in the order of their
    ends, and the number of all indexes. Those that had ended at ``after`` must be known."""
    assert isinstance(job.spec.mode, ReplicatedJob) and job.job_status is not None
    total, run = slots_of_run(job, job.spec.mode), job.job_status.iteration
    is_over = False
    if is_cancelled(job):
        status = yield from compute(total, read_run_status, store, job)
        is_over = status.state is not JobState.STOPPING
    changed = None if is_over else (yield from _changed_slots(store, job, after))
    ends: list[tuple[float, Ended]] = []
    for slots in batches(range(total) if changed is None else changed):
        for slot in slots:
            if slot < total and not (slot // 8 < len(known) and known[slot // 8] >> slot % 8 & 1):
                tasks = [t for t in tasks_of_slot(store, job, slot, "") if t.job_iteration == run]
                if (end := _end_of(slot, tasks, is_over)) is not None:
                    ends.append(end)
        yield len(slots)
    return [ended for _, ended in sorted(ends)], total


def _changed_slots(store: Store, job: Service, after: Position | None) -> Steps[list[int] | None]:
    """Return the slots whose tasks have changed, or None if any may have."""
    if after is None or store.stamp_of(after[0]) != after[1]:
        return None
    slots: dict[int, None] = {}
    for commit in store.commits_after(after[0]):
        for kind, old, new, _ in commit.changes:
            if kind == "task" and (new or old).service_id == job.id:
                slots[(new or old).slot] = None
        yield len(commit.changes)
    return [*slots]


def _end_of(slot: int, tasks: Sequence[Task], is_over: bool) -> tuple[float, Ended] | None:
    tasks = [task for task in tasks if task.desired_state is not TaskState.REMOVE]
    if completed := [task for task in tasks if task.state is TaskState.COMPLETE]:
        task = max(completed, key=lambda task: bool(task.packed_result))
        error = "" if task.packed_result else "it has completed without one"
        return task.applied_at, (slot, task.packed_result, error)
    if slot_state(tasks) is SlotState.OVER and (tasks[-1].err or not is_over):
        task = tasks[-1]
        return task.updated_at, (slot, task.packed_result, task.err or "its task was stopped")
    return (inf, (slot, b"", "the job was cancelled")) if is_over else None

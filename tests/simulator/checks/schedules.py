"""Checks jobs that are due every minute: no minute has two runs, no run is forgotten, and runs
overlap only if the job allows it. The checks do not call the code under test."""

from __future__ import annotations

from collections.abc import Iterator

import attrs

from pyswarm._core.invariants.state import Violation
from pyswarm._core.store import Commit, Reader, Store
from pyswarm.model import Service, TaskState

LABEL = "pyswarm.schedule"
OVERDUE_S = 5.0  # the time within which a due run must start or be counted as missed


# The reasons with which the leader processes a due minute: it starts a run, or counts it as missed.
_PROCESSED_CODES = ("schedule-due", "schedule-busy", "schedule-late")


@attrs.define
class _Job:
    schedule: str
    began: float  # the time from which runs are counted
    until: float  # the time up to which the schedule was processed
    runs: int = 0
    last: int = 0  # the last minute with a run
    missed: int = 0  # how many runs had been missed when the counting began


class ScheduledRuns:
    """Counts the runs of each job, from the commits of a history."""

    def __init__(self) -> None:
        self._jobs: dict[str, _Job] = {}

    def count(self, commit: Commit) -> Iterator[Violation]:
        """Check the jobs that ``commit`` changes. Call this for every commit."""
        for service, code in _jobs_of(commit):
            yield from self._check_change(service, code)

    def _check_change(self, service: Service, code: str) -> Iterator[Violation]:
        status = service.job_status
        assert status is not None
        until = status.scheduled_until
        schedule = service.spec.labels[LABEL]
        job = self._jobs.setdefault(service.id, _Job(schedule, until, until))
        if code not in _PROCESSED_CODES and until != job.until:
            # Start counting afresh. Either the schedule was changed, or a request changed the
            # service in the same commit as a run. The change then has the request's reason, so it
            # does not show whether the run was started or missed.
            missed = status.missed if schedule == job.schedule else 0
            job = _Job(schedule, until, until, last=job.last, missed=missed)
            self._jobs[service.id] = job
        job.until = until
        minute = int(status.scheduled_until // 60)
        if code == "schedule-due":
            if minute <= job.last:
                yield Violation("schedules", f"{service.spec.name} ran twice for minute {minute}")
            job.runs, job.last = job.runs + 1, minute
        due = minute - int(job.began // 60)
        missed = status.missed - job.missed
        if job.runs + missed != due:
            description = f"{job.runs} runs and {missed} missed of {due}"
            yield Violation("schedules", f"{service.spec.name}: {description}")

    def overdue(self, store: Store, wall: float) -> list[str]:
        """Return the jobs whose last minute neither had a run nor was counted as missed."""
        violations = []
        for service in store.services():
            status = service.job_status
            if LABEL not in service.spec.labels or status is None:
                continue
            if int((wall - OVERDUE_S) // 60) > int(status.scheduled_until // 60):
                violations.append(f"{service.spec.name} is overdue")
        return violations


def check_overlaps(view: Reader, commit: Commit) -> Iterator[Violation]:
    """Check that runs of the jobs that ``commit`` changes overlap only where that is allowed.
    ``view`` is the store after the commit."""
    for service, _ in _jobs_of(commit):
        if service.spec.labels.get(f"{LABEL}.overlap") == "allow":
            continue
        runs = dict.fromkeys(
            task.job_iteration
            for task in view.tasks_of_service(service.id)
            if task.desired_state <= TaskState.COMPLETE and task.state <= TaskState.RUNNING
        )
        if len(runs) > 1:
            yield Violation("schedules", f"{service.spec.name}: {len(runs)} runs at once")


def _jobs_of(commit: Commit) -> Iterator[tuple[Service, str]]:
    """Yield the scheduled jobs that changed, each with the reason code of its change."""
    for change in commit.changes:
        if change.kind == "service" and change.new is not None and LABEL in change.new.spec.labels:
            yield change.new, change.because.code

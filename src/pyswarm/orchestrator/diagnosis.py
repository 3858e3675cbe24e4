"""Diagnoses what is wrong with a service from its tasks, for the dashboard and the CLI.

A service whose tasks start, fail and start again has all of them running for a part of the time.
Its failures therefore count for a while after the last one.
"""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from pyswarm.model import Task, TaskState
from pyswarm.orchestrator.event_messages import describe_error, hindrance

FAILED = (TaskState.FAILED, TaskState.REJECTED)

QUIET_MIN_S = 30.0
QUIET_MAX_S = 600.0
"""A failure counts for twice the lifetime of the failed task, within these limits in seconds. So a
service in a crash loop never looks healthy in between."""


@attrs.frozen
class Diagnosis:
    """The latest problem of a service. ``str`` gives a plain description."""

    error: str
    """The error in Docker's wording."""
    is_repeated: bool
    until: float
    """Cluster time until which failures count though no task is missing; 0.0 if none does."""
    plain: str = ""
    """The error in plain words, if they say more than ``error``."""

    def __str__(self) -> str:
        prefix = "keeps failing: " if self.is_repeated else ""
        return prefix + (self.plain or describe_error(self.error))


def is_trouble(task: Task) -> bool:
    """Return whether a task failed, or waits for a reason that users should know."""
    waits = task.state <= TaskState.PENDING and task.desired_state <= TaskState.RUNNING
    return task.state in FAILED or (waits and bool(task.err))


def latest(tasks: Iterable[Task]) -> Task | None:
    """Return the task whose state changed last."""
    return max(tasks, key=lambda task: task.status_at, default=None)


def place_of(task: Task) -> tuple[str, int | str]:
    """Return what a task shares with those before it: its service, and its slot or node."""
    return task.service_id, task.slot or task.node_id


def last_failures(tasks: Iterable[Task]) -> dict[tuple[str, int | str], str]:
    """Return why the latest failed task of each slot or node failed, by :func:`place_of`."""
    failed = sorted((one for one in tasks if one.state in FAILED), key=lambda one: one.status_at)
    return {place_of(one): hindrance(one) for one in failed}


def failed_before(retry: str, why: str) -> str:
    """Report that the attempts before a task failed, with its ``retry_note``; "" if none has."""
    return f"{retry or 'failed before'}: {why}" if why else retry


def trouble_of(tasks: Iterable[Task], spec_version: int) -> Diagnosis | None:
    """Return the latest problem of a service with these tasks; None if none has one.

    Failures under another spec than ``spec_version`` count only while tasks are missing.
    """
    troubled = [one for one in tasks if is_trouble(one)]
    last = latest(troubled)
    if last is None:
        return None
    failed = [one for one in troubled if one.state in FAILED and one.spec_version == spec_version]
    places = {one.slot or one.node_id for one in failed}
    is_repeated = last in failed and len(failed) > len(places)
    until = max((one.status_at + _quiet_s(one) for one in failed), default=0.0)
    return Diagnosis(last.err or last.message, is_repeated, until, hindrance(last))


def _quiet_s(failed: Task) -> float:
    return min(max(2 * (failed.status_at - failed.created_at), QUIET_MIN_S), QUIET_MAX_S)

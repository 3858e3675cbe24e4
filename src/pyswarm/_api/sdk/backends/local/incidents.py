"""Logs when each problem of ``health()`` begins and ends.

Every node examines its own view at intervals, so the log of any manager has the whole incident,
also across elections and without a quorum. A check reads only the suspects
(:mod:`pyswarm._core.node.queries.suspects`), and so costs the same in a quiet swarm of any size.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

import attrs
import trio

from pyswarm._api.sdk.admin.health import Problem
from pyswarm._api.sdk.admin.health_checks import ServiceReport, assess_in_steps, examine_suspects
from pyswarm._base.steps import Steps, compute
from pyswarm._core.node.coordination import work_records
from pyswarm._core.orchestrator.conditions import is_job
from pyswarm.errors import exception_text
from pyswarm.model.settings.label_settings import SCHEDULE
from pyswarm.model.strings import abridged

if TYPE_CHECKING:
    from pyswarm._api.sdk.backends.local.member import Member

CHECK_EVERY_S = 2.0
TASKS_PER_SECOND = 2000  # checks that examine more tasks are spaced out accordingly

STEADY_S = 4.0
"""How long a problem must be present to begin, and absent to end. An election or a restart causes
shorter ones, which are no incidents."""

LINES_MAX = 3  # if more problems of one kind change in one check, they share a line
NAMES_MAX = 10  # the subjects that such a line names

Key = tuple[str, str]  # a code and a subject
LogEvent = tuple[str, str, dict[str, object]]  # a name, a level and fields


def key_of(problem: Problem) -> Key:
    """Return what identifies a problem, whose message can change while it lasts."""
    # Only a leader uses "manager-unreachable" for a lost manager.
    return "node-down" if problem.code == "manager-unreachable" else problem.code, problem.subject


@attrs.define
class _Incident:
    subject: str
    problem: Problem
    began_at: float
    seen_at: float
    logged_severity: str = ""


class Incidents:
    """Turns a series of assessments into log events."""

    def __init__(self) -> None:
        self._open: dict[Key, _Incident] = {}

    def update(
        self, now: float, problems: Iterable[Problem], starting: Iterable[Problem] = ()
    ) -> list[LogEvent]:
        """Return the events for the current ``problems``. Those of services that are merely
        ``starting`` begin no incident, but keep one from ending."""
        began, ended = [], []
        for key, problem in {key_of(problem): problem for problem in problems}.items():
            incident = self._open.setdefault(key, _Incident(key[1], problem, now, now))
            incident.seen_at = now
            has_changed = incident.logged_severity not in ("error", problem.severity)
            if has_changed and now - incident.began_at >= STEADY_S:
                incident.problem, incident.logged_severity = problem, problem.severity
                began.append(incident)
        for key in map(key_of, starting):
            if key in self._open:
                self._open[key].seen_at = now
        for key, incident in list(self._open.items()):
            if now - incident.seen_at > STEADY_S:
                del self._open[key]
                if incident.logged_severity:
                    ended.append(incident)
        return [*map(_began_event, _lines(began)), *map(_ended_event, _lines(ended))]


def _lines(incidents: Iterable[_Incident]) -> Iterator[list[_Incident]]:
    by_code: dict[str, list[_Incident]] = {}
    for incident in incidents:
        by_code.setdefault(incident.problem.code, []).append(incident)
    for alike in by_code.values():
        yield from [alike] if len(alike) > LINES_MAX else ([incident] for incident in alike)


def _fields(line: Sequence[_Incident]) -> dict[str, object]:
    subject = abridged([incident.subject for incident in line], NAMES_MAX)
    fields: dict[str, object] = {"code": line[0].problem.code, "subject": subject}
    return {**fields, "count": len(line)} if len(line) > 1 else fields


def _began_event(line: Sequence[_Incident]) -> LogEvent:
    problem = line[0].problem
    details = {"severity": problem.severity, "reason": problem.message}
    return "problem.began", "warning", {**_fields(line), **details}


def _ended_event(line: Sequence[_Incident]) -> LogEvent:
    seconds = max(incident.seen_at - incident.began_at for incident in line)
    return "problem.ended", "info", {**_fields(line), "duration_s": round(seconds)}


@trio.lowlevel.enable_ki_protection
async def log_incidents(member: Member) -> None:
    """Log the incidents that a node sees, until it halts."""
    node, incidents, last_error = member.node, Incidents(), ""
    await trio.sleep(CHECK_EVERY_S)
    while node.halted is None:
        tasks = 0
        try:
            if member.suspects is not None:  # this happens once, so it need not delay later checks
                await member.pacer.run(member.suspects.clear_first_objects())
            events, tasks = await member.pacer.run_counted(_check(member, incidents))
        except Exception as error:  # a bug in a check must not stop the node
            if (text := exception_text(error)) != last_error:
                last_error = text
                node.observe("health.failed", "error", {"error": text, "exc": error})
        else:
            for event in events:
                node.observe(*event)
        await trio.sleep(max(CHECK_EVERY_S, tasks / TASKS_PER_SECOND))


def _check(member: Member, incidents: Incidents) -> Steps[list[LogEvent]]:
    """Examine the node's suspects, and return the events to log."""
    status, contents, services = yield from examine_suspects(member)
    problems = list((yield from assess_in_steps(status, contents)).problems)
    if member.is_manager and work_records.is_full(member.store):
        work_records.RECORDS.reached(member.node.observe)
    starting: list[Problem] = []
    queued: Sequence[Problem] = ()
    for report, found in services:
        if report.state == "incomplete":
            starting += found
        elif _is_queued(report):
            queued = queued or found
        else:
            problems += found
        yield None
    for first in queued:
        message = f"the job queue has jobs that wait for a node, such as {first.message}"
        problems.append(attrs.evolve(first, message=message, subject="the job queue"))
    size, now = len(problems) + len(starting), trio.current_time()
    return (yield from compute(size, incidents.update, now, problems, starting))


def _is_queued(report: ServiceReport) -> bool:
    """Return whether a job without a schedule waits for a node. Such jobs share one incident,
    because a busy queue would otherwise log two lines for every job."""
    service = report.service
    is_waiting = bool(report.summary.pending_task)
    return is_waiting and is_job(service) and SCHEDULE not in service.spec.labels

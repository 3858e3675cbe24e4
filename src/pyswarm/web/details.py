"""Answers the dashboard's queries about one task or service, and about hypothetical changes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from pyswarm.errors import InvalidArgument
from pyswarm.model import Task, TaskState
from pyswarm.node.whatif import Drain, Hypothesis, Lose, Scale
from pyswarm.orchestrator.diagnosis import FAILED, is_trouble, latest, place_of
from pyswarm.orchestrator.event_messages import describe_change, describe_task, hindrance, label
from pyswarm.scheduler.explain import Candidate, Explanation, together
from pyswarm.sdk.events import Event
from pyswarm.web.feed import ClusterView
from pyswarm.web.overview import is_current

EVENTS_MAX = 100
TASKS_MAX = 50  # tasks of a service that are listed; those with a problem come first


async def about_task(cluster: ClusterView, id: str, past: Iterable[Event]) -> dict[str, Any]:
    """Describe a task: why it is on its node, the earlier ones in its slot, and its events."""
    nodes = await _names(cluster)
    task: Task = (await cluster.tasks.get(id)).value
    others = [one.value for one in await cluster.tasks.list(service=task.service_id)]
    earlier = [one for one in others if place_of(one) == place_of(task) and one.id != task.id]
    earlier.sort(key=lambda one: one.created_at, reverse=True)
    wrong = task if task.err or task.state >= TaskState.RUNNING else _failed_last(earlier)
    return {
        "id": task.id,
        "name": label(task, nodes),
        **_error(wrong),
        "now": _now(task, nodes),
        "why": explanation_dict(await cluster.explain(task.id)),
        "earlier": [_now(one, nodes) for one in earlier],
        "events": _events(past, task.id, nodes),
    }


async def about_service(cluster: ClusterView, id: str, past: Iterable[Event]) -> dict[str, Any]:
    """Describe a service: what its waiting tasks lack, all its tasks, and its events."""
    nodes = await _names(cluster)
    handle = await cluster.services.get(id)
    found: Sequence[Explanation] = await cluster.explain(id)
    waiting = {one.reason: one for one in found if one.reason}  # each reason once
    tasks: list[Task] = [one.value for one in await cluster.tasks.list(service=id)]
    failed = _failed_last(tasks)
    newest = {place_of(one): one for one in sorted(tasks, key=lambda one: one.created_at)}
    current = [one for one in tasks if is_current(one) or newest[place_of(one)] is one]
    current.sort(key=lambda one: (not is_trouble(one), one.slot, nodes.get(one.node_id, "")))
    return {
        "id": handle.id,
        "name": handle.name,
        **_error(latest(one for one in tasks if is_trouble(one))),
        "failed": None if failed is None else {"id": failed.id, "name": label(failed, nodes)},
        "waiting": [explanation_dict(one) for one in waiting.values()],
        "tasks": [
            {"id": one.id, "name": label(one, nodes), **_now(one, nodes)}
            for one in current[:TASKS_MAX]
        ],
        "more": max(len(current) - TASKS_MAX, 0),
        "events": _events(past, handle.id, nodes),
    }


async def _names(cluster: ClusterView) -> dict[str, str]:
    """Return the host names of the nodes by id."""
    return {one.id: one.value.hostname or one.id for one in await cluster.nodes.list()}


def _failed_last(tasks: Iterable[Task]) -> Task | None:
    return latest(one for one in tasks if one.state in FAILED)


def _error(task: Task | None) -> dict[str, str]:
    """Return a task's error, both as a plain description and in Docker's wording."""
    if task is None:
        return {"error": "", "original": ""}
    plain = hindrance(task)
    return {"error": plain, "original": "" if plain == task.err else task.err}


def _now(task: Task, nodes: Mapping[str, str]) -> dict[str, Any]:
    """Return what a task does, since when, and what hinders it."""
    if task.failed_before and task.desired_state is TaskState.READY:
        node = nodes.get(task.node_id, "another node")
        return {"text": f"next try on {node}", "at": task.start_after, "error": ""}
    return {"text": describe_task(task, nodes), "at": task.status_at, "error": hindrance(task)}


def _events(past: Iterable[Event], id: str, nodes: Mapping[str, str]) -> list[dict[str, Any]]:
    """Return the events of an object, and of the tasks of a service, newest first."""
    found = [
        {"at": one.time, "text": text}
        for one in past
        if id in (one.id, getattr(one.new or one.old, "service_id", ""))
        and (text := describe_change(one.old, one.new, one.because, nodes))
    ]
    return found[: -EVENTS_MAX - 1 : -1]


def explanation_dict(found: Explanation) -> dict[str, Any]:
    """Return an explanation as plain data."""
    return {
        "node": found.node,
        "reason": found.reason,
        "lacks": [line for rejected in found.rejections.values() for line in together(rejected)],
        "ranking": [
            {"node": one.node, "place": one.place, "chosen": one.chosen, "text": _standing(one)}
            for one in found.ranking
        ],
    }


def _standing(one: Candidate) -> str:
    """Describe the criteria by which a node is ranked, the most important first."""
    parts = [f"{_tasks(number)} where the label is {value!r}" for value, number in one.branches]
    if one.failures:
        parts.append(f"{one.failures} recent failures")
    parts.append(f"{_tasks(one.service_tasks, 'other ')} of this service")
    return ", ".join([*parts, f"{one.tasks or 'none'} in all"])


def _tasks(number: int, other: str = "") -> str:
    return f"{number or 'no'} {other}task{'s' if number > 1 else ''}"


async def what_if(cluster: ClusterView, query: Mapping[str, Sequence[str]]) -> dict[str, Any]:
    """Return the tasks that would move if nodes were drained or lost, or services scaled.

    ``query`` has ids of nodes under ``drain`` and ``lose``, and ``NAME=REPLICAS`` under ``scale``.
    Raises ``InvalidArgument``.
    """
    changes: list[Hypothesis] = [Drain(id) for id in query.get("drain", ())]
    changes += [Lose(id) for id in query.get("lose", ())]
    for text in query.get("scale", ()):
        name, _, replicas = text.rpartition("=")
        if not (name and replicas.isascii() and replicas.isdigit()):
            raise InvalidArgument(f"cannot scale {text!r}", hint="scale=web=9")
        changes.append(Scale(name, int(replicas)))
    if not changes:
        raise InvalidArgument("nothing would change", hint="drain=NODE, lose=NODE or scale=web=9")
    found = await cluster.plan(changes)
    return {
        "warning": found.warning,
        "stops": [task.id for task in found.stopped],
        "starts": [
            {"service": row.service, "slot": row.slot, "node": row.node}
            for row in found.placement.assignments
        ],
        "waits": [
            {"service": service, "count": count, "reason": reason}
            for service, count, reason in found.placement.pending_counts()
        ],
    }

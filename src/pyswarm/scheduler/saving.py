"""The saved form of a scheduler: its inputs and decisions, without its caches.

Loading reports the same objects to an empty scheduler, as a new leader does. Nodes keep their
order, because that breaks ties. :mod:`~pyswarm.scheduler.queueing.progress` saves the rest.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import attrs

from pyswarm.model.encoding import saved
from pyswarm.model.labels import FrozenDict
from pyswarm.model.objects import Node, Task
from pyswarm.model.settings.policies import Policy
from pyswarm.scheduler.base.steps import TASK_WORK, Steps
from pyswarm.scheduler.matching.shape import TUNNELS, PluginNeed
from pyswarm.scheduler.tracking.state import ClusterState


def fields_of(state: ClusterState) -> dict[str, object]:
    """Return the state as JSON data."""
    return {
        "networks": {
            id: list(map(attrs.astuple, needs)) for id, needs in state.shapes.drivers.items()
        },
        "nodes": [saved.to_text(info.node) for info in state.nodes if info is not None],
        "removed_nodes": [index for index, info in enumerate(state.nodes) if info is None],
        "labels": {id: dict(labels) for id, labels in state.settings.labels.items()},
        "global_jobs": list(state.settings.global_jobs),
        "updating": list(state.settings.updating),
        "policies": {id: attrs.asdict(policy) for id, policy in state.settings.policies.items()},
        "slot_nodes": state.settings.slot_nodes,
        "failures": state.failures.by_task,
        "tasks": list(map(saved.to_text, all_tasks(state))),
    }


def all_tasks(state: ClusterState) -> list[Task]:
    """Return the tasks that are placed, that wait, or that keep room."""
    waiting = [task for group in state.waiting.groups.values() for task in group.tasks.values()]
    known = [*state.tasks.values(), *waiting, *state.waiting.preassigned.values()]
    tasks = {task.id: task for task in known}
    ended = [task for id, task in state.reservations.owners.items() if id not in tasks]
    return [*tasks.values(), *ended, *state.agenda.to_shut_down.values()]


def copy_state(source: ClusterState, state: ClusterState, tasks: Iterable[Task]) -> Steps[None]:
    """Fill an empty state with ``tasks``, and with the nodes and services of another state."""
    settings = source.settings
    state.shapes.drivers |= source.shapes.drivers
    state.settings.format, state.settings.updating = settings.format, dict(settings.updating)
    state.settings.infers_policies = False  # the source has done that
    for info in filter(None, source.nodes):
        state.upsert_node(info.node)
        yield TASK_WORK
    for id, labels in settings.labels.items():
        state.settings.add(id, labels, is_global_job=id in settings.global_jobs)
    for id, policy in settings.policies.items():
        state.set_policy(id, policy, settings.slot_nodes.get(id, ()))
    for task_id, events in source.failures.by_task.items():
        state.failures.add(task_id, events)
    for task in tasks:
        state.upsert_task(task)
        yield TASK_WORK


def restore(state: ClusterState, fields: dict[str, Any]) -> dict[str, Task]:
    """Fill an empty state from the result of :func:`fields_of`, and return its tasks by id."""
    for id, needs in fields["networks"].items():
        state.shapes.drivers[id] = tuple(_network_need(*item) for item in enumerate(needs))
    texts, removed = fields["nodes"][::-1], dict.fromkeys(fields.get("removed_nodes", ()))
    for index in range(len(texts) + len(removed)):
        if index in removed:
            state.skip_node_index()
        else:
            state.upsert_node(saved.from_text(Node, texts.pop()))
    state.settings.updating = dict.fromkeys(fields.get("updating", ()))
    global_jobs = dict.fromkeys(fields["global_jobs"])
    for id, labels in fields["labels"].items():
        # The labels are frozen, because the answers of filters are cached by them.
        state.settings.add(id, FrozenDict(labels), is_global_job=id in global_jobs)
    for id, settings in fields["policies"].items():
        policy = Policy(**{name: _tuples(value) for name, value in settings.items()})
        state.set_policy(id, policy, tuple(fields["slot_nodes"].get(id, ())))
    for task_id, events in fields["failures"].items():
        state.failures.add(task_id, _tuples(events))
    tasks = [saved.from_text(Task, text) for text in fields["tasks"]]
    for task in tasks:
        state.upsert_task(task)
    return {task.id: task for task in tasks}


def _network_need(position: int, fields: list[Any]) -> PluginNeed:
    """Restore the need for a network's driver, which comes first, or ``TUNNELS``. Dumps before
    pyswarm 1.0 have ``TUNNELS`` like a driver named "encrypted", so only its position tells them
    apart."""
    is_tunnels = position > 0 or tuple(fields) == attrs.astuple(TUNNELS)
    return TUNNELS if is_tunnels else PluginNeed(*fields)


def _tuples(value: Any) -> Any:
    return tuple(map(_tuples, value)) if isinstance(value, list) else value

"""Checks services that are waiting for resources.

Each such service must report why it waits, and its update must not stall while it could continue.
"""

from __future__ import annotations

from collections.abc import Iterator

from pyswarm._base.steps import finish
from pyswarm._core.invariants.state import Violation, wanted_tasks
from pyswarm._core.invariants.tasks import is_paused, update_settings
from pyswarm._core.node.queries.convergence import ConvergenceWatcher
from pyswarm._core.store import Reader
from pyswarm.model import Service, TaskOrigin, TaskState, UpdateOrder
from pyswarm.model.settings.budgets import max_unavailable
from simulator.checks.settled import is_unplaceable


def check_waits(view: Reader) -> Iterator[Violation]:
    """Check a store in which nothing changes any more.

    A client that waits for a service to converge must get a result or an error, and an update may
    only stall on slots in which it has stopped a task.
    """
    for service in view.services():
        if service.job_status is not None:
            continue  # a schedule may have started another run
        watcher = ConvergenceWatcher(service)
        if watcher.check(view) is None:
            progress = finish(watcher.progress(view))
            yield Violation("silent wait", f"{service.spec.name} is at {progress}")
        if _is_stalled(view, service):
            yield Violation("stuck update", f"{service.spec.name} waits for an empty slot")


def _is_stalled(view: Reader, service: Service) -> bool:
    """Return whether a stop-first update leaves old tasks running although it could stop
    another."""
    if (config := update_settings(service)) is None:
        return False
    live = wanted_tasks(view, service)
    old = [
        task
        for task in live
        if task.state is TaskState.RUNNING
        and task.spec.container != service.spec.task.container
        and (task.slot or not is_paused(view, task.node_id))
    ]
    limit = max_unavailable(service.spec, len(live))
    if limit is not None and sum(map(is_unplaceable, live)) >= limit:
        return False
    waiting = [task for task in live if task.origin is TaskOrigin.UPDATED and is_unplaceable(task)]
    replaced = [task.replaces for task in waiting if task.replaces]
    has_more = any(task.id not in replaced for task in old)  # a gang's members wait for room
    is_stop_first = config.order is UpdateOrder.STOP_FIRST
    return is_stop_first and has_more and len(replaced) < max(config.parallelism, 1)

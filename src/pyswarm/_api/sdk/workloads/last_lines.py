"""Adds the last output of failed tasks to outcomes, timeouts and explanations.

The lines are fetched from the task's node when they are asked for, and never enter the Raft log.
"""

from __future__ import annotations

from contextlib import suppress

import attrs
import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend, supports
from pyswarm._api.sdk.time_limit import time_left
from pyswarm._api.sdk.workloads.convergence import Outcomes
from pyswarm.errors import DeadlineExceeded, SwarmError
from pyswarm.model import NodeState, Task, TaskState
from pyswarm.model.rules.limits import truncated
from pyswarm.model.strings import printable_lines

LINES = 10
LINE_CHARACTERS = 500
TIMEOUT_S = 2.0  # the lines are optional, so an unresponsive node must not delay the result


def _while_time_allows() -> trio.CancelScope:
    return trio.move_on_after(min(TIMEOUT_S, time_left() / 2))


async def last_lines(backend: StoreBackend, task: Task | None) -> tuple[str, ...]:
    """Return the end of a failed task's log; nothing if it cannot be read."""
    if task is None or task.state is not TaskState.FAILED or not supports(backend, "last_lines"):
        return ()
    collected: list[str] = []

    async def put(lines: core.Lines) -> None:
        collected.extend(
            truncated(line.data.decode(errors="replace"), LINE_CHARACTERS) for line in lines
        )

    node = backend.store.node(task.node_id)
    if node is not None and node.state is not NodeState.DOWN:
        with _while_time_allows(), suppress(SwarmError):
            await backend.log_broker.fetch(
                node.id, node.addr, core.LogQuery(task.id, tail=LINES), put
            )
    return tuple(collected[-LINES:])


async def with_last_lines(backend: StoreBackend, explanation: core.Explanation) -> core.Explanation:
    """Add the output of the explained task if it failed, or else of the failed task that it
    replaces."""
    store = backend.store
    task = store.task(explanation.task_id)
    service = store.service(task.service_id) if task is not None else None
    # In a crash loop the replacement runs for a moment, and its note mentions the failure.
    max_state = TaskState.RUNNING if explanation.note else TaskState.STARTING
    if task is not None and service is not None and task.state <= max_state:
        slot_tasks = core.task.tasks_of_slot(store, service, task.slot, task.node_id)
        ended = [task for task in slot_tasks if task.state > TaskState.RUNNING]
        task = max(ended, key=lambda task: task.created_at, default=None)
    lines = await last_lines(backend, task)
    return attrs.evolve(explanation, last_lines=lines) if lines else explanation


async def outcomes_with_last_lines(backend: StoreBackend, outcomes: Outcomes) -> Outcomes:
    """Add the output of a failed task to as many ``Failed`` outcomes as time allows."""
    results = list(outcomes)
    with _while_time_allows():
        for position, outcome in enumerate(outcomes):
            if isinstance(outcome, core.Failed) and outcome.tasks:
                lines = await last_lines(backend, outcome.tasks[0])
                results[position] = attrs.evolve(outcome, last_lines=lines)
    return tuple(results)


async def timeout_with_last_lines(
    backend: StoreBackend, service_id: str, error: DeadlineExceeded
) -> DeadlineExceeded:
    """Return the timeout of a wait for a service, with the output of its latest failed task."""
    service = backend.store.service(service_id)
    failed = [
        task
        for task in backend.store.tasks_of_service(service_id)
        if task.state is TaskState.FAILED and service and task.spec_version == service.spec_version
    ]
    lines = await last_lines(backend, max(failed, key=lambda task: task.created_at, default=None))
    if not lines:
        return error
    hint = [error.hint, "the last task that failed wrote:", *(f"  | {line}" for line in lines)]
    details = {**error.details, "last_lines": list(lines)}
    return DeadlineExceeded(
        error.message, hint=printable_lines(filter(None, hint)), details=details
    )


async def all_with_last_lines(
    backend: StoreBackend, explanations: tuple[core.Explanation, ...]
) -> tuple[core.Explanation, ...]:
    """Apply :func:`with_last_lines` to as many explanations as time allows."""
    results = list(explanations)
    with _while_time_allows():
        for position, explanation in enumerate(explanations):
            results[position] = await with_last_lines(backend, explanation)
    return type(explanations)(results)

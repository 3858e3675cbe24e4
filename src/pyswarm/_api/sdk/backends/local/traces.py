"""OpenTelemetry spans that follow a request from the call until its tasks run.

Nothing is configured here. If the program has imported OpenTelemetry and has a recording span,
each request becomes a child of that span. The turn that decided it and the tasks that it created
are children of the request; the tasks' spans end later, when they run or have failed.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

import attrs
import trio

from pyswarm._base.version import __version__
from pyswarm._io.ioutil.calls import nothing
from pyswarm._io.ioutil.clock import wall_time
from pyswarm._io.ioutil.loops import Loop
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import SwarmError
from pyswarm.model import Service, Task, TaskState
from pyswarm.model.requests import RenewLock

FOLLOW_TIMEOUT_S = 600.0  # the span of a task that has not started by then is ended anyway
TASKS_MAX = 1000  # tasks of one request that get spans


def is_traced() -> bool:
    """Return whether the program has a span that is currently recording."""
    trace: Any = sys.modules.get("opentelemetry.trace")
    return trace is not None and trace.get_current_span().is_recording()


async def request(
    loop: Loop, node: RunningNode, body: Any, send: Callable[[], Awaitable[Any]]
) -> Any:
    """Have ``send`` send a request, within a span of its own."""
    if isinstance(body, RenewLock):  # the application has not asked for it, and it never stops
        return await send()
    from opentelemetry import trace

    tracer = trace.get_tracer("pyswarm", __version__)
    with tracer.start_as_current_span(f"swarm {type(body).__name__}") as span:
        try:
            value = await send()
        except Exception as error:
            span.set_attribute("error.type", type(error).__name__)
            raise
        if object_id := getattr(value, "id", "") or _target_id(body):
            span.set_attribute("swarm.id", object_id)
        at = getattr(value, "updated_at", 0.0)
        if at:
            turn = tracer.start_span("turn and commit", start_time=_nanoseconds(at))
            turn.set_attribute("swarm.version", value.version)
            turn.end()
        if isinstance(value, Service):
            start_span = partial(tracer.start_span, context=trace.set_span_in_context(span))
            loop.spawn(_follow_tasks, node, value, start_span, on_done=nothing)
    return value


def _target_id(body: Any) -> str:
    """Return the ID that a request such as a removal names in its first field, or ""."""
    name = next(iter(attrs.fields_dict(type(body))), "")
    return str(getattr(body, name) or "") if name == "id" or name.endswith("_id") else ""


def _nanoseconds(seconds: float) -> int:
    return min(int(seconds * 1e9), int(wall_time() * 1e9))


async def _follow_tasks(
    node: RunningNode, service: Service, start_span: Callable[..., Any]
) -> None:
    """Keep a span for each task that a request created, until all run or have ended."""
    from opentelemetry.trace import StatusCode

    spans: dict[str, Any] = {}

    def update_span(task: Task, *, is_new: bool, at: float) -> None:
        if is_new and len(spans) < TASKS_MAX:
            name = f"task {service.spec.name}.{task.slot or task.node_id}"
            spans[task.id] = start_span(name, start_time=_nanoseconds(task.created_at))
            spans[task.id].set_attributes({"swarm.id": task.id, "swarm.service": service.spec.name})
        span = spans.get(task.id)
        if span is None:
            return
        span.set_attribute("swarm.node", task.node_id)
        span.add_event(str(task.state), timestamp=_nanoseconds(at))
        if task.state >= TaskState.RUNNING:
            if task.err:
                span.set_status(StatusCode.ERROR, task.err)
                span.set_attribute("error.type", str(task.state))
            spans.pop(task.id).end(_nanoseconds(at))

    # An error means that the node stops, or that the history is gone.
    with trio.move_on_after(FOLLOW_TIMEOUT_S), suppress(SwarmError):
        watch: Any = node.watch(service.version - 1, ("task",))
        async with aclosing(watch) as commits:
            async for commit in commits:
                for change in commit.changes:
                    if change.new is not None and change.new.service_id == service.id:
                        update_span(change.new, is_new=change.old is None, at=commit.stamp)
                if commit.version >= service.version and not spans:
                    break
    for span in spans.values():
        span.end()

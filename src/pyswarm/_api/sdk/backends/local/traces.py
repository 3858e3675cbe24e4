"""OpenTelemetry spans that follow a request from the call until its tasks run.

Nothing is configured here. If the program has imported OpenTelemetry and has a recording span,
each request becomes a child of that span. The turn that decided it and the tasks that it created
are children of the request; the tasks' spans end later, when they run or have failed.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Any

import trio

from pyswarm._core.store import Commit
from pyswarm._io.ioutil.calls import nothing
from pyswarm._io.ioutil.clock import wall_time
from pyswarm._io.ioutil.loops import Loop
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import SwarmError
from pyswarm.model import Service, Task, TaskState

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
    from opentelemetry import trace

    tracer = trace.get_tracer("pyswarm")
    with tracer.start_as_current_span(f"swarm {type(body).__name__}") as span:
        value = await send()
        span.set_attribute("swarm.id", getattr(value, "id", ""))
        at = getattr(value, "updated_at", 0.0)
        if at:
            turn = tracer.start_span("turn and commit", start_time=_nanoseconds(at))
            turn.set_attribute("swarm.version", value.version)
            turn.end()
        if isinstance(value, Service):
            parent = trace.set_span_in_context(span)
            task_spans = _TaskSpans(tracer, parent, value)
            loop.spawn(task_spans.follow, node, on_done=nothing)
    return value


def _nanoseconds(seconds: float) -> int:
    return min(int(seconds * 1e9), int(wall_time() * 1e9))


class _TaskSpans:
    """The spans of the tasks that a request created."""

    def __init__(self, tracer: Any, parent: Any, service: Service) -> None:
        self._tracer = tracer
        self._parent = parent
        self._service = service
        self._spans: dict[str, Any] = {}

    async def follow(self, node: RunningNode) -> None:
        """Follow the tasks until all run or have ended."""
        with trio.move_on_after(FOLLOW_TIMEOUT_S):
            try:
                version = self._service.version
                watch: Any = node.watch(version - 1, ("task",))
                async with aclosing(watch) as commits:
                    async for commit in commits:
                        self._apply_commit(commit)
                        if commit.version >= version and not self._spans:
                            break
            except SwarmError:
                pass  # the node stops, or the history is gone
        for span in self._spans.values():
            span.end()

    def _apply_commit(self, commit: Commit) -> None:
        for change in commit.changes:
            if change.new is not None:
                self._update_span(change.new, is_new=change.old is None, at=commit.stamp)

    def _update_span(self, task: Task, *, is_new: bool, at: float) -> None:
        if task.service_id != self._service.id:
            return
        if is_new and len(self._spans) < TASKS_MAX:
            name = f"task {self._service.spec.name}.{task.slot or task.node_id}"
            span = self._tracer.start_span(
                name, self._parent, start_time=_nanoseconds(task.created_at)
            )
            self._spans[task.id] = span
        span = self._spans.get(task.id)
        if span is None:
            return
        span.set_attribute("swarm.node", task.node_id)
        span.add_event(str(task.state), timestamp=_nanoseconds(at))
        if task.state >= TaskState.RUNNING:
            if task.err:
                from opentelemetry.trace import StatusCode

                span.set_status(StatusCode.ERROR, task.err)
            self._spans.pop(task.id).end(_nanoseconds(at))

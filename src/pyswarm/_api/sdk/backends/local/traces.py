"""OpenTelemetry spans that follow a request from the call until its tasks run.

Nothing is configured here. If the program has imported OpenTelemetry and has a recording span,
each request becomes a child of that span. The turn that decided it and the tasks that it created
are children of the request; the tasks' spans end later, when they run, have failed or are removed.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from time import time_ns
from typing import Any

import attrs
import trio

from pyswarm._base.version import __version__
from pyswarm._core.orchestrator.task import is_updating
from pyswarm._core.store import Commit
from pyswarm._io.loops import Loop
from pyswarm._io.loops.calls import nothing
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import SwarmError
from pyswarm.model import Service, Task, TaskOrigin, TaskState
from pyswarm.model.requests import RenewLock
from pyswarm.model.wire import encoded_name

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
    with tracer.start_as_current_span(f"swarm {encoded_name(type(body))}") as span:
        began = time_ns()
        known_version = 0 if node.machine.manager is None else node.store.version
        try:
            value = await send()
        except Exception as error:
            span.set_attribute("error.type", type(error).__name__)
            raise
        if object_id := getattr(value, "id", "") or _target_id(body):
            span.set_attribute("swarm.id", object_id)
        at = getattr(value, "updated_at", 0.0)
        if not at or value.version <= known_version:  # the request has not changed the object
            return value
        turn = tracer.start_span("turn and commit", start_time=_span_time(at, began))
        turn.set_attribute("swarm.version", value.version)
        turn.end()
        if isinstance(value, Service):
            start_span = partial(tracer.start_span, context=trace.set_span_in_context(span))
            loop.spawn(_TaskSpans(value, start_span, began).follow, node, on_done=nothing)
    return value


def _target_id(body: Any) -> str:
    """Return the ID that a request such as a removal names in its first field, or ""."""
    name = next(iter(attrs.fields_dict(type(body))), "")
    return str(getattr(body, name) or "") if name == "id" or name.endswith("_id") else ""


def _span_time(seconds: float, began: int) -> int:
    """Return a time of the leader's clock for a span, which lies between the call and now."""
    return max(began, min(int(seconds * 1e9), time_ns()))


class _TaskSpans:
    """The spans of the tasks that one request for a service creates, at once or in its update."""

    def __init__(self, service: Service, start_span: Callable[..., Any], began: int) -> None:
        self._service, self._start_span, self._began = service, start_span, began
        self._open: dict[str, Any] = {}
        self._count = 0
        self._is_updating = is_updating(service)

    async def follow(self, node: RunningNode) -> None:
        """Keep a span for each task, until all run or have ended."""
        try:
            # An error means that the node stops, or that the history is gone.
            with trio.move_on_after(FOLLOW_TIMEOUT_S), suppress(SwarmError):
                watch: Any = node.watch(self._service.version - 1, ("service", "task"))
                async with aclosing(watch) as commits:
                    async for commit in commits:
                        self._on_commit(commit)
                        if not (self._open or self._is_updating):
                            return
        finally:
            for span in self._open.values():
                span.end()

    def _on_commit(self, commit: Commit) -> None:
        service = self._service
        is_own, was_updating = commit.version == service.version, self._is_updating
        for kind, old, new, _ in commit.changes:
            if kind == "service" and (new or old).id == service.id:
                if new is None or new.spec_written != service.spec_written:
                    self._is_updating = was_updating = False  # a later request has taken over
                elif is_own or was_updating:
                    self._is_updating = is_updating(new)
        for kind, old, new, _ in commit.changes:
            if kind == "task" and (new or old).service_id == service.id:
                if old is None and (is_own or (was_updating and new.origin is TaskOrigin.UPDATED)):
                    self._begin(new)
                if (new or old).id in self._open:
                    self._advance(new or old, _span_time(commit.stamp, self._began), new is None)

    def _begin(self, task: Task) -> None:
        if self._count < TASKS_MAX:
            self._count += 1
            name = self._service.spec.name
            self._open[task.id] = self._start_span(
                f"task {name}.{task.slot if task.has_slot_number else task.node_id}",
                start_time=_span_time(task.created_at, self._began),
                attributes={"swarm.id": task.id, "swarm.service": name},
            )

    def _advance(self, task: Task, at: int, is_deleted: bool) -> None:
        from opentelemetry.trace import StatusCode

        span = self._open[task.id]
        at = max(at, getattr(span, "start_time", 0))
        is_withdrawn = is_deleted or task.desired_state >= TaskState.SHUTDOWN
        has_result = task.state >= TaskState.RUNNING
        span.set_attribute("swarm.node", task.node_id)
        span.add_event(
            "removed" if is_withdrawn and not has_result else str(task.state), timestamp=at
        )
        if has_result and task.err:
            span.set_status(StatusCode.ERROR, task.err)
            span.set_attribute("error.type", str(task.state))
        if has_result or is_withdrawn:
            self._open.pop(task.id).end(at)

"""A request appears in the trace of the program that made it."""

from __future__ import annotations

import pytest
import trio
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from pyswarm import Cluster, NotFound, __version__
from pyswarm.testing import LocalSwarm


async def test_service_creation_is_traced_until_its_tasks_run() -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    async with Cluster.init(name="node-1") as cluster:
        await cluster.configs.create("silent", b"no span of the program records")
        with trace.get_tracer("program").start_as_current_span("deploy") as own:
            service = await cluster.services.create(
                "web", image="host", command=("sleep", "100"), replicas=2
            )
        await service.wait_converged(timeout=60)
        with trio.fail_after(60):
            while len(spans := exporter.get_finished_spans()) < 5:  # noqa: ASYNC110
                await trio.sleep(0.01)
    found = {span.name: span for span in spans}
    assert found.keys() == {
        *("deploy", "swarm CreateService", "turn and commit", "task web.1", "task web.2")
    }
    assert {span.context.trace_id for span in spans} == {own.get_span_context().trace_id}
    request, task = found["swarm CreateService"], found["task web.1"]
    assert request.parent.span_id == own.get_span_context().span_id
    assert task.parent.span_id == request.context.span_id
    assert [event.name for event in task.events][-1] == "running"
    assert task.attributes["swarm.node"] == cluster.node_id
    assert task.attributes["swarm.service"] == "web"


async def test_the_renewals_of_a_lease_add_no_spans(monkeypatch) -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        with provider.get_tracer("program").start_as_current_span("migrate"):
            async with swarm.managers[0].lock("migrate"):
                await trio.sleep(6)
    requests = [span.name for span in exporter.get_finished_spans() if "Lock" in span.name]
    assert requests == ["swarm AcquireLock", "swarm ReleaseLock"]


async def test_spans_name_the_removed_object_the_error_and_the_version(monkeypatch) -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        config = await swarm.managers[0].configs.create("old", b"x")
        with provider.get_tracer("program").start_as_current_span("clean up"):
            await config.remove()
            with pytest.raises(NotFound):
                await config.remove()
    removed, failed, _ = exporter.get_finished_spans()
    assert removed.attributes == {"swarm.id": config.id}
    assert failed.attributes == {"error.type": "NotFound"}
    assert removed.instrumentation_scope.version == __version__

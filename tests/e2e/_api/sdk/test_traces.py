"""A request appears in the trace of the program that made it."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
import trio
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from pyswarm import Cluster, InvalidArgument, NotFound, __version__
from pyswarm.testing import LocalSwarm
from support.swarms import sleeper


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


@pytest.fixture
def traced(monkeypatch):
    """Return a function that opens a span, and one that returns the finished spans by name."""
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)

    def spans(prefix=""):
        return [span for span in exporter.get_finished_spans() if span.name.startswith(prefix)]

    return provider.get_tracer("program").start_as_current_span, spans


@dataclass
class Flag:
    is_on: bool


def virtual_swarm():
    return LocalSwarm(1, 0, images={"web": sleeper}, virtual_time=True)


async def test_no_span_begins_before_its_call(traced) -> None:
    span, spans = traced
    async with virtual_swarm() as swarm:
        with span("first") as first:
            await (await swarm["node-1"].services.create("web", image="web")).wait_converged()
            flag = await swarm["node-1"].objects(Flag).create("flag", Flag(True))
        with span("unchanged"):
            await flag.update(Flag(True))
    assert len(spans("turn")) == 2 and len(spans("task")) == 1
    assert all(first.start_time <= one.start_time <= one.end_time for one in spans())


async def test_a_task_has_one_span_which_ends_with_its_removal(traced) -> None:
    span, spans = traced
    async with virtual_swarm() as swarm:
        with span("deploy"):
            web = await swarm["node-1"].services.create("web", constraints=["node.id==none"])
            await web.scale(2)
            await web.remove()
        await swarm.advance(1)
        assert sorted(one.name for one in spans("task")) == ["task web.1", "task web.2"]
        assert {one.events[-1].name for one in spans("task")} == {"removed"}


async def test_a_rolling_update_has_a_span_for_each_of_its_tasks(traced) -> None:
    span, spans = traced
    async with virtual_swarm() as swarm:
        web = await swarm["node-1"].services.create("web", image="web", replicas=3)
        await web.wait_converged()
        with span("update"):
            await web.update(env={"A": "1"}, update_delay=5)
        await web.wait_converged()
        await web.update(env={"A": "2"}).wait_converged()
    assert sorted(one.name for one in spans("task")) == ["task web.1", "task web.2", "task web.3"]


async def test_background_work_does_not_join_the_trace_of_its_start(traced) -> None:
    span, spans = traced
    recording = []

    async def note(*_):
        recording.append(trace.get_current_span().get_span_context().is_valid)

    with span("start"):
        async with LocalSwarm(1, 0, images={"note": note}, virtual_time=True) as swarm:
            cluster = swarm["node-1"]
            async with cluster.controller(Flag, note), cluster.singleton("one", note):
                await cluster.objects(Flag).create("flag", Flag(True))
                await cluster.services.create(image="note", mode="replicated-job")
                await swarm.advance(1)
    assert recording == [False] * 3 and len(spans("swarm CreateObject")) == 1


@pytest.mark.parametrize(
    "value",
    [
        "hunter2{{",
        "{{hunter2}}",
        "a{{.hunter2",
        "hunter2 {{.Node.Nope}}",
        "{{.X}}hunter2",
        "a{{.hunter2}}",
        '{{printf "%s%s" "hunter2" .Node.Nope}}',
    ],
)
async def test_neither_an_error_nor_its_span_quotes_a_variable(traced, value) -> None:
    span, spans = traced
    async with virtual_swarm() as swarm:
        with span("deploy"), pytest.raises(InvalidArgument, match="TOKEN=") as caught:
            await swarm["node-1"].services.create("web", env={"TOKEN": value})
    assert "hunter2" not in str(caught.value) + "".join(one.to_json() for one in spans())

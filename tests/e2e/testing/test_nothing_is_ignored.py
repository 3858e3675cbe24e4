"""A ``LocalSwarm`` acts on every node and every spec that it accepts, and reports what happened."""

import subprocess
import sys
import time

import pytest
import trio

from pyswarm import CallableExecutor, Cluster, Converged, MemoryNetwork, service_spec
from pyswarm.errors import InvalidArgument, SwarmError, UnknownNode
from pyswarm.testing import LocalSwarm, placement

RUNS = []


async def serve(task):
    RUNS.append("async")
    await trio.sleep_forever()


def serve_blocking(task):
    try:
        while True:
            time.sleep(1)
            RUNS.append("blocking")
    finally:
        RUNS.append("stopped")


def virtual(managers=1, workers=0, **options):
    return LocalSwarm(managers, workers, virtual_time=True, **options)


async def test_every_form_of_a_node_is_accepted_and_an_unknown_node_is_refused():
    async with virtual(1, 1) as swarm:
        cluster, manager = swarm["node-2"], swarm["node-1"]
        handle = await manager.nodes.get("node-2")
        for node in "node-2", cluster, cluster.node_id, handle, handle.value:
            assert swarm.name_of(node) == await swarm.crash(node) == "node-2"
            assert await swarm.restart(node) is swarm[node]
            swarm.network.cut(manager, node)
            swarm.network.heal()
        assert sum("test: cut node-1 node-2" in line for line in swarm.timeline) == 5

        for unknown in "node-3", None, 2, [cluster]:
            for call in swarm.name_of, swarm.network.isolate:
                with pytest.raises(InvalidArgument, match="not a node of this swarm"):
                    call(unknown)
            for call in swarm.crash, swarm.stop, swarm.restart, lambda node: swarm.pause(node, 1):
                with pytest.raises(InvalidArgument, match="not a node of this swarm"):
                    await call(unknown)
        with pytest.raises(KeyError, match=r"^'node-3' is not a node") as caught:
            swarm["node-3"]
        assert caught.type is UnknownNode
        with pytest.raises(InvalidArgument, match="two different nodes"):
            swarm.network.cut(manager, "node-1")
        with pytest.raises(InvalidArgument):
            await swarm.join("node-3", role="boss")
        assert swarm.names == ("node-1", "node-2")


async def test_isolation_includes_nodes_that_start_later():
    async with virtual(1, 1) as swarm:
        await swarm.stop("node-2")
        swarm.network.isolate(await swarm.leader())
        await swarm.restart("node-2", wait=False)
        await swarm.advance(8)
        assert any("node-2 is down" in line for line in swarm.timeline)
        assert not any("node-2 is ready" in line for line in swarm.timeline)


def test_a_plain_memory_network_refuses_what_is_no_node():
    with pytest.raises(InvalidArgument, match="expected an address"):
        MemoryNetwork().isolate(7)


async def test_a_service_runs_its_function():
    RUNS.clear()
    async with virtual(images={"host": lambda task: RUNS.append("another")}) as swarm:
        services = swarm["node-1"].services
        await services.create("async", function=serve)
        blocking = await services.create("blocking", function=serve_blocking)
        missing = await services.create("missing", function="no_such_module:serve")
        await swarm.advance(2.5)
        await blocking.remove()
        await swarm.advance(2)
        assert RUNS == ["async", "blocking", "blocking", "stopped"]
        with pytest.raises(SwarmError, match="no_such_module:serve cannot be imported"):
            await missing.wait_converged(timeout=1)
        with pytest.raises(SwarmError, match="needs a process of its own"):
            await swarm["node-1"].call.options(image="python")(time.sleep, 1)


@pytest.mark.virtual_time
async def test_other_nodes_do_not_import_a_function():
    async with Cluster.init(executor=CallableExecutor()) as cluster:
        service = await cluster.services.create("web", function=serve)
        with pytest.raises(SwarmError, match="serve is not registered"):
            await service.wait_converged(timeout=8)


@pytest.mark.virtual_time
@pytest.mark.parametrize("function", [serve, "myapp.mail:work"])
async def test_the_function_of_an_image_stands_in_for_another_with_a_warning(function, caplog):
    async with Cluster.init(executor=CallableExecutor({"host": serve})) as cluster:
        service = await cluster.services.create("web", function=function)
        assert isinstance(await service.wait_converged(timeout=8), Converged)
    assert ("is not registered" in caplog.text) == (function is not serve)


async def test_probes_pass_unless_a_check_stands_for_them():
    checks = {"ready": lambda task: "SLOW" not in task.env, "curl": lambda task: True}
    for options, expected in ({}, [1, 1, 0]), ({"checks": checks}, [1, 0, 1]):
        async with virtual(images={"web": serve}, **options) as swarm:
            create = swarm["node-1"].services.create
            command = {"test": ["CMD", "curl", "-f", "localhost"], "interval": "1s"}
            services = [
                await create("tcp", image="web", ready="tcp:80"),
                await create("http", image="web", ready="http:80/up", env={"SLOW": "1"}),
                await create("command", image="web", healthcheck=command),
            ]
            await swarm.advance(6)
            assert [len(await service.running()) for service in services] == expected


@pytest.mark.parametrize("virtual_time", [True, False])
async def test_an_idle_task_of_a_fleet_passes_its_probe(virtual_time):
    web = service_spec("web", image="web", ready="tcp:80")
    fleet = placement.fleet([placement.node("a", role="manager")], [web])
    async with LocalSwarm.from_fleet(fleet, virtual_time=virtual_time) as swarm:
        assert len(await (await swarm["a"].services.get("web")).running()) == 1


@pytest.mark.long
async def test_random_faults_are_of_every_kind_and_all_in_the_timeline():
    missing = {
        *("crash node", "stop node", "pause node", "partition node", "join guest", "leave guest"),
        *("disk full", "kill task", "fail the start", "lost messages", "stalled writes"),
    }
    for seed in range(30):
        async with virtual(1, 1, images={"web": serve}, seed=seed) as swarm:
            await swarm["node-1"].services.create("web", image="web", replicas=8, restart_delay=1)
            await swarm.advance(40, faults=True)
            nodes = await (await swarm.leader()).nodes.list()
            assert sorted(node.name for node in nodes) == ["node-1", "node-2"]
        missing = {fault for fault in missing if fault not in "".join(swarm.timeline)}
        if not missing:
            break
    assert not missing


FAILING = """
import pytest

@pytest.mark.swarm_faults(seeds=1)
def test_fails(blocking_swarm):
    swarm = blocking_swarm(1, 1)
    swarm.network.isolate(swarm.workers[0])
    swarm.network.heal()
    with swarm.leader().lock("job"):
        pass
    swarm.advance(1)
    assert False
"""


@pytest.mark.long
def test_the_report_of_a_failure_has_a_timeline(tmp_path, monkeypatch):
    (tmp_path / "test_failing.py").write_text(FAILING)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    command = [sys.executable, "-m", "pytest", "-p", "pyswarm.testing.plugin"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True).stdout
    timeline = output.partition("timeline of the swarm with seed 0")[2]
    for line in "node-1 leader.elected", "test: isolate node-2", "node-1 holds lock job":
        assert line in timeline, output
    assert "--swarm-seed=0" in timeline and " 1 failed in " in timeline

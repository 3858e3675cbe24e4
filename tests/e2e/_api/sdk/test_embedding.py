"""``Cluster`` embedded in blocking code, asyncio programs and users' pytest runs."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from pyswarm import MemoryNetwork, blocking
from pyswarm._api.sdk import Converged
from pyswarm.cluster import Cluster, run_in_asyncio
from pyswarm.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.storage import MemoryDirectory
from support.swarms import WAIT_S, executor

# -- blocking


def test_blocking_api_mirrors_the_async_api() -> None:
    """This covers methods, collections, attributes, iteration and errors."""
    network = MemoryNetwork()
    with blocking.Cluster.init(network=network, executor=executor(), name="node-1") as cluster:
        web = cluster.services.create("web", image="sleeper", replicas=2)
        outcome = web.wait_converged(timeout=WAIT_S)
        assert isinstance(outcome, Converged)
        assert [task.slot for task in outcome.tasks] == [1, 2]
        web.scale(1)
        web.wait_converged(timeout=WAIT_S)
        assert web.spec.mode.replicas == 1
        assert [task.name for task in web.running()] == [outcome.tasks[0].name]
        assert cluster.services.list() == [web]
        assert cluster.services.get(web.id) == web
        assert len({web, cluster.services.get("web")}) == 1
        assert repr(web) == f"<ServiceHandle web {web.id} tasks=1 image='sleeper'>"
        assert "scale" in dir(web)
        cluster.node.label(disk="ssd")
        assert cluster.nodes.get("self").labels == {"disk": "ssd"}
        assert [line.text for line in outcome_logs(web)] == [f"hello from {outcome.tasks[0].name}"]
        with cluster.events(after=0) as events:
            assert next(event.kind for event in events if event.kind == "task") == "task"
        with pytest.raises(NotFound, match="service nope"):
            cluster.services.get("nope")
        config = cluster.configs.create("motd", "hi")
        cluster.services.create("reader", image="reader", configs=[config])
        assert cluster.status().services == 2

        token = cluster.join_token("worker")
        with blocking.Cluster.join(
            cluster.addr, token, network=network, executor=executor(), name="node-2"
        ) as worker:
            assert len(cluster.nodes.list()) == 2
            with pytest.raises(FailedPrecondition):
                worker.services.list()
    with pytest.raises(FailedPrecondition, match="is not running"):
        cluster.status()


def outcome_logs(service: Any) -> list[Any]:
    [task] = service.running()
    return list(task.logs())


def test_blocking_api_raises_errors_at_the_call_that_caused_them() -> None:
    """Bad arguments raise at once, start-up errors on entry, and the body's errors unchanged."""
    with pytest.raises(InvalidArgument):
        blocking.Cluster.init(subnet_size=99)
    state = MemoryDirectory()
    with (
        pytest.raises(ZeroDivisionError),
        blocking.Cluster.open_or_init(state, executor=executor()) as cluster,
    ):
        cluster.wait_ready(timeout=WAIT_S)
        raise ZeroDivisionError
    with blocking.Cluster.open(state, executor=executor()) as cluster:
        cluster.wait_ready(timeout=WAIT_S)
    with pytest.raises(FailedPrecondition, match="already part of a swarm"):
        blocking.Cluster.init(state_dir=state, executor=executor()).__enter__()


# -- asyncio


def test_a_swarm_in_an_asyncio_program() -> None:
    """trio and asyncio share one thread, and results and errors reach the caller."""

    async def swarm(name: str) -> str:
        async with Cluster.init(executor=executor()) as cluster:
            web = await cluster.services.create(name, image="sleeper")
            await web.wait_converged(timeout=WAIT_S)
            return str((await cluster.services.get(name)).name)

    async def main() -> None:
        ticks = 0

        async def tick() -> None:
            nonlocal ticks
            while True:
                ticks += 1
                await asyncio.sleep(0.001)

        ticking = asyncio.create_task(tick())
        assert await run_in_asyncio(swarm, "web") == "web"
        with pytest.raises(InvalidArgument):
            await run_in_asyncio(swarm, "no spaces")
        ticking.cancel()
        assert ticks > 3

    asyncio.run(main())


def test_cancelling_the_asyncio_task_stops_the_swarm() -> None:
    """The cluster's block exits before the task finishes."""
    left = []
    is_up = asyncio.Event()

    async def swarm() -> None:
        try:
            async with Cluster.init(executor=executor()) as cluster:
                await cluster.services.create("web", image="sleeper")
                left.append("up")
                is_up.set()
                await trio.sleep_forever()
        finally:
            left.append("down")

    async def main() -> None:
        task = asyncio.create_task(run_in_asyncio(swarm))
        await is_up.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert left == ["up", "down"]

    asyncio.run(main())


@pytest.mark.parametrize("own_thread", [False, True])
def test_asyncio_calls_a_cluster_running_in_guest_mode(own_thread: bool) -> None:
    box: list[Cluster] = []
    is_up = asyncio.Event()

    async def swarm() -> None:
        async with Cluster.init(executor=executor(), own_thread=own_thread) as cluster:
            box.append(cluster)
            is_up.set()
            await trio.sleep_forever()

    async def main() -> None:
        task = asyncio.create_task(run_in_asyncio(swarm))
        await is_up.wait()
        events = box[0].events(kinds=["config"])
        await box[0].configs.create("settings", b"1")
        assert (await anext(events)).name == "settings"
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())


# -- pytest

TESTS = """
import trio


async def sleeper(task):
    await trio.sleep_forever()


def test_blocking(blocking_swarm):
    swarm = blocking_swarm(managers=1, workers=1, images={"sleeper": sleeper})
    cluster = swarm.managers[0]
    web = cluster.services.create("web", image="sleeper", replicas=2)
    assert len(web.wait_converged(timeout=100).tasks) == 2
    name = swarm.crash(swarm.workers[0])
    assert [swarm.name_of(node) for node in swarm.nodes] == ["node-1"]
    assert swarm.restart(name).node.name == name


def test_trio(local_swarm):
    async def main():
        async with local_swarm(managers=1, workers=0, images={"sleeper": sleeper}) as swarm:
            web = await swarm.managers[0].services.create("web", image="sleeper")
            await web.wait_converged(timeout=100)

    trio.run(main)
"""


@pytest.mark.long
def test_pytest_fixtures_work_in_a_user_project(tmp_path: Path) -> None:
    """The tests run in a separate pytest process."""
    (tmp_path / "test_theirs.py").write_text(TESTS)
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "pyswarm.testing.plugin", str(tmp_path)]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "2 passed" in done.stdout


def test_blocking_wrapper_works_for_a_local_swarm() -> None:
    from pyswarm.testing import LocalSwarm

    make: Callable[[str], Any] = lambda name: executor()  # noqa: E731
    with blocking.Block(LocalSwarm(1, 1, executor=make)) as swarm:
        leader = swarm.leader()
        assert [node.is_leader for node in swarm.nodes] == [True, False]
        assert leader.addr == "node-1"

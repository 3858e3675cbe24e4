"""Callbacks whose asyncio loop stands still or has closed, and nodes that have crashed."""

import asyncio
import gc
import subprocess
import sys
import threading
import time
from dataclasses import dataclass

import pytest

from pyswarm import Cluster, FailedPrecondition, Unavailable
from pyswarm._api.sdk.leases import singletons
from pyswarm.executors import CallableExecutor
from pyswarm.testing import LocalSwarm


@dataclass
class Note:
    text: str = ""


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


def test_a_controller_says_why_it_waits_and_continues_with_its_loop(caplog):
    loops = []

    async def reconcile(note, cluster):
        loops.append(asyncio.get_running_loop())

    with asyncio.Runner() as home:
        cluster = home.run(Cluster.init(executor=CallableExecutor()).start())
        controller = home.run(cluster.controller(Note, reconcile).start())
        asyncio.run(cluster.objects(Note).create("note", Note()))
        asyncio.run(until(lambda: controller.last_error and "loop_scope" in caplog.text))
        assert "is not running" in str(controller.last_error)
        home.run(until(lambda: loops and controller.last_error is None))
        assert loops[0] is home.get_loop()
        home.run(cluster.aclose())


def test_after_its_loop_has_closed_a_callback_gives_up_its_lock_and_says_why(caplog):
    async def idle(*arguments):
        pass

    async def start():
        cluster = await Cluster.init(executor=CallableExecutor({"idle": idle})).start()
        controller = await cluster.controller(Note, idle, ttl=2).start()
        await until(lambda: controller.is_active)
        return cluster, controller

    async def in_a_later_loop():
        await until(lambda: controller.last_error and not controller.is_active)
        async with cluster.lock(controller.name, timeout=60), cluster.singleton("one", idle) as one:
            await until(lambda: one.last_error and "loop_scope" in caplog.text)
        await cluster.aclose()
        return one

    cluster, controller = asyncio.run(start())
    for owner in (asyncio.run(in_a_later_loop()), controller):
        assert "loop that started the cluster has been closed" in str(owner.last_error)


@pytest.mark.parametrize("is_lambda", [False, True])
def test_a_singleton_whose_loop_stands_still_gives_up_its_lock_until_it_runs(is_lambda):
    starts = []

    async def work(lease):
        starts.append(lease.token)
        await asyncio.Event().wait()

    async def take_over():
        async with cluster.lock("billing", timeout=60):
            assert len(await cluster.locks.list("billing")) == 1

    with asyncio.Runner() as home:
        cluster = home.run(Cluster.init(executor=CallableExecutor()).start())
        function = (lambda lease: work(lease)) if is_lambda else work
        home.run(cluster.singleton("billing", function, ttl=1).start())
        home.run(until(lambda: starts))
        asyncio.run(take_over())
        home.run(until(lambda: len(starts) > 1))
        home.run(cluster.aclose())


def test_a_singleton_that_blocks_its_loop_keeps_its_lock_and_is_reported(monkeypatch):
    monkeypatch.setattr(singletons, "BLOCKED_S", 0.1)
    is_blocking, may_continue = threading.Event(), threading.Event()

    async def work(lease):
        is_blocking.set()
        may_continue.wait(60)
        await asyncio.Event().wait()

    async def watch(cluster):
        async def wait_for(expected):
            async with asyncio.timeout(60):
                while True:
                    problems = (await cluster.health()).problems
                    if ("event loop is blocked" in str(problems)) == expected:
                        return
                    await asyncio.sleep(0.05)

        is_blocking.wait(60)
        try:
            await wait_for(True)
        finally:
            may_continue.set()
        await wait_for(False)

    async def main():
        async with Cluster.init(executor=CallableExecutor()) as cluster:
            watching = asyncio.get_running_loop().run_in_executor(None, asyncio.run, watch(cluster))
            async with cluster.singleton("billing", work, ttl=2) as singleton:
                await watching
                assert singleton.is_active and singleton.last_error is None

    asyncio.run(main())


@pytest.mark.long
def test_work_that_gets_along_without_a_running_loop_keeps_its_lock():
    async def done(lease):
        pass

    async def forever(lease):
        await asyncio.Event().wait()

    async def start(name, function):
        singleton = await cluster.singleton(name, function, ttl=3).start()
        await until(lambda: singleton.is_active)
        await asyncio.sleep(0.2)
        return singleton._lease

    with asyncio.Runner() as home:
        cluster = home.run(Cluster.init(executor=CallableExecutor()).start())
        leases = [home.run(start("a", done)), home.run(start("b", lambda one: one.wait_lost()))]
        time.sleep(3.5)
        leases.append(home.run(start("c", forever)))
        for _ in range(15):  # as in a program that runs its loop only for each request
            time.sleep(0.25)
            home.run(asyncio.sleep(0))
        assert all(lease.is_held for lease in leases)
        home.run(cluster.aclose())


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_function_tasks_fail_with_the_reason_once_their_loop_has_closed():
    async def serve(task):
        await asyncio.Event().wait()

    async def start():
        cluster = await Cluster.init(executor=CallableExecutor({"serve": serve})).start()
        service = await cluster.services.create("web", image="serve", restart_delay=0)
        await service.wait_converged()
        return cluster, service

    async def in_a_later_loop():
        async with asyncio.timeout(60):
            while len(failed := [one for one in await service.tasks() if one.err]) < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        await cluster.aclose()
        return failed

    loop = asyncio.new_event_loop()
    cluster, service = loop.run_until_complete(start())
    loop.close()
    for task in asyncio.run(in_a_later_loop()):  # the one that was running, and its replacement
        assert "loop that started the cluster has been closed" in task.err
    gc.collect()  # asyncio reports the tasks that it has dropped


SHARED_FIXTURE = """
import asyncio, dataclasses, pytest
from pyswarm.testing import LocalSwarm
{header}
async def cluster():
    async with LocalSwarm(1, 0) as swarm:
        yield await swarm.leader()

@dataclasses.dataclass
class Note:
    text: str = ""

{mark}
async def test_controller(cluster, caplog):
    calls = []
    async def reconcile(*_):
        calls.append(1)
    await cluster.objects(Note).create("note", Note())
    async with asyncio.timeout(60), cluster.controller(Note, reconcile) as one:
        while not (calls or (one.last_error and "loop_scope" in caplog.text)):
            await asyncio.sleep(0.02)
    print("called" if calls else "told why not")
"""
ASYNCIO = 'import pytest_asyncio\n@pytest_asyncio.fixture(scope="module", loop_scope="module")'
ANYIO = """
@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"

@pytest.fixture(scope="module")"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("plugin", "header", "mark", "result"),
    [
        ("pytest_asyncio.plugin", ASYNCIO, "@pytest.mark.asyncio", "told why not"),
        ("pytest_asyncio.plugin", ASYNCIO, '@pytest.mark.asyncio(loop_scope="module")', "called"),
        ("anyio.pytest_plugin", ANYIO, "@pytest.mark.anyio", "called"),
    ],
    ids=["pytest-asyncio", "pytest-asyncio with the remedy", "anyio"],
)
def test_a_shared_fixture_of_a_real_plugin(tmp_path, monkeypatch, plugin, header, mark, result):
    pytest.importorskip(plugin)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    (tmp_path / "test_shared.py").write_text(SHARED_FIXTURE.format(header=header, mark=mark))
    command = [sys.executable, "-m", "pytest", "-q", "-s", "-p", plugin]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ran.returncode == 0 and ran.stdout.startswith(result), ran.stdout + ran.stderr


async def test_a_crashed_leader_does_not_claim_to_lead():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        await swarm.crash(cluster)
        assert not cluster.is_leader


@pytest.mark.long
async def test_a_watch_does_not_wait_for_a_crashed_node_in_its_own_process(tmp_path):
    async with Cluster.open_or_init(tmp_path, own_process=True) as cluster:
        await cluster.crash()
        with pytest.raises(Unavailable, match="has stopped"):
            await anext(aiter(cluster.objects(Note).watch()))


async def test_the_status_of_a_crashed_leader_names_no_leader():
    async with Cluster.init(executor=CallableExecutor()) as cluster:
        await cluster.wait_ready()
        await cluster.crash()
        status = await cluster.status()
        assert not (cluster.is_leader or status.is_leader or status.leader_id or status.has_session)
        assert not any(manager.is_leader for manager in status.managers)


def test_a_running_local_swarm_refuses_a_second_start_and_goes_on():
    async def main():
        async with LocalSwarm(1, 0) as swarm:
            for start in (swarm.start, swarm.__aenter__):
                with pytest.raises(FailedPrecondition, match="running already"):
                    await start()
            assert await swarm.leader()

    asyncio.run(main())

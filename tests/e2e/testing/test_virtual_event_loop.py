"""asyncio code and whole swarms in virtual time."""

from __future__ import annotations

import asyncio
import gc
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio

from pyswarm import CallableExecutor, Cluster
from pyswarm.errors import FailedPrecondition, Unimplemented
from pyswarm.testing import LocalSwarm, VirtualEventLoop, placement
from pyswarm.testing.virtual import event_loop

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[3]


@dataclass(frozen=True)
class Thing:
    size: int = 0


def run(coroutine):
    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        return runner.run(coroutine)


def now():
    return asyncio.get_running_loop().time()


async def use_the_primitives():
    began, queue, lock = now(), asyncio.Queue(1), asyncio.Lock()

    async def produce(number):
        async with lock:
            await asyncio.sleep(10)
            await queue.put(number)

    async with asyncio.TaskGroup() as group:
        for number in range(3):
            group.create_task(produce(number))
        assert await asyncio.gather(queue.get(), queue.get(), queue.get()) == [0, 1, 2]
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(20):
            await asyncio.sleep(float("inf"))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(queue.get(), 10)
    assert now() - began == pytest.approx(60)


def test_asyncio_and_the_swarm_share_one_clock_and_one_thread():
    async def main():
        await use_the_primitives()
        outer = asyncio.create_task(asyncio.sleep(100))
        due, threads, before = now() + 100, set(), set(threading.enumerate())
        images = {"plain": lambda task: threads.add(threading.current_thread())}
        async with LocalSwarm(1, 0, images=images) as swarm:
            cluster = await swarm.leader()
            await cluster.services.create("plain", image="plain")
            began = cluster.now()
            await use_the_primitives()
            assert cluster.now() - began == pytest.approx(60)
            await outer
            assert now() == pytest.approx(due)
            await swarm.advance(5)
            assert now() == pytest.approx(due + 5)
            started = set(threading.enumerate()) - before
            assert not [one for one in started if one.name.startswith("pyswarm")]
        assert threads == {threading.current_thread()} and now() >= due + 5
        await use_the_primitives()

    run(main())


async def story(seed, seconds=20):
    """Return the history of a swarm under faults, and what its tasks and controllers saw."""
    seen = []

    async def wait(*who):
        try:
            await asyncio.sleep(600)
        finally:
            seen.append(who)  # a TaskGroup cancels its tasks in the order of a set

    async def work(task):
        with suppress(TimeoutError):
            async with asyncio.timeout(3.3), asyncio.TaskGroup() as group:
                for number in range(5):
                    group.create_task(wait(task.id, number))

    async def reconcile(thing, cluster):
        await asyncio.gather(cluster.nodes.list(), asyncio.to_thread(int), asyncio.sleep(0.1))
        seen.append((thing.name, cluster.addr, cluster.now()))

    async with LocalSwarm(3, 1, images={"work": work}, virtual_time=True, seed=seed) as swarm:
        await swarm.run_on_managers(lambda cluster: cluster.controller(Thing, reconcile))
        cluster = await swarm.leader()
        await asyncio.gather(*(cluster.objects(Thing).create(name, Thing()) for name in "abc"))
        await cluster.services.create("work", image="work", replicas=4, restart_delay=1)
        await swarm.advance(seconds, faults=True)
    return swarm.history, seen


def test_a_seed_repeats_exactly_even_later_in_the_same_loop():
    async def main():
        other = await story(3, 1)
        await asyncio.sleep(0.123)
        return other, await story(2)

    history, seen = run(story(2))
    assert any(" crash " in line for line in history) and {"a", "b", "c"} < {x[0] for x in seen}
    other, again = run(main())
    assert again == (history, seen) and other[0][:20] != history[:20]


@pytest.mark.release
def test_a_seed_repeats_in_other_processes():
    program = f"import runpy; m = runpy.run_path({__file__!r}); print(m['run'](m['story'](5, 90)))"
    outputs = {
        subprocess.check_output(
            [sys.executable, "-c", program], env={**os.environ, "PYTHONHASHSEED": salt}
        )
        for salt in "12"
    }
    assert len(outputs) == 1


def test_locks_watches_and_further_nodes_work():
    async def main():
        async with LocalSwarm(1, 0) as swarm:
            cluster, held = await swarm.leader(), []

            async def hold():
                async with cluster.lock("one"):
                    held.append(now())
                    await asyncio.sleep(30)

            await asyncio.gather(hold(), hold())
            assert held[1] - held[0] == pytest.approx(30, abs=1)
            await cluster.objects(Thing).create("a", Thing(1))
            async with cluster.objects(Thing).watch(name="a") as changes:
                assert (await anext(changes)).spec == Thing(1)
            token = await cluster.join_token("worker")
            options = {"network": swarm.network, "advertise_addr": "x", "state_dir": None}
            async with Cluster.join("node-1", token, executor=CallableExecutor(), **options):
                assert len(await cluster.nodes.list()) == 2

    run(main())


def test_in_memory_node_listeners_are_allowed():
    async def main():
        async with LocalSwarm(1, 0, images={"idle": lambda task: asyncio.sleep(600)}) as swarm:
            cluster = await swarm.leader()
            await cluster.networks.create("back")
            web = await cluster.services.create(
                "web", image="idle", ports=["80"], networks=["back"]
            )
            assert len((await web.wait_converged(timeout=30)).tasks) == 1
            await swarm.advance(30)

    run(main())


def test_threads_take_no_virtual_time_and_keep_their_order():
    async def main():
        ended = []

        async def work(seconds):
            await asyncio.to_thread(time.sleep, seconds)
            ended.append(seconds)

        async with LocalSwarm(1, 0):
            began = now()
            await asyncio.gather(work(0.05), work(0))
            with pytest.raises(ZeroDivisionError):
                await asyncio.to_thread(divmod, 1, 0)
            assert (ended, now()) == ([0.05, 0], began)

    run(main())


def test_a_thread_that_waits_for_virtual_time_is_reported(monkeypatch):
    async def main():
        event = threading.Event()
        asyncio.get_running_loop().call_later(1, event.set)
        try:
            with monkeypatch.context() as patch:
                patch.setattr(event_loop, "THREAD_WAIT_S", 0.01)
                await asyncio.to_thread(event.wait)
        finally:
            event.set()

    with pytest.raises(Unimplemented, match="worker thread has not finished"):
        run(main())


@pytest.mark.long
def test_a_worker_thread_that_computes_may_take_longer_than_one_that_waits(monkeypatch):
    def compute():
        until = time.thread_time() + 1.2
        while time.thread_time() < until:
            pass
        return "done"

    monkeypatch.setattr(event_loop, "THREAD_WAIT_S", 1)
    assert run(asyncio.to_thread(compute)) == "done"


async def in_a_controller(mistake):
    async def reconcile(thing, cluster):
        await mistake()

    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        await swarm.run_on_managers(lambda cluster: cluster.controller(Thing, reconcile))
        await swarm.managers[0].objects(Thing).create("a", Thing())
        await swarm.advance(10)


async def in_a_task(mistake):
    async with LocalSwarm(1, 0, images={"it": lambda task: mistake()}, virtual_time=True) as swarm:
        await swarm.managers[0].services.create("it", image="it")
        await swarm.advance(10)


async def bind_and_ignore_errors():
    with suppress(Exception), socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))


def run_python():
    subprocess.run([sys.executable, "-c", ""], check=True)


async def call_from_a_thread():
    loop = asyncio.get_running_loop()
    thread = threading.Thread(target=loop.call_soon_threadsafe, args=(int,), name="poller")
    thread.start()
    thread.join()


async def sleep_under_asyncio():
    await asyncio.sleep(1)


async def await_a_future():
    future = asyncio.Future(loop=asyncio.BaseEventLoop())
    future.get_loop().close()
    await future


async def sleep_under_trio_in_a_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(trio.sleep(1))  # noqa: ASYNC105


async def sleep_under_trio_in_the_background():
    asyncio.create_task(trio.sleep(1))  # noqa: ASYNC105, RUF006
    await asyncio.sleep(1)
    gc.collect(1)


@pytest.mark.parametrize(
    ("place", "mistake", "message"),
    [
        (
            in_a_controller,
            lambda: asyncio.start_server(print, "127.0.0.1"),
            "create_server.* socket",
        ),
        (in_a_task, lambda: asyncio.create_subprocess_exec(sys.executable), "a subprocess"),
        (in_a_controller, lambda: asyncio.to_thread(run_python), "Popen.* a subprocess"),
        (in_a_controller, bind_and_ignore_errors, r"socket\.bind.*127\.0\.0\.1.* a real socket"),
        (in_a_controller, call_from_a_thread, "the thread 'poller'"),
        (in_a_controller, lambda: trio.sleep(1), r"trio\.sleep at .* needs trio"),  # noqa: ASYNC105
        (in_a_task, trio.sleep_forever, r"trio\.sleep_forever needs trio"),
        (in_a_task, sleep_under_trio_in_a_group, r"trio\.sleep needs trio"),
        (in_a_task, sleep_under_trio_in_the_background, r"trio\.sleep needs trio"),
    ],
)
def test_nondeterministic_operations_fail_the_test_under_asyncio(place, mistake, message):
    with pytest.raises(Unimplemented, match=message):
        run(place(mistake))


@pytest.mark.parametrize(
    ("place", "mistake", "message"),
    [
        (in_a_controller, sleep_under_asyncio, r"asyncio\.sleep at .*test_virtual.* needs asyncio"),
        (in_a_task, lambda: asyncio.sleep(0), r"asyncio\.sleep needs asyncio"),
        (in_a_task, lambda: asyncio.Event().wait(), r"asyncio\.Event\.wait needs asyncio"),
        (in_a_task, await_a_future, "`await future` at .* needs asyncio"),
        (in_a_controller, bind_and_ignore_errors, "a real socket"),
        (in_a_task, lambda: trio.run_process([sys.executable, "-c", ""]), "a subprocess"),  # noqa: ASYNC105
    ],
)
def test_nondeterministic_operations_fail_the_test_under_trio(place, mistake, message):
    with pytest.raises(Unimplemented, match=message):
        trio.run(place, mistake)
    with socket.socket() as listener:  # the restriction ends with the block
        listener.bind(("127.0.0.1", 0))


def test_a_primitive_from_an_earlier_run_ends_the_test():
    event = asyncio.Event()
    run(in_a_controller(event.wait))
    with pytest.raises(Unimplemented, match=r"Event\.wait at .* belongs to another event loop"):
        run(in_a_controller(event.wait))


def test_errors_and_cancellations_leave_the_loop_usable():
    async def main():
        with pytest.raises(KeyError):
            async with LocalSwarm(1, 0):
                raise KeyError
        for seconds in (0, 0.001, 20):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(seconds), LocalSwarm(1, 0) as swarm:
                    await swarm.advance("1h")
        async with LocalSwarm(1, 0):
            with pytest.raises(FailedPrecondition, match="already runs a swarm"):
                await LocalSwarm(1, 0).__aenter__()
        for block in LocalSwarm(virtual_time=False), Cluster.init(executor=CallableExecutor()):
            with pytest.raises(Unimplemented, match="inside the block of a virtual LocalSwarm"):
                await block.__aenter__()

    run(main())


def test_a_swarm_outlasts_one_run_and_stops_with_its_loop():
    swarm, hooks = LocalSwarm(1, 0, virtual_time=True), sys.get_asyncgen_hooks()
    loop = VirtualEventLoop()
    loop.run_until_complete(swarm.__aenter__())
    loop.run_until_complete(swarm.advance(5))
    assert swarm.managers[0].is_leader
    loop.close()
    assert not trio.lowlevel.in_trio_run() and sys.get_asyncgen_hooks() == hooks


def run_pytest(command, directory):
    """Return the output of a pytest that has only the plugins which ``command`` names, and ours."""
    return subprocess.run(
        [sys.executable, "-m", *shlex.split(command), "-p", "pyswarm.testing.plugin"],
        cwd=directory,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    ).stdout


MARKED = """
import asyncio, pytest, sniffio, trio
from pyswarm.testing import LocalSwarm

async def under_faults(library):
    assert sniffio.current_async_library() == library
    async with LocalSwarm(1, 0) as swarm:
        await swarm.advance(1)

@pytest.mark.swarm_faults(seeds=2, loop="asyncio")
async def test_asyncio(swarm_seed, tmp_path):
    await asyncio.sleep(3600)
    await under_faults("asyncio")

class TestClass:
    @pytest.mark.swarm_faults(seeds=1, loop="asyncio")
    async def test_that_fails(self):
        await under_faults("neither")

@pytest.mark.swarm_faults(seeds=1, loop="trio")
async def test_trio():
    await under_faults("trio")
"""

UNDER_TRIO = """
@pytest.mark.swarm_faults(seeds=1)
async def test_trio_by_default():
    await trio.sleep(0)
    await under_faults("trio")
"""

UNDER_PYTEST_ASYNCIO = """
@pytest.mark.swarm_faults(seeds=1)
async def test_asyncio_by_default():
    await asyncio.sleep(3600)
    await under_faults("asyncio")

async def test_unmarked():
    assert "Virtual" not in type(asyncio.get_running_loop()).__name__
"""

UNDER_ANYIO = """
pytestmark = pytest.mark.anyio

@pytest.mark.swarm_faults(seeds=1)
async def test_each_backend(anyio_backend):
    await under_faults(anyio_backend)
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("plugin", "options", "tests", "summary"),
    [
        ("pytest", "", UNDER_TRIO, "1 failed, 4 passed"),
        (
            "pytest_asyncio",
            "-p pytest_asyncio.plugin -p anyio.pytest_plugin -o asyncio_mode=auto",
            UNDER_TRIO + UNDER_PYTEST_ASYNCIO,
            "1 failed, 6 passed",
        ),
        ("anyio", "-p anyio.pytest_plugin", UNDER_ANYIO, "2 failed, 8 passed"),
    ],
    ids=["alone", "pytest-asyncio", "anyio"],
)
def test_the_marker_chooses_the_loop_beside_other_plugins(
    tmp_path, plugin, options, tests, summary
):
    pytest.importorskip(plugin)
    (tmp_path / "test_marked.py").write_text(MARKED + tests)
    output = run_pytest(f"pytest {options}", tmp_path)
    assert f" {summary} in " in output.splitlines()[-1], output
    assert "== 'neither'" in output and "seed0]' --swarm-seed=0" in output


@pytest.fixture
def example(tmp_path):
    for name in "failover_operator.py", "test_failover_operator.py":
        shutil.copy(ROOT / "examples" / name, tmp_path)
    return tmp_path


@pytest.mark.release
def test_the_failover_operator_never_has_two_primaries(example):
    """Ten of the example's 100 seeds keep this test quick."""
    output = run_pytest("pytest --swarm-seeds=10", example)
    assert "= 10 passed in " in output, output


TWO_COMMITS = """\
-    async with cluster.transaction() as tx:  # one commit, so that there are never two primaries
-        tx.services.update(members[0], label_add={"primary": db.name}, env_add="PRIMARY=1")
-        if primary is not None:
-            tx.services.update(primary, label_rm="primary", env_rm="PRIMARY")
+    await members[0].update(label_add={"primary": db.name}, env_add="PRIMARY=1")
+    if primary is not None:
+        await primary.update(label_rm="primary", env_rm="PRIMARY")
"""


@pytest.mark.release
def test_a_failover_in_two_commits_is_caught_and_replayed(example):
    old, new = ("".join(re.findall(rf"(?m)^[{sign}](.*\n)", TWO_COMMITS)) for sign in "-+")
    operator = example / "failover_operator.py"
    assert old in operator.read_text()
    operator.write_text(operator.read_text().replace(old, new))

    output = run_pytest("pytest -x", example)  # only some seeds lose the primary's node for long
    failure = re.search(r"AssertionError: version \d+ has the primaries .*", output)[0]
    replayed = run_pytest(re.search(r"(?m)^pytest .* --swarm-seed=\d+$", output)[0], example)
    assert failure in replayed and "= 1 failed in " in replayed


def test_the_tasks_of_a_fleet_stay_idle_under_asyncio():
    async def main():
        fleet = placement.fleet([placement.node("a")], [placement.service("web", replicas=2)])
        async with LocalSwarm.from_fleet(fleet) as swarm:
            await swarm.advance("10s")
            web = await (await swarm.leader()).services.get("web")
            return len(await web.tasks()), len(await web.running())

    assert run(main()) == (2, 2)


async def advance_until_a_node_is_down(swarm):
    advancing = asyncio.create_task(swarm.advance("1h", faults=True))
    while len(swarm.nodes) == len(swarm.names):  # noqa: ASYNC110
        await asyncio.sleep(0.5)
    return advancing


def test_a_cancelled_advance_undoes_its_faults():
    async def main():
        async with LocalSwarm(managers=1, workers=0, seed=3) as swarm:
            advancing = await advance_until_a_node_is_down(swarm)
            advancing.cancel()
            await asyncio.wait([advancing])
            await swarm.advance("5s")
            await (await swarm.leader()).services.create("web", image="web", replicas=0)

    run(main())


def test_the_block_can_end_while_faults_are_injected():
    async def main():
        async with LocalSwarm(managers=1, workers=0, seed=3) as swarm:
            advancing = await advance_until_a_node_is_down(swarm)
        advancing.cancel()
        await asyncio.gather(advancing, return_exceptions=True)
        assert not swarm.nodes

    run(main())

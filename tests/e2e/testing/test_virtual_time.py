"""Whole swarms in virtual time, and under trio's MockClock."""

from __future__ import annotations

import asyncio
import os
import runpy
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from functools import partial
from pathlib import Path

import psutil
import pytest
import trio
import trio.testing

from pyswarm import CallableExecutor, Cluster
from pyswarm._core.sim.logdisk import LogDisk
from pyswarm.errors import FailedPrecondition, InvalidArgument, Unimplemented
from pyswarm.testing import LocalSwarm, placement

pytestmark = pytest.mark.long

EXAMPLES = Path(__file__).parents[3] / "examples"


async def sleeper(task):
    await trio.sleep_forever()


def virtual(managers=1, workers=0, **options):
    return LocalSwarm(
        managers, workers, **{"images": {"sleeper": sleeper}, "virtual_time": True, **options}
    )


async def story(seed, seconds=30):
    """Return the history of a swarm under faults, and what its tasks saw."""
    seen = []

    async def work(task):
        for _ in range(3):
            await trio.sleep(2)  # the replicas wake at the same time
            seen.append((task.id, trio.current_time()))

    async with virtual(3, 2, images={"work": work}, seed=seed) as swarm:
        await swarm.managers[0].services.create("work", image="work", replicas=6, restart_delay=1)
        await swarm.advance(seconds, faults=True)
    return swarm.history, seen


def test_a_seed_repeats_its_history_and_another_seed_does_not():
    history, seen = trio.run(story, 2)
    assert any(" crash " in line for line in history) and seen
    assert trio.run(story, 2, clock=trio.testing.MockClock(autojump_threshold=0)) == (history, seen)
    assert trio.run(story, 3, 1)[0][:20] != history[:20]


def test_a_seed_repeats_its_history_in_other_processes():
    program = f"import runpy, trio; print(trio.run(runpy.run_path({__file__!r})['story'], 5, 90))"
    outputs = {
        subprocess.check_output(
            [sys.executable, "-c", program], env={**os.environ, "PYTHONHASHSEED": salt}
        )
        for salt in "12"
    }
    assert len(outputs) == 1


async def count_starts(**options):
    """Run a task that lasts 4 s and restarts after 1 s, for 48 s."""
    starts = []

    async def short(task):
        starts.append(trio.current_time())
        task.log("started")
        await trio.sleep(4)

    async with LocalSwarm(1, 0, images={"short": short}, **options) as swarm:
        service = await swarm.managers[0].services.create("s", image="short", restart_delay=1)
        await trio.sleep(48)
        times = sorted([line.time async for line in service.logs()])
    assert times[-1] - times[-2] == pytest.approx(5, abs=0.1)
    return len(starts)


async def test_tasks_and_restart_delays_follow_virtual_time():
    assert await count_starts(virtual_time=True) == 10


def test_tasks_and_restart_delays_follow_a_mock_clock():
    assert trio.run(count_starts, clock=trio.testing.MockClock(autojump_threshold=0)) == 10


async def test_the_swarm_heals_after_a_crash_and_a_partition():
    async with virtual(3, 1) as swarm:
        first = await swarm.leader()
        await first.services.create("web", image="sleeper", replicas=4)
        await swarm.advance(2)
        name = await swarm.crash(first)
        await swarm.advance("15s")
        web = await (await swarm.leader()).services.get("web")
        running = await web.running()
        assert len(running) == 4 and first.node_id not in {task.node_id for task in running}

        await swarm.restart(name)
        second = await swarm.leader()
        swarm.network.isolate(second.addr)
        await swarm.advance(5)
        assert await swarm.leader() is not second


async def test_application_runs_once_per_manager_start():
    starts, running = Counter(), set()

    async def application(cluster):
        starts[cluster.addr] += 1
        running.add(cluster.addr)
        try:
            await trio.sleep_forever()
        finally:
            running.remove(cluster.addr)

    async with virtual(1, 1) as swarm:
        await swarm.run_on_managers(application)
        await swarm.advance(1)
        await swarm.crash("node-1")
        assert not running
        await swarm.restart("node-1")
        assert starts == {"node-1": 2}
        await (await swarm["node-1"].nodes.get("node-2")).promote()
        await swarm.advance(5)
        assert running == {"node-1", "node-2"}
    assert not running


async def test_the_error_of_an_application_ends_the_block():
    async def application(cluster):
        raise KeyError("mistake")

    with pytest.raises(KeyError, match="mistake"):
        async with virtual() as swarm:
            await swarm.run_on_managers(application)
            await swarm.advance(1)


@pytest.mark.parametrize(
    ("interrupt", "error"),
    [(lambda: signal.raise_signal(signal.SIGINT), KeyboardInterrupt), (sys.exit, SystemExit)],
)
@pytest.mark.usefixtures("default_sigint")
def test_an_interruption_while_time_passes_ends_the_block(interrupt, error):
    async def main():
        async with LocalSwarm(1, 1, virtual_time=True) as swarm:
            swarm._world.clock.call_at(trio.current_time() + 1, interrupt)
            await swarm.advance("1m")

    with pytest.raises(error):
        trio.run(main)


def test_ctrl_c_is_deferred_while_a_swarm_begins_to_wait():
    """A task that is interrupted there may be woken after its end, which breaks trio's loop."""
    exposed = set()

    def note_call(frame, event, _):
        is_wait = event == "call" and frame.f_code.co_name == "wait_task_rescheduled"
        if is_wait and not trio.lowlevel.currently_ki_protected():
            exposed.add(trio.lowlevel.current_task().name)

    async def main():
        fleet = placement.fleet(placement.nodes(2), [placement.service("web")])
        async with LocalSwarm.from_fleet(fleet, virtual_time=True):
            await trio.sleep(1)

    sys.setprofile(note_call)
    try:
        trio.run(main)
    finally:
        sys.setprofile(None)
    assert {name.rpartition(".")[2] for name in exposed} == {"main"}  # the program's own sleep


async def test_a_broken_invariant_ends_the_block(monkeypatch):
    with pytest.raises(AssertionError, match=r"seed 4 broke an invariant: promises are on disk"):
        async with virtual(3, seed=4) as swarm:
            monkeypatch.setattr(LogDisk, "_store", lambda *_: None)
            await swarm.managers[0].configs.create("lost", b"x")
            await swarm.advance(1)


async def test_timeouts_inside_the_block_are_virtual_and_those_outside_real():
    clock = trio.lowlevel.current_clock()
    with trio.fail_after(50) as guard:
        deadline = guard.deadline
        async with virtual() as swarm:
            with trio.move_on_after(55) as inner:
                await swarm.advance("1h")
            await trio.testing.wait_all_tasks_blocked()
    assert inner.cancelled_caught and guard.deadline == deadline
    assert trio.lowlevel.current_clock() is clock

    with pytest.raises(trio.TooSlowError), trio.fail_after(0.1):
        async with virtual():
            await trio.sleep_forever()


async def test_the_work_of_a_thread_takes_no_virtual_time():
    async with virtual():
        began = trio.current_time()
        await trio.to_thread.run_sync(time.sleep, 0.05)
        assert trio.current_time() == began


async def test_a_task_that_blocks_is_refused():
    with pytest.raises(Unimplemented, match="wait_stop blocks in real time"):
        async with virtual(images={"plain": lambda task: task.wait_stop(5)}) as swarm:
            await swarm.managers[0].services.create("plain", image="plain")
            await swarm.advance(1)


def test_callers_outside_trio_are_refused():
    async def enter():
        async with virtual():
            pass

    for attempt in (
        lambda: asyncio.run(enter()),
        partial(trio.run, virtual().start),
    ):
        with pytest.raises(Unimplemented, match="under trio"):
            attempt()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"state_dir": "state"}, "state_dir cannot"),
        ({"own_thread": True}, "own_thread cannot"),
        ({"executor": "process"}, 'process" cannot'),
        ({"seed": "7"}, "must be an integer"),
        ({"seed": 7, "virtual_time": False}, "no effect in real time"),
    ],
)
def test_options_that_contradict_each_other_are_refused(options, message):
    with pytest.raises(InvalidArgument, match=message):
        virtual(**options)


async def test_misuse_is_refused():
    with pytest.raises(FailedPrecondition, match="virtual time"):
        _ = LocalSwarm().history
    async with virtual() as swarm:
        for duration in (-1, "soon", float("nan")):
            with pytest.raises(InvalidArgument):
                await swarm.advance(duration)
        with pytest.raises(FailedPrecondition, match="already runs a swarm"):
            await virtual().__aenter__()


def test_real_io_is_refused_under_a_jumping_mock_clock(tmp_path):
    async def enter(block):
        async with block:
            pass

    for block in (
        Cluster.init(state_dir=tmp_path / "state", executor=CallableExecutor()),
        LocalSwarm(1, 0, executor="process"),
    ):
        with pytest.raises(InvalidArgument, match="real time"):
            trio.run(enter, block, clock=trio.testing.MockClock(autojump_threshold=0))
    assert not (tmp_path / "state").exists()


@pytest.mark.swarm_faults(seeds=2)
async def test_a_service_survives_random_faults():
    async with LocalSwarm(images={"sleeper": sleeper}) as swarm:
        await swarm.managers[0].services.create("web", image="sleeper", replicas=5)
        await swarm.advance("2m")
        assert len(swarm.nodes) == 5
        web = await (await swarm.leader()).services.get("web")
        assert len((await web.wait_converged(timeout=60)).tasks) == 5


@pytest.mark.release
def test_the_example_tests_the_database_operator_in_twenty_lines():
    example = EXAMPLES / "test_database_operator.py"
    assert len(example.read_text().splitlines()) <= 20
    options = ["-n0", "-o", f"pythonpath={EXAMPLES}", "--swarm-seed=0"]
    subprocess.run([sys.executable, "-m", "pytest", *options, example], check=True)


def test_controllers_and_filters_repeat_for_a_seed():
    operator = runpy.run_path(str(EXAMPLES / "database_operator.py"))

    async def run():
        calls = []

        def anywhere(node, group):
            calls.append((node.id, group.slot, trio.current_time()))
            return True

        async def reconcile(db, cluster):
            calls.append((db.name, cluster.addr, trio.current_time()))
            return await operator["reconcile"](db, cluster)

        database = operator["Database"]
        async with virtual(3, images={"postgres": sleeper}, filters=[anywhere], seed=1) as swarm:
            await swarm.run_on_managers(lambda cluster: cluster.controller(database, reconcile))
            for name in "abc":
                await swarm.managers[0].objects(database).create(name, database("16"))
            await swarm.advance(30, faults=True)
        return calls, swarm.history

    calls, history = trio.run(run)
    assert {"a", "b", "c"} < {call[0] for call in calls}
    assert trio.run(run) == (calls, history)


MARKED = """
import pytest
from pyswarm.testing import LocalSwarm, placement

@pytest.mark.swarm_faults(seeds=3)
async def test_seeds(swarm_seed):
    async with LocalSwarm(1, 0) as swarm:
        await swarm.advance(1)
        assert swarm_seed != 1, swarm.managers[0].node_id

@pytest.mark.swarm_faults(seeds=1)
async def test_calm(local_swarm):
    async with local_swarm(1, 0):
        pass
"""


def test_the_marker_runs_each_seed_and_prints_a_command_that_replays_a_failure(tmp_path):
    def run(command):
        env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = f"{sys.executable} -m {command} -p pyswarm.testing.plugin --strict-markers"
        done = subprocess.run(
            command, shell=True, cwd=tmp_path, env=env, capture_output=True, text=True
        )
        return done.stdout.splitlines()

    (tmp_path / "test_marked.py").write_text(MARKED)
    lines = run("pytest")
    assert "2 failed, 2 passed" in lines[-1]
    assert any("had no faults" in line for line in lines)
    command = "pytest 'test_marked.py::test_seeds[seed1]' --swarm-seed=1"
    assert command in lines

    replayed = run(command)
    assert " 1 failed in " in replayed[-1]
    assert next(line for line in replayed if "AssertionError: " in line) in lines


def test_an_application_runs_in_the_asyncio_loop_of_a_swarm_in_real_time():
    async def main():
        events = asyncio.Queue()

        async def application(cluster):
            await cluster.wait_ready()
            events.put_nowait("started")
            try:
                await asyncio.sleep(600)
            finally:
                events.put_nowait("cancelled")

        async with LocalSwarm(1, 0) as swarm, asyncio.timeout(60):
            await swarm.run_on_managers(application)
            assert await events.get() == "started"
            await swarm.crash("node-1")
            assert await events.get() == "cancelled"

    asyncio.run(main())


async def test_a_task_on_a_network_opens_no_real_socket():
    seen = []

    async def note(task):
        seen.append(task.env["PYSWARM_DNS"])
        await trio.sleep_forever()

    async with virtual(images={"note": note}) as swarm:
        before = set(psutil.Process().net_connections())
        await swarm["node-1"].networks.create("back")
        await swarm["node-1"].services.create("web", image="note", networks=["back"])
        await swarm.advance(1)
        assert set(psutil.Process().net_connections()) <= before
    assert [one.rpartition(":")[2] for one in seen] == ["53"]


async def test_the_speed_of_reading_a_file_does_not_change_the_history(monkeypatch):
    async def order_of_configs(slow):
        def read_file(kind, path):
            threading.Event().wait(0.1 if path == slow else 0)
            return b"data"

        monkeypatch.setattr("pyswarm._api.sdk.sources._read_file", read_file)
        async with LocalSwarm(1, 0, virtual_time=True, seed=1) as swarm:
            cluster = await swarm.leader()
            async with trio.open_nursery() as nursery:
                for name in "ab":
                    nursery.start_soon(cluster.configs.create, name, Path(name))
            return [(config.id, config.name) for config in await cluster.configs.list()]

    assert await order_of_configs(slow="a") == await order_of_configs(slow="b")

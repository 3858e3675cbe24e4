"""What a pause and a crash do to the applications and the tasks of a node."""

import asyncio
import sys
import threading
from contextlib import contextmanager, suppress
from functools import partial

import pytest
import trio

from pyswarm.errors import FailedPrecondition, LeaseLost
from pyswarm.testing import LocalSwarm, VirtualEventLoop
from support.swarms import until

pytestmark = pytest.mark.long


def run(library, main, *, virtual_time=True):
    if library is trio:
        return trio.run(main)
    with asyncio.Runner(loop_factory=VirtualEventLoop if virtual_time else None) as runner:
        return runner.run(main())


both_libraries = pytest.mark.parametrize("library", [asyncio, trio], ids=["asyncio", "trio"])


@both_libraries
def test_a_paused_holder_takes_one_more_step_before_it_learns_of_its_loss(library):
    steps = []

    async def application(cluster):
        try:
            async with cluster.lock("job", ttl=2) as lease:
                while True:
                    steps.append((cluster.addr, lease.is_held))
                    await library.sleep(3)  # this ends after the lease
        except LeaseLost:
            steps.append((cluster.addr, "lost"))

    async def main():
        async with LocalSwarm(3, 0, virtual_time=True) as swarm:
            await swarm.run_on_managers(application)
            await swarm.advance(1)
            ((holder, _),) = steps
            began = swarm[holder].now()
            assert await swarm.pause(holder, "6s") == holder
            await swarm.advance(1)
            assert swarm[holder].now() - began == pytest.approx(7, abs=0.1)
        return holder, [line.split(maxsplit=1)[1] for line in swarm.timeline]

    holder, timeline = run(library, main)
    assert steps[1][0] != holder
    assert [step for name, step in steps if name == holder] == [True, False, "lost"]
    taken_over = next(line for line in timeline if line.startswith(f"{steps[1][0]} holds lock job"))
    order = [f"test: pause {holder} for 6 s", taken_over, f"resume {holder}"]
    assert [line for line in timeline if line in order] == order


@both_libraries
def test_a_pause_holds_function_tasks_and_wakeups_from_outside(library):
    async def main():
        seen, event = [], library.Event()

        async def work(task):
            await event.wait()
            seen.append("task")

        async def application(cluster):
            await event.wait()
            seen.append("application")

        async def wake_them():
            await library.sleep(1)
            event.set()
            await library.sleep(1)
            seen.append("test")

        async with LocalSwarm(1, 0, images={"work": work}, virtual_time=True) as swarm:
            await swarm.run_on_managers(application)
            await (await swarm["node-1"].services.create("work", image="work")).wait_converged()
            if library is trio:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(wake_them)
                    nursery.start_soon(swarm.pause, "node-1", 1.5)
                    await swarm.pause("node-1", 3)
            else:
                pauses = (swarm.pause("node-1", seconds) for seconds in (1.5, 3))
                await asyncio.gather(wake_them(), *pauses)
            await swarm.advance(0.01)
            return seen

    first, *later = run(library, main)
    assert first == "test" and sorted(later) == ["application", "task"]


@both_libraries
def test_an_application_can_pause_its_own_node(library):
    async def main():
        times = []

        async def application(cluster):
            times.append(cluster.now())
            await swarm.pause(cluster, 2)
            times.append(cluster.now())

        async with LocalSwarm(1, 0, virtual_time=True) as swarm:
            await swarm.run_on_managers(application)
            await swarm.advance(3)
        return times[1] - times[0]

    assert run(library, main) == pytest.approx(2, abs=0.01)


@pytest.mark.parametrize("ending", ["crash", "stop", "cancel", "leave"])
def test_a_pause_ends_early_with_its_node_its_caller_or_its_swarm(ending):
    async def main():
        async with LocalSwarm(1, 0) as swarm:
            await swarm.run_on_managers(lambda cluster: asyncio.sleep(3600))
            pausing = asyncio.create_task(swarm.pause("node-1", "1h"))
            await swarm.advance(1)
            if ending == "cancel":
                pausing.cancel()
            elif ending != "leave":
                await swarm.restart(await getattr(swarm, ending)("node-1"))
            if ending != "leave":
                await (await swarm.leader(timeout=5)).configs.create("works", b"again")
        await asyncio.gather(pausing, return_exceptions=True)
        assert asyncio.get_running_loop().time() < 1024 + 10

    run(asyncio, main)


@both_libraries
def test_a_pause_in_real_time_holds_the_node_and_its_application(library):
    steps = []

    async def application(cluster):
        with suppress(LeaseLost):
            async with cluster.lock("job", ttl=2) as lease:
                while True:
                    steps.append(lease.is_held)
                    await library.sleep(0.05)
        steps.append("lost")

    async def main():
        async with LocalSwarm(1, 0) as swarm:
            await swarm.run_on_managers(application)
            while not steps:
                await library.sleep(0.01)
            await swarm.pause("node-1", 2.1)
            while steps[-1] != "lost":
                await library.sleep(0.01)

    run(library, main, virtual_time=False)
    assert steps[-2] is False


async def test_a_node_in_its_own_thread_refuses_a_pause():
    async with LocalSwarm(1, 0, own_thread=True) as swarm:
        with pytest.raises(FailedPrecondition, match="thread of its own"):
            await swarm.pause("node-1", 1)


@both_libraries
@pytest.mark.parametrize("virtual_time", [True, False])
@pytest.mark.parametrize("ending", ["crash", "stop"])
def test_clean_up_that_waits_completes_only_after_a_clean_stop(library, virtual_time, ending):
    began, books, flushed = set(), set(), set()

    async def flush(name):
        await library.sleep(0)
        flushed.add(name)

    async def serve(name):
        began.add(name)
        try:
            await library.sleep(3600)
        finally:
            books.add(name)
            if library is trio:
                with trio.CancelScope(shield=True):
                    await flush(name)
            else:
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(0.01)
                await asyncio.shield(flush(name))

    async def application(cluster):
        async with cluster.singleton("one", lambda lease: serve("singleton")):
            if library is trio:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(serve, "child")
            else:
                async with asyncio.TaskGroup() as group:
                    group.create_task(serve("child"))

    async def main():
        async with LocalSwarm(1, 0, virtual_time=virtual_time) as swarm:
            await swarm.run_on_managers(application)
            while len(began) < 2:
                await library.sleep(0.01)
            await getattr(swarm, ending)("node-1")
            assert books == began
            await library.sleep(0.05)

    run(library, main, virtual_time=virtual_time)
    assert flushed == (began if ending == "stop" else set())


def test_a_crash_ends_function_tasks_stray_tasks_timers_and_thread_calls():
    survivors, strays = [], []

    async def flush_at_the_end(name):
        try:
            await asyncio.sleep(3600)
        finally:
            await asyncio.to_thread(survivors.append, name)

    async def application(cluster):
        asyncio.get_running_loop().call_later(5, survivors.append, "timer")
        strays.append(asyncio.create_task(flush_at_the_end("stray")))
        await cluster.singleton("started", lambda lease: flush_at_the_end("singleton")).start()

    async def main():
        async with LocalSwarm(1, 0, images={"work": flush_at_the_end}) as swarm:
            await swarm.run_on_managers(application)
            await swarm["node-1"].services.create("work", image="work")
            await swarm.advance(1)
            await swarm.crash("node-1")
            await swarm.advance(10)
            assert strays[0].cancelled() and asyncio.all_tasks() == {asyncio.current_task()}

    run(asyncio, main)
    assert not survivors


@contextmanager
def observed_by(hook):
    """Install a function as profilers do for "profile", or as debuggers and coverage do for
    "trace". Check that it stays installed."""
    get, install = getattr(sys, f"get{hook}", None), getattr(sys, f"set{hook}", None)
    if get is None or get() is not None:  # a real tool observes this run already
        yield
        return
    install(observer := lambda *_: None)
    try:
        yield
        assert get() is observer
    finally:
        install(None)


@pytest.mark.parametrize("hook", [None, "profile", "trace"])
@pytest.mark.parametrize("virtual_time", [True, False])
def test_no_shield_lets_an_application_or_a_function_task_finish_after_a_crash(virtual_time, hook):
    began, survivors = [], []
    sender, receiver = trio.open_memory_channel(10)

    async def flush_at_the_end(_):
        try:
            began.append(True)
            await trio.sleep_forever()
        finally:
            for flush in (
                partial(trio.to_thread.run_sync, survivors.append, "thread"),
                partial(sender.send, "message"),
                partial(trio.sleep, 0.01),
                partial(trio.sleep_until, trio.current_time()),
            ):
                with suppress(trio.Cancelled), trio.move_on_after(5) as scope:
                    scope.shield = True
                    await flush()
                    survivors.append("await")

    async def main():
        images = {"work": flush_at_the_end}
        async with LocalSwarm(1, 0, images=images, virtual_time=virtual_time) as swarm:
            await swarm.run_on_managers(flush_at_the_end)
            await swarm["node-1"].services.create("work", image="work")
            await until(lambda: len(began) == 2)
            with observed_by(hook):
                await swarm.crash("node-1")

    trio.run(main)
    assert not survivors and not receiver.statistics().current_buffer_used


async def test_a_thread_that_outlasts_a_crash_does_not_return_to_its_application():
    steps, has_crashed = [], threading.Event()

    async def application(cluster):
        await trio.to_thread.run_sync(lambda: (steps.append("began"), has_crashed.wait()))
        steps.append("returned")

    async with LocalSwarm(1, 0) as swarm:
        await swarm.run_on_managers(application)
        await until(lambda: bool(steps))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(swarm.crash, "node-1")
            await until(lambda: not swarm.nodes)
            has_crashed.set()
    assert steps == ["began"]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_task_factory_that_hides_tasks_from_a_crash_is_reported(caplog, is_replaced):
    async def main():
        async with LocalSwarm(1, 0):
            if is_replaced:
                asyncio.get_running_loop().set_task_factory(None)

    run(asyncio, main)
    assert ("task factory was replaced" in caplog.text) is is_replaced


@both_libraries
def test_applications_that_fail_together_raise_one_plain_error(library):
    async def application(cluster):
        raise ValueError("a bug")

    async def main():
        async with LocalSwarm(3, 0, virtual_time=True) as swarm:
            await swarm.run_on_managers(application)
            await swarm.advance(1)

    with pytest.raises(ValueError, match="a bug") as caught:
        run(library, main)
    assert sum("also raised ValueError: a bug" in note for note in caught.value.__notes__) == 2

"""Virtual time passes although a task never waits, and under anyio's repeated cancellation."""

import asyncio
import threading
import time

import pytest
import trio

from pyswarm.testing import LocalSwarm, VirtualEventLoop

pytestmark = pytest.mark.long


def run_in_virtual_loop(test):
    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        return runner.run(test())


def test_anyio_cancellation_releases_a_lock_at_the_same_time_as_asyncio():
    anyio = pytest.importorskip("anyio")

    async def ends_at(scope):
        async with LocalSwarm(managers=3, virtual_time=True, seed=1) as swarm:
            cluster = await swarm.leader()

            async def hold():
                async with cluster.lock("order"):
                    await asyncio.sleep(100)

            with pytest.raises(TimeoutError):
                await scope(hold)
            async with cluster.lock("order", timeout=1):
                return asyncio.get_running_loop().time()

    async def with_anyio(work):
        with anyio.fail_after(2):
            await work()

    async def with_asyncio(work):
        async with asyncio.timeout(2):
            await work()

    expected = run_in_virtual_loop(lambda: ends_at(with_asyncio))
    assert run_in_virtual_loop(lambda: ends_at(with_anyio)) == pytest.approx(expected, abs=0.1)


def test_anyio_cancellation_ends_a_call_that_waits_and_a_whole_swarm():
    anyio = pytest.importorskip("anyio")

    async def test():
        with anyio.move_on_after(60) as outer:
            async with LocalSwarm(virtual_time=True, seed=1) as swarm:
                cluster = await swarm.leader()
                async with cluster.lock("order"):
                    with anyio.move_on_after(2) as inner:
                        async with cluster.lock("order"):
                            pass
                    assert inner.cancelled_caught
                    await anyio.sleep_forever()
        assert outer.cancelled_caught

    run_in_virtual_loop(test)


def test_the_clock_waits_for_anyio_threads_whose_results_keep_their_order():
    anyio = pytest.importorskip("anyio")

    async def test():
        async with LocalSwarm(1, 0, virtual_time=True, seed=1):
            loop, finished = asyncio.get_running_loop(), []

            async def work(seconds):
                await anyio.to_thread.run_sync(time.sleep, seconds)
                finished.append(
                    await anyio.to_thread.run_sync(anyio.from_thread.run_sync, loop.time)
                )
                return seconds

            began = loop.time()
            tasks = [asyncio.create_task(work(seconds)) for seconds in (0.06, 0.03, 0)]
            assert [await task for task in asyncio.as_completed(tasks)] == [0.06, 0.03, 0]
            assert finished == [began] * 3

    run_in_virtual_loop(test)


def test_the_clock_waits_for_an_abandoned_anyio_thread_but_not_for_one_of_another_loop():
    anyio = pytest.importorskip("anyio")
    began, released, steps = threading.Event(), threading.Event(), []

    def wait_for_release():
        began.set()
        released.wait()

    def abandoned():
        anyio.from_thread.run_sync(scope.cancel)
        time.sleep(0.02)
        steps.append("thread")

    async def test():
        nonlocal scope
        async with LocalSwarm(1, 0):
            with anyio.CancelScope() as scope:
                await anyio.to_thread.run_sync(abandoned, abandon_on_cancel=True)
            await asyncio.sleep(1)
            steps.append("test")

    scope = None
    other = threading.Thread(target=anyio.run, args=(anyio.to_thread.run_sync, wait_for_release))
    other.start()
    try:
        began.wait()
        run_in_virtual_loop(test)
    finally:
        released.set()
        other.join()
    assert steps == ["thread", "test"]


def test_time_passes_while_an_anyio_thread_waits_for_a_call():
    anyio = pytest.importorskip("anyio")

    async def test():
        async with LocalSwarm(1, 0, virtual_time=True, seed=1) as swarm:
            cluster = await swarm.leader()

            def handler():
                anyio.from_thread.run(asyncio.sleep, 60)
                return anyio.from_thread.run(cluster.secrets.create, "key", "value").name

            return await anyio.to_thread.run_sync(handler)

    assert run_in_virtual_loop(test) == "key"


async def poll_until_locked(library, start):
    async with LocalSwarm(virtual_time=True, seed=1) as swarm:
        cluster, tokens = await swarm.leader(), []

        async def take():
            await library.sleep(0.1)
            async with cluster.lock("order") as lease:
                tokens.append(lease.token)
            tokens.append("released")

        start(take)
        while len(tokens) < 2:
            await library.sleep(0)
        return tokens


def test_an_asyncio_task_that_polls_does_not_stop_the_clock():
    async def test():
        async with asyncio.TaskGroup() as group:
            return await poll_until_locked(asyncio, lambda work: group.create_task(work()))

    assert run_in_virtual_loop(test)[-1] == "released"


async def test_a_trio_task_that_polls_does_not_stop_the_clock():
    async with trio.open_nursery() as nursery:
        assert (await poll_until_locked(trio, nursery.start_soon))[-1] == "released"


def test_a_short_burst_of_rounds_takes_no_time():
    async def test():
        began = asyncio.get_running_loop().time()
        for _ in range(5000):
            await asyncio.sleep(0)
        return asyncio.get_running_loop().time() - began

    assert run_in_virtual_loop(test) == 0

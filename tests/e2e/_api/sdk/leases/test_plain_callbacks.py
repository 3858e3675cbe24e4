"""A plain function on an async cluster runs in a thread, with blocking objects."""

import asyncio
import functools
import threading

import pytest
import trio

from pyswarm import Lease, blocking
from pyswarm.testing import LocalSwarm, VirtualEventLoop
from support.held_objects import Member


def run_asyncio(test, is_virtual):
    with asyncio.Runner(loop_factory=VirtualEventLoop if is_virtual else None) as runner:
        runner.run(test(asyncio.sleep, is_virtual))


def run_trio(test, is_virtual):
    trio.run(test, trio.sleep, is_virtual)


@pytest.fixture(params=[(run, v) for run in (run_asyncio, run_trio) for v in (False, True)])
def run(request):
    run, is_virtual = request.param

    def run_test(test):
        async def main(sleep, is_virtual):
            async def until(condition):
                while not condition():
                    await sleep(0.01)

            async with LocalSwarm(1, 0, virtual_time=is_virtual) as swarm:
                await test(await swarm.leader(), until)

        run(main, is_virtual)

    return run_test


@pytest.mark.parametrize(("method", "count"), [("singleton", ()), ("partitions", (1,))])
def test_a_blocking_loop_works_and_ends_with_its_block(run, method, count):
    rounds = []

    def remind(*arguments):
        while not arguments[-1].wait_lost(0.01):
            rounds.append(threading.current_thread())
        rounds.append("ended")

    async def test(cluster, until):
        async with getattr(cluster, method)("reminders", *count, remind, ttl=300):
            await until(lambda: len(rounds) > 1)
        assert rounds[-1] == "ended" and threading.current_thread() not in rounds

    run(test)


def test_a_plain_reconcile_selector_and_condition_can_call_the_swarm(run):
    def reconcile(member, cluster):
        return {"config": cluster.configs.create(member.name, b"1").name}

    def select(service):
        selected.append(service.tasks())

    async def test(cluster, until):
        member = await cluster.objects(Member).create("a", Member())
        async with cluster.controller(Member, reconcile, watches={"service": select}):
            await member.wait_for(lambda one: one.refresh() is not ... and one.status)
            await cluster.services.create("web", image="web", replicas=0)
            await until(lambda: selected)
        assert (await cluster.configs.get("a")).name == "a" and selected[0] == []

    selected = []
    run(test)


def test_a_function_that_only_calls_an_async_one_gives_it_async_objects(run):
    seen = []

    async def work(lease):
        seen.append((type(lease), threading.current_thread()))

    @functools.wraps(work)
    def decorated(lease):
        assert not isinstance(lease, blocking.Lease)
        return work(lease)

    async def test(cluster, until):
        async with (
            cluster.singleton("a", lambda lease: work(lease)),
            cluster.singleton("b", decorated),
        ):
            await until(lambda: len(seen) == 2)
        assert seen == [(Lease, threading.current_thread())] * 2

    run(test)


def test_a_function_that_returns_a_started_future_is_called_once():
    leases = []

    async def main():
        loop, has_run = asyncio.get_running_loop(), threading.Event()

        def work(lease):
            leases.append(lease)
            has_run.set()

        async with LocalSwarm(1, 0, virtual_time=False) as swarm:
            cluster = await swarm.leader()
            async with cluster.singleton("a", functools.partial(loop.run_in_executor, None, work)):
                await asyncio.to_thread(has_run.wait)
                await asyncio.sleep(0.1)

    asyncio.run(main())
    assert len(leases) == 1

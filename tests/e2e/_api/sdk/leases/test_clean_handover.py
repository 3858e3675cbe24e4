"""A release waits for its lease's tasks, and never ends an inner lock without an error."""

from contextlib import asynccontextmanager, suppress

import pytest
import trio

from pyswarm import DeadlineExceeded, FailedPrecondition, LeaseLost, Unavailable
from pyswarm._api.sdk.leases.locks import Locks
from pyswarm.testing import LocalSwarm
from support.held_objects import Member, intercept, one_node

FLUSH_S = 25  # longer than the ttl, so the lease must be renewed meanwhile
WRITER = {"image": "writer", "stop_grace_period": 60, "constraints": ["node.role==worker"]}
ON_MANAGER = ["node.role==manager"]


@asynccontextmanager
async def writers():
    """Yield a swarm, its leader, and the tasks that are writing."""
    writing = []

    async def writer(task):
        writing.append(task)
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(FLUSH_S)
            writing.remove(task)

    async with LocalSwarm(1, 1, virtual_time=True, images={"writer": writer}) as swarm:
        yield swarm, await swarm.leader(), writing


async def create(lease):
    await lease.cluster.services.create("writer", owner=lease, **WRITER)
    await trio.sleep(2)


async def apply_and_remove(lease):
    service = await lease.cluster.services.apply("writer", owner=lease, **WRITER)
    await trio.sleep(2)
    await service.remove()


async def cancel_a_job(lease):
    with suppress(DeadlineExceeded):
        await lease.cluster.run(["write"], timeout=2, **WRITER)


@pytest.mark.parametrize("work", [create, apply_and_remove, cancel_a_job])
@pytest.mark.parametrize("end", ["return", "raise", "cancel", "release"])
async def test_the_next_holder_begins_after_the_tasks_of_the_last(work, end):
    async def follow():
        async with cluster.lock("database"):
            assert not writing

    async with writers() as (_, cluster, writing), trio.open_nursery() as nursery:
        with suppress(KeyError), trio.CancelScope() as scope:
            async with cluster.lock("database") as lease:
                nursery.start_soon(follow)
                await work(lease)
                assert writing
                if end == "raise":
                    raise KeyError
                if end == "cancel":
                    scope.cancel()
                if end == "release":
                    await lease.release()
                await trio.lowlevel.checkpoint()
        assert not writing


@pytest.mark.parametrize(("method", "count"), [("singleton", ()), ("partitions", (1,))])
async def test_a_cancelled_callback_hands_over_after_its_job(method, count):
    seen = []

    async def first(*arguments):
        await arguments[-1].cluster.run(["write"], **WRITER)

    async def second(*_):
        seen.append(len(writing))

    async with writers() as (swarm, cluster, writing):
        block = getattr(cluster, method)
        await (leaving := block("database", *count, first)).start()
        await swarm.advance(2)
        async with block("database", *count, second):
            assert writing
            await leaving.aclose()
            await swarm.advance(FLUSH_S + 5)
    assert seen == [0]


async def test_a_release_stops_a_job_that_another_task_waits_for():
    async def run():
        with pytest.raises(LeaseLost, match="no longer held"):
            await lease.cluster.run(["write"], **WRITER)

    async with writers() as (_, cluster, writing), trio.open_nursery() as nursery:
        async with cluster.lock("database") as lease:
            nursery.start_soon(run)
            await trio.sleep(2)
            assert writing
        assert not writing


async def test_a_release_does_not_wait_for_a_node_that_is_down_or_for_other_services():
    async with writers() as (swarm, cluster, _):
        async with cluster.lock("database") as lease:
            await apply_and_remove(lease)
            other = await cluster.services.create("writer", image="writer", constraints=ON_MANAGER)
            await swarm.crash(swarm.workers[0])
        assert not await cluster.locks.list()
        assert await other.running()


async def test_a_view_with_a_timeout_keeps_the_lock_in_the_background():
    async with writers() as (_, cluster, writing):
        async with cluster.with_timeout(1).lock("database") as lease:
            await create(lease)
        assert writing
        async with cluster.lock("database"):
            assert not writing


async def test_a_release_without_a_quorum_continues_in_the_background():
    async with LocalSwarm(2, 0, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        (other,) = (one for one in swarm.managers if one is not cluster)
        async with cluster.lock("database", ttl=600) as lease:
            await cluster.services.create("writer", image="writer", owner=lease, replicas=0)
            await swarm.crash(other)
            began_at = trio.current_time()
        assert trio.current_time() - began_at < 10
        await swarm.restart(other)
        async with cluster.lock("database", timeout=60):
            assert not await cluster.services.list()


async def test_an_operator_can_end_the_wait():
    async def revoke():
        await trio.sleep(1)
        await cluster.locks.release("database")

    async with writers() as (_, cluster, writing), trio.open_nursery() as nursery:
        with pytest.raises(LeaseLost, match="operator"):
            async with cluster.lock("database") as lease:
                await create(lease)
                nursery.start_soon(revoke)
        assert writing


async def test_only_a_lasting_refusal_ends_the_wait_early(monkeypatch, caplog):
    calls = intercept(monkeypatch, Locks, "_stop_tasks", Unavailable(""), FailedPrecondition("old"))
    async with writers() as (_, cluster, _):
        async with cluster.lock("database") as lease:
            await create(lease)
        assert len(calls) == 2 and "lock.may-overlap" in caplog.text
        assert not await cluster.locks.list()


@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize("is_object", [False, True])
async def test_an_outer_lock_raises_if_it_ends_an_inner_one(is_early, is_object):
    async with one_node() as (_, cluster, _):
        with pytest.raises(FailedPrecondition, match="queue was released while order"):
            async with cluster.lock("queue") as queue:
                view = queue.cluster
                block = (
                    view.objects(Member).hold("order", Member())
                    if is_object
                    else view.lock("order")
                )
                await block.start()
                if is_early:
                    await queue.release()
                    pytest.fail("the release did not raise")
        with pytest.raises(LeaseLost, match="order is no longer held"):
            await block.aclose()


async def test_locks_that_were_released_or_are_independent_raise_nothing():
    async with one_node() as (_, cluster, _):
        async with cluster.lock("queue") as queue:
            await (await queue.cluster.lock("order-17").start()).release()
            independent = await cluster.lock("order-18").start()
        assert independent.is_held
        await independent.release()


async def test_an_inner_lock_raises_after_its_singleton_was_cancelled():
    inner = []

    async def work(lease):
        inner.append(await lease.cluster.lock("order").start())

    async with one_node() as (swarm, cluster, _):
        async with cluster.singleton("queue", work):
            await swarm.advance(1)
        with pytest.raises(LeaseLost, match="through a lease on the lock queue"):
            await inner[0].release()

"""Locks, fenced writes and singletons. ``test_calling_styles`` covers each kind of caller."""

from __future__ import annotations

import time
from pathlib import Path

import psutil
import pytest
import trio

from pyswarm import Cluster, DeadlineExceeded, InvalidArgument, LeaseLost, Unavailable, blocking
from pyswarm._api.sdk.backends.local.backup import restore
from pyswarm.errors import FailedPrecondition, NotFound
from pyswarm.testing import LocalSwarm
from support.locks import queued
from support.swarms import WAIT_S, one_node, until

TTL = 1.0


async def test_waiters_get_the_lock_in_order_of_arrival_with_growing_tokens() -> None:
    seen = []

    async def take(number: int) -> None:
        async with cluster.lock("migrate") as lease:
            seen.append((number, lease.token))

    async with one_node() as cluster, trio.open_nursery() as nursery, cluster.lock("migrate"):
        for number in range(5):
            nursery.start_soon(take, number)
            await queued(cluster, number + 2)
        assert [one.is_held for one in await cluster.locks.list("migrate")] == [True] + [False] * 5
        assert await cluster.locks.list("other") == []
    assert [number for number, _ in seen] == list(range(5))
    assert [token for _, token in seen] == sorted({token for _, token in seen})


async def test_a_waiter_that_gives_up_leaves_the_queue() -> None:
    async with one_node() as cluster, cluster.lock("migrate") as lease:
        with pytest.raises(DeadlineExceeded, match="held by process"):
            await cluster.lock("migrate", timeout=0).start()
        with pytest.raises(DeadlineExceeded, match=r"not acquired within 0\.05 s"):
            await cluster.lock("migrate", timeout=0.05).start()
        assert [one.token for one in await cluster.locks.list()] == [lease.token]


async def test_a_timeout_is_kept_when_the_swarm_does_not_answer() -> None:
    async with LocalSwarm(3, 0, virtual_time=True) as swarm:
        leader = await swarm.leader()
        swarm.network.isolate(leader.addr)
        began = trio.current_time()
        with pytest.raises(DeadlineExceeded, match="not acquired within 1 s"):
            await leader.lock("migrate", timeout=1).start()
        assert trio.current_time() - began < 2
        swarm.network.heal()
        await swarm.advance(10)
        assert await leader.locks.list() == []


async def test_an_exception_or_a_cancellation_releases_the_lock() -> None:
    async with one_node() as cluster:
        with pytest.raises(KeyError):
            async with cluster.lock("migrate"):
                raise KeyError
        with trio.CancelScope() as scope:
            async with cluster.lock("migrate", timeout=0):
                scope.cancel()
                await trio.sleep_forever()
        assert await cluster.locks.list() == []


async def test_renewals_keep_the_lock_and_are_not_events() -> None:
    async with one_node() as cluster, cluster.events(kinds=["lock"]) as events:
        async with cluster.lock("migrate", ttl=TTL) as lease:
            await trio.sleep(TTL * 1.2)
            assert lease.is_held and (await cluster.locks.list())[0].renewals >= 2
        assert [str(await anext(events)) for _ in range(2)] == [
            "lock migrate was created: the lock was granted",
            "lock migrate was removed: the holder released the lock",
        ]


async def test_nested_leases_need_both_locks() -> None:
    async with one_node() as cluster:
        starting = cluster.lock("outer")
        outer = await starting.start()
        async with outer.cluster.lock("inner") as inner:
            await inner.cluster.configs.create("one", b"1")
            await starting.aclose()
            with pytest.raises(LeaseLost, match="lock outer"):
                await inner.cluster.configs.create("two", b"2")
        assert await cluster.locks.list() == []


@pytest.mark.parametrize(
    ("name", "ttl"),
    [("", 10), (" a", 10), ("a\n", 10), (7, 10), ("a" * 256, 10), ("a", 0), ("a", "25h")],
)
async def test_bad_arguments_are_refused_at_once(name, ttl) -> None:
    async with one_node() as cluster:
        with pytest.raises(InvalidArgument):
            cluster.lock(name, ttl=ttl)
        with pytest.raises(InvalidArgument):
            cluster.singleton(name, print, ttl=ttl)


async def test_paused_holder_detects_its_lost_lease_immediately() -> None:
    async with one_node() as cluster:
        with pytest.raises(LeaseLost, match="could not be renewed"):
            async with cluster.lock("migrate", ttl=0.5) as lease:
                time.sleep(0.5)  # noqa: ASYNC251 (the pause of the whole process)
                assert not lease.is_held


@pytest.mark.long
async def test_an_isolated_holder_is_cancelled_before_its_successor_begins() -> None:
    order = []

    async def succeed(cluster: Cluster) -> None:
        async with cluster.lock("migrate"):
            order.append("successor")

    async with LocalSwarm(3, 0) as swarm:
        leader = await swarm.leader()
        other = next(one for one in swarm.managers if one is not leader)
        async with trio.open_nursery() as nursery:
            with pytest.raises(LeaseLost):
                async with leader.lock("migrate", ttl=2) as lease:
                    nursery.start_soon(succeed, other)
                    await queued(leader, 2)
                    swarm.network.isolate(leader.addr)
                    await trio.sleep_forever()
            order.append("cancelled")
        swarm.network.heal()
        await leader.wait_ready()
        while True:
            try:
                with pytest.raises(LeaseLost):
                    await lease.cluster.configs.create("late", b"1")
                break
            except Unavailable:
                await trio.sleep(0.1)
    assert order == ["cancelled", "successor"]


@pytest.mark.long
async def test_a_lock_survives_its_leader_and_a_worker_stands_by() -> None:
    async with LocalSwarm(3, 1) as swarm:
        leader = await swarm.leader()
        holder = next(one for one in swarm.managers if one is not leader)
        (worker,) = swarm.workers
        with pytest.raises(FailedPrecondition, match="locks need a manager"):
            await worker.lock("migrate").start()
        async with worker.singleton("job", print) as job, holder.lock("migrate") as lease:
            await swarm.crash(leader)
            await swarm.leader()
            await lease.cluster.configs.create("after", b"1")
            assert lease.is_held and not job.is_active


async def test_a_backup_has_the_locks_and_they_expire_after_a_restart(tmp_path: Path) -> None:
    async with one_node(state_dir=tmp_path / "state") as cluster:
        with pytest.raises(LeaseLost):
            async with cluster.lock("migrate", ttl=TTL) as old:
                await cluster.backup(tmp_path / "backup")
                await cluster.crash()
                await trio.sleep_forever()
    await restore(tmp_path / "backup", tmp_path / "restored")
    async with Cluster.open(tmp_path / "restored") as cluster:
        assert [one.token for one in await cluster.locks.list()] == [old.token]
        async with cluster.lock("migrate", timeout=WAIT_S) as new:
            assert new.token > old.token


async def test_a_singleton_runs_once_and_moves_when_its_block_ends() -> None:
    running = []

    async def job(lease) -> None:
        running.append(lease.token)
        try:
            await trio.sleep_forever()
        finally:
            running.remove(lease.token)

    async with one_node() as cluster:
        starting = cluster.singleton("billing", job)
        first = await starting.start()
        await until(lambda: first.is_active)
        async with cluster.singleton("billing", job) as second:
            await queued(cluster, 2)
            (token,) = running
            await starting.aclose()
            await until(lambda: second.is_active)
            assert len(running) == 1 and running[0] > token and not first.is_active
        assert running == [] == await cluster.locks.list()


async def test_a_singleton_is_restarted_after_an_error_but_not_after_it_returns(caplog) -> None:
    began = []

    async def job(lease) -> None:
        began.append(trio.current_time())
        if len(began) < 3:
            raise ValueError("no database")

    async with one_node() as cluster, cluster.events(kinds=["lock"]) as events:
        async with cluster.singleton("billing", job) as singleton:
            await until(lambda: len(began) == 3)
            await trio.sleep(0.2)
            assert singleton.is_active and singleton.failures == 2 and len(began) == 3
        await anext(events)
        failure = await anext(events)
    assert failure.reason == "the singleton's function raised ValueError: no database"
    assert began[1] - began[0] >= 0.1 and began[2] - began[1] >= 0.2
    assert isinstance(singleton.last_error, ValueError)
    assert caplog.text.count("singleton.failed") == 1, "the repetition is only counted"


def test_a_blocking_singleton_keeps_its_lock_until_its_thread_has_stopped() -> None:
    def job(lease: blocking.Lease) -> None:
        while lease.is_held:
            time.sleep(0.01)
        time.sleep(0.05)
        lease.cluster.configs.create("last-words", b"1")

    with blocking.Cluster.init() as cluster:
        with cluster.singleton("billing", job) as singleton:
            while not singleton.is_active:
                time.sleep(0.01)
            time.sleep(0.1)
        assert [one.name for one in cluster.configs.list()] == ["last-words"]
        assert cluster.locks.list() == []


async def holders(cluster: Cluster) -> list[bool]:
    return [one.is_held for one in await cluster.locks.list()]


async def test_a_lock_with_a_limit_has_that_many_holders_with_their_own_fences() -> None:
    async with one_node() as cluster, trio.open_nursery() as nursery:
        blocks = [cluster.lock("crawler", limit=2) for _ in range(3)]
        first, second = await blocks[0].start(), await blocks[1].start()
        with pytest.raises(DeadlineExceeded):
            await cluster.lock("crawler", limit=2, timeout=0).start()
        nursery.start_soon(blocks[2].start)
        await queued(cluster, 3)
        assert await holders(cluster) == [True, True, False] and first.token < second.token
        await blocks[0].aclose()
        assert await holders(cluster) == [True, True]
        await second.cluster.configs.create("page", b"1")
        with pytest.raises(LeaseLost):
            await first.cluster.configs.create("late", b"1")


async def test_callers_with_different_limits_never_exceed_anyones() -> None:
    async def hold(limit: int) -> None:
        async with cluster.lock("data", limit=limit):
            await trio.sleep_forever()

    async with one_node() as cluster, trio.open_nursery() as nursery:
        async with cluster.lock("data"):
            for count, limit in enumerate((3, 3, 2, 9), 2):
                nursery.start_soon(hold, limit)
                await queued(cluster, count)
            assert await holders(cluster) == [True, False, False, False, False]
        assert await holders(cluster) == [True, True, False, False]
        first, second, *_ = await cluster.locks.list()
        assert first.token < second.token
        for limit in 0, 1.5, True, 10**6:
            with pytest.raises(InvalidArgument):
                cluster.lock("data", limit=limit)
        nursery.cancel_scope.cancel()


async def test_an_operator_takes_a_lock_away() -> None:
    async with one_node() as cluster, cluster.events(kinds=["lock"]) as events:
        with pytest.raises(NotFound, match="nobody holds"):
            await cluster.locks.release("migrate")
        with pytest.raises(LeaseLost, match="an operator has released it"):
            async with cluster.lock("migrate", ttl="1h") as lease:
                await cluster.locks.release("migrate")
                async with cluster.lock("migrate", timeout=0):
                    with pytest.raises(LeaseLost):
                        await lease.cluster.configs.create("late", b"1")
        await anext(events)
        assert (await anext(events)).reason == "an operator released the lock"


@pytest.mark.long
async def test_a_lock_without_waiting_gives_up_on_a_suspended_node(monkeypatch) -> None:
    monkeypatch.setattr("pyswarm._api.sdk.leases.locks.TRY_TIMEOUT_S", 0.2, raising=False)
    others = set(psutil.Process().children())
    async with Cluster.init(own_process=True) as cluster:
        [node] = set(psutil.Process().children()) - others
        node.suspend()
        try:
            with trio.fail_after(15), pytest.raises(Unavailable, match="did not answer"):
                async with cluster.lock("migrate", ttl=600, timeout=0):
                    pass
        finally:
            node.resume()
        async with cluster.lock("migrate", timeout=60):  # the abandoned request is released
            pass

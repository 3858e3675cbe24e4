"""How a lease is released without a block, and what ends together with it."""

from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest
import trio

from pyswarm import Cluster, DeadlineExceeded, LeaseLost, PermissionDenied, Unavailable
from pyswarm.errors import FailedPrecondition, NotStarted
from pyswarm.testing import LocalSwarm
from support.calling_styles import caller as caller, daemon, done, entered


@dataclass(frozen=True)
class Note:
    text: str = ""


def test_a_lease_can_be_released_with_and_without_a_block(caller):
    async def behaviour(cluster):
        lock = cluster.lock("deploy")
        for name in "acquire", "release", "locked":
            with pytest.raises(NotStarted, match=r"lease = .*start\(\).*`lease.release\(\)`"):
                getattr(lock, name)
        first = await done(lock.start())
        await done(first.release())
        async with entered(cluster.lock("deploy", timeout=0)) as second:
            await done(first.release())
            assert len(await done(cluster.locks.list())) == 1 and not first.is_held
            await done(second.release())
            third = await done(cluster.lock("deploy", timeout=0).start())
        await done(cluster.locks.release("deploy"))
        with pytest.raises(LeaseLost, match="an operator"):
            await done(third.release())
        await done(third.release())

    caller.run(behaviour)


def test_a_released_lease_is_not_lost_when_its_cluster_closes(caller):
    async def main():
        cluster = await done(caller.start().start())
        async with entered(cluster.lock("deploy")) as lease:
            await done(lease.release())
            await done(cluster.close() if caller.style == "blocking" else cluster.aclose())
            await done(lease.release())
        assert not lease.is_held

    caller.drive(main)


@pytest.mark.parametrize("partitions", [0, 1])
async def test_a_function_that_releases_its_lease_ends_before_it_runs_again(partitions):
    history = []

    async def work(*arguments):
        history.append(arguments[-1].token)
        if len(history) == 1:
            try:
                await arguments[-1].release()
                await trio.sleep_forever()
            finally:
                with trio.CancelScope(shield=True):
                    await arguments[-1].cluster.configs.create("offset", b"1")
                history.append("ended")

    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        block = cluster.partitions("a", 1, work) if partitions else cluster.singleton("a", work)
        async with block as running:
            await swarm.advance(1)
            first, ended, second = history
            assert first < second and ended == "ended" and not running.failures


def test_a_write_that_changes_nothing_is_refused_through_an_ended_lease(caller):
    async def commit_nothing(cluster):
        async with entered(cluster.transaction()):
            pass

    async def behaviour(cluster):
        async with entered(cluster.lock("primary")) as lease:
            notes, services = lease.cluster.objects(Note), lease.cluster.services
            note = await done(notes.apply("note", Note()))
            web = await done(services.apply("web", image="greeter", replicas=0))
            (node,) = await done(lease.cluster.nodes.list())
            writes = [
                lambda: notes.apply("note", Note()),
                lambda: notes.apply("note", Note(), if_version=note.version),
                lambda: services.apply("web", image="greeter", replicas=0),
                lambda: web.scale(0),
                lambda: commit_nothing(lease.cluster),
                note.update,
                node.activate,
                node.promote,
                lease.cluster.rebalance,
            ]
            for write in writes:
                await done(write())
        for write in writes:
            with pytest.raises(LeaseLost):
                await done(write())

    caller.run(behaviour)


async def test_a_write_that_changes_nothing_is_refused_on_a_read_only_connection(tmp_path):
    url = tmp_path / "control.sock"
    async with daemon(tmp_path), Cluster.connect(url) as writer:
        note = await writer.objects(Note).apply("note", Note())
        async with Cluster.connect(url, write=False) as reader:
            for version in None, note.version:
                with pytest.raises(PermissionDenied, match="read-only"):
                    await reader.objects(Note).apply("note", Note(), if_version=version)


@pytest.mark.parametrize(
    ("ending", "error", "message"),
    [("crash", Unavailable, "crashed"), ("release", LeaseLost, "abandoned, because lock migrate")],
)
async def test_a_job_is_stopped_when_the_next_holder_gets_its_lock(ending, error, message):
    stops = []

    async def migration(task):
        try:
            await trio.sleep_forever()
        finally:
            stops.append(trio.current_time())

    async def migrate(task_status):
        with pytest.raises(error, match=message):
            async with holder.lock("migrate", ttl=5) as lease:
                task_status.started(lease)
                await lease.cluster.run(["go"], image="job", constraints=["node.role==worker"])

    async with LocalSwarm(3, 1, images={"job": migration}, virtual_time=True) as swarm:
        leader = await swarm.leader()
        holder = next(one for one in swarm.managers if one.node_id != leader.node_id)
        async with trio.open_nursery() as nursery:
            lease = await nursery.start(migrate)
            await swarm.advance(1)
            await (swarm.crash(holder) if ending == "crash" else lease.release())
            async with leader.lock("migrate"):
                assert await leader.services.list() == []
                await swarm.advance(0.1)
                assert stops


def test_a_lock_that_was_started_through_a_lease_is_released_with_it(caller):
    async def behaviour(cluster):
        with pytest.raises(FailedPrecondition, match="outer was released while inner"):
            async with entered(cluster.lock("outer")) as outer:
                inner = await done(outer.cluster.with_timeout(60).lock("inner", ttl=600).start())
        async with entered(cluster.lock("inner", timeout=10)):
            assert not inner.is_held
        with pytest.raises(LeaseLost, match="inner is no longer held"):
            await done(inner.release())

    caller.run(behaviour)


async def idle(*arguments):
    await trio.sleep_forever()


async def start_blocks(cluster):
    await cluster.singleton("singleton", idle).start()
    await cluster.partitions("partitions", 1, idle).start()
    await cluster.controller(Note, idle).start()
    await cluster.objects(Note).hold("held", Note()).start()
    return await cluster.lock("inner").start()


@pytest.mark.parametrize("ending", ["release", "loss", "before"])
async def test_what_was_started_through_a_lease_ends_with_it(ending):
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        with pytest.raises(LeaseLost if ending == "loss" else FailedPrecondition):
            async with cluster.lock("outer") as outer:
                if ending == "before":
                    await outer.release()
                    inner = await outer.cluster.lock("inner").start()
                else:
                    inner = await start_blocks(outer.cluster)
                    await (cluster.locks.release("outer") if ending == "loss" else outer.release())
                await swarm.advance(4)
        await swarm.advance(1)
        assert [lock.name for lock in await cluster.locks.list()] == [] and not inner.is_held
        with pytest.raises(LeaseLost, match="outer"):
            await inner.release()


async def test_a_lock_that_a_partition_has_started_lasts_until_its_function_has_ended():
    history = []

    async def work(partition, lease):
        inner = await lease.cluster.lock("inner").start()
        history.append("began")
        if len(history) == 1:
            with trio.CancelScope(shield=True):
                await lease.release()
                await trio.sleep(1)
            history.append(inner.is_held)

    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        async with swarm.managers[0].partitions("work", 1, work):
            await swarm.advance(3)
        assert history == ["began", True, "began"]


async def test_a_lost_partition_ends_what_it_has_started_even_if_its_function_hangs():
    started = []

    async def work(partition, lease):
        if not started:
            await (singleton := lease.cluster.singleton("singleton", idle)).start()
            started.extend([lease, singleton, await lease.cluster.lock("inner").start()])
            with trio.CancelScope(shield=True):
                await trio.sleep(5)

    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        async with cluster.partitions("work", 1, work):
            await swarm.advance(1)
            lease, singleton, inner = started
            await lease.cluster.locks.release("work")  # a write may end its own lease
            await swarm.advance(1)
            assert not inner.is_held and not lease._dependents._blocks
            await singleton.aclose()


async def test_views_share_one_lease_for_their_holds_but_keep_their_own_limits():
    async with LocalSwarm(3, 0, virtual_time=True) as swarm, AsyncExitStack() as stack:
        cluster = await swarm.leader()
        lease = await stack.enter_async_context(cluster.lock("outer"))
        limited, fenced, plain = [
            await stack.enter_async_context(view.objects(Note).hold(f"n{number}", Note()))
            for number, view in enumerate([cluster.with_timeout(0.2), lease.cluster, cluster])
        ]
        await lease.release()
        assert len(await cluster.locks.list()) == 1
        with pytest.raises(LeaseLost):
            await fenced.update(Note("late"))
        with pytest.raises(LeaseLost):
            await stack.enter_async_context(lease.cluster.objects(Note).hold("late", Note()))
        await plain.update(Note("fine"))
        swarm.network.isolate(cluster)
        with pytest.raises(DeadlineExceeded, match=r"0\.2 s"):
            await limited.update(Note("slow"))
        swarm.network.heal()


async def test_nothing_is_left_of_the_holds_with_computed_ttls():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        for ttl in 10, 11:
            async with cluster.objects(Note).hold("note", Note(), ttl=ttl):
                pass
        await swarm.advance(1)
        assert not cluster._holds._sessions

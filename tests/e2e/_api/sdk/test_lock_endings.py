"""How a lease is released without a block, and what ends together with it."""

from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest
import trio

from pyswarm import DeadlineExceeded, LeaseLost, Unavailable
from pyswarm.errors import NotStarted
from pyswarm.testing import LocalSwarm
from support.calling_styles import caller as caller, done, entered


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

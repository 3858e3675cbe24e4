"""A manager serves callers with limited rights only while it would know of their removal."""

from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm import Cluster, PeerUnreachable, Unavailable
from pyswarm._core.node.manager import Manager
from pyswarm.testing import LocalSwarm
from support.credentials import REPORTS, Flag


@asynccontextmanager
async def swarm_with_task(seed):
    """Yield a swarm in virtual time, and a function that connects as a task on its worker."""
    orders, received = trio.open_memory_channel(0)

    async def connect(task):
        async def stay_connected(answers):
            try:
                async with Cluster.connect() as cluster:
                    await answers.send(cluster)
                    await trio.sleep_forever()
            except PeerUnreachable as error:
                await answers.send(error)

        async with trio.open_nursery() as nursery:
            async for answers in received:
                nursery.start_soon(stay_connected, answers)

    async def connection(to=None):
        while True:  # the node offers the managers in turn
            answers, answered = trio.open_memory_channel(1)
            await orders.send(answers)
            if isinstance(limited := await answered.receive(), Exception):
                raise limited
            if to is None or limited.node_id == to.node_id:
                return limited

    async with LocalSwarm(3, 1, images={"task": connect}, virtual_time=True, seed=seed) as swarm:
        await swarm.managers[0].services.create(
            "task", image="task", grants=REPORTS, constraints=["node.role==worker"]
        )
        await swarm.advance("2s")
        yield swarm, connection


async def roles(swarm):
    leader = await swarm.leader()
    return leader, *(manager for manager in swarm.managers if manager is not leader)


def drop_messages(monkeypatch, node, is_dropped):
    """Make a manager ignore some of the Raft messages that reach it."""
    receive, manager = Manager.receive, node._backend.node.machine.manager

    def filtered(self, peer, message, *rest):
        if self is not manager or not is_dropped(message):
            receive(self, peer, message, *rest)

    monkeypatch.setattr(Manager, "receive", filtered)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["deposed leader", "lagging follower"])
async def test_a_manager_that_may_miss_a_removal_ends_its_connections(fault, monkeypatch):
    async with swarm_with_task(6730001) as (swarm, connection):
        leader, follower, third = await roles(swarm)
        faulty = leader if fault == "deposed leader" else follower
        limited = await connection(faulty)
        async with (
            limited.lock("reports/x", ttl=5) as lease,
            limited.objects(Flag).cache() as flags,
        ):
            events = limited.events(kinds=["node"])
            await limited.wait_ready()
            if fault == "lagging follower":
                drop_messages(monkeypatch, faulty, lambda message: getattr(message, "entries", ()))
                await leader.objects(Flag).create("missed", Flag())
            else:
                for other in {leader, follower, third} - {faulty}:
                    swarm.network.cut(faulty, other)
            with trio.fail_after(2), pytest.raises(Unavailable):
                await anext(events)
            await third.objects(Flag).create("later", Flag())
            await swarm.advance("4s")
            assert lease.is_held and "later" in flags and limited.node_id != faulty.node_id
        assert faulty.node_id not in [(await connection()).node_id for _ in range(2)]


@pytest.mark.long
async def test_an_election_ends_no_connection_and_a_lost_quorum_only_interrupts_it():
    async with swarm_with_task(6730002) as (swarm, connection):
        leader, follower, third = await roles(swarm)
        limited, idle = await connection(follower), await connection(follower)
        flags = limited.objects(Flag)
        async with limited.lock("reports/x") as lease, flags.watch() as watch:
            events = limited.events(kinds=["resource"])
            await limited.wait_ready()
            await swarm.crash(leader)
            await third.objects(Flag).create("elected", Flag())
            assert (await anext(events)).name == "Flag/elected"
            assert (await anext(watch)).name == "elected"

            swarm.network.cut(follower, third)
            await swarm.advance("2s")
            with trio.move_on_after(2):
                await flags.list(stale=True)
                pytest.fail("a manager without a quorum has answered")
            swarm.network.heal()
            await swarm.advance("1s")
            await third.objects(Flag).create("healed", Flag())
            with trio.fail_after(0.5):
                assert (await anext(watch)).name == "healed"
            await swarm.advance("5s")
            assert lease.is_held and idle._backend.connection._outgoing is None
            assert len(await idle.objects(Flag).list()) == 2
        swarm.network.cut(follower, third)
        with pytest.raises(PeerUnreachable, match="cannot confirm"):
            await connection()

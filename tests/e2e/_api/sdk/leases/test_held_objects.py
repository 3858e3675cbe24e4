"""Objects that exist for as long as a block and its process."""

import asyncio
from contextlib import AsyncExitStack

import pytest
import trio

import pyswarm
from pyswarm import AlreadyExists, Cluster, DeadlineExceeded, InvalidArgument, LeaseLost, blocking
from pyswarm.testing import LocalSwarm
from support.held_objects import Member, names, one_node


async def test_held_objects_share_a_lease_and_end_with_their_blocks():
    async with one_node() as (swarm, cluster, members), AsyncExitStack() as stack:
        for name in "ab":
            await stack.enter_async_context(cluster.objects(Member).hold(name, Member()))
        async with members.hold("c", Member(), labels={"zone": "a"}) as me:
            await swarm.advance(30)
            await me.update(Member(3))
            assert [one.spec for one in await members.list(label="zone=a")] == [Member(3)]
            assert me.is_held
            assert len(await cluster.locks.list()) == 1
        assert not me.is_held
        assert await names(members) == ["a", "b"]
        await stack.aclose()
        assert await members.list() == await cluster.locks.list() == []


async def test_holders_of_a_name_take_turns_in_order_of_arrival():
    order = []

    async def hold(number):
        async with members.hold("one", Member(number), ttl=5 + number):
            order.append((await members.get("one")).spec.load)
            await trio.sleep(20)

    async with one_node() as (swarm, _, members), trio.open_nursery() as nursery:
        for number in range(4):
            nursery.start_soon(hold, number)
            await swarm.advance(1)
            for timeout in 0, 0.5:
                with pytest.raises(DeadlineExceeded):
                    async with members.hold("one", Member(), timeout=timeout):
                        pass
    assert order == [0, 1, 2, 3]


async def test_a_refused_hold_leaves_nothing_behind():
    def positive(spec, request):
        if spec.load < 0:
            raise InvalidArgument("negative load")

    async with one_node(admission=[pyswarm.admit(Member, positive)]) as (_, cluster, members):
        await members.create("plain", Member())
        for name, load, error in ("plain", 0, AlreadyExists), ("new", -1, InvalidArgument):
            with pytest.raises(error):
                async with members.hold(name, Member(load)):
                    pass
        assert (await names(members), await cluster.locks.list()) == (["plain"], [])


async def test_removing_a_held_object_ends_only_its_own_block():
    async with one_node() as (_, _, members), members.hold("a", Member()) as a:
        with pytest.raises(LeaseLost, match="Member b is no longer held: it was removed"):
            async with members.hold("b", Member()):
                await (await members.get("b")).remove()
                await trio.sleep_forever()
        assert a.is_held


async def test_a_hold_that_is_cancelled_at_any_moment_leaves_no_object():
    async with LocalSwarm(3, 0, virtual_time=True, seed=1) as swarm:
        members = next(one for one in swarm.managers if not one.is_leader).objects(Member)
        async with members.hold("stays", Member()):
            for step in range(40):
                with trio.move_on_after(step * 0.001):
                    async with members.hold("brief", Member()):
                        await trio.sleep_forever()
                await swarm.advance(0.2)
                assert await names(members) == ["stays"]


async def test_the_object_of_a_crashed_process_goes_with_what_it_owns():
    async def reconcile(member, cluster):
        if not await cluster.configs.list():
            await cluster.configs.create("route", b"x")

    async def application():
        with pytest.raises(LeaseLost):
            async with victim.objects(Member).hold("a", Member(), ttl=5):
                await trio.sleep_forever()

    async with LocalSwarm(3, 0, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        victim = next(one for one in swarm.managers if not one.is_leader)
        async with cluster.controller(Member, reconcile), trio.open_nursery() as nursery:
            nursery.start_soon(application)
            await swarm.advance(10)
            await swarm.crash(victim)
            await swarm.advance(2)
            assert await names(cluster.configs) == ["route"]
            await swarm.advance(4)
            assert await names(cluster.configs) == await names(cluster.objects(Member)) == []


def test_objects_can_be_held_from_asyncio_and_from_blocking_code():
    async def main():
        async with Cluster.init() as cluster:
            members = cluster.objects(Member)
            with pytest.raises(LeaseLost):
                async with members.hold("a", Member()) as me:
                    await me.remove()
                    await asyncio.Event().wait()

    asyncio.run(main())
    with blocking.Cluster.init() as cluster:
        members = cluster.objects(Member)
        with members.hold("a", Member()) as me:
            me.update(Member(1))
            assert not me.wait_lost(0)
            assert members.get("a").spec == Member(1)
        assert members.list() == []

"""``objects.cache()``: a mapping that a watch keeps current."""

import asyncio
import copy
import sys
import threading
from collections.abc import Mapping
from dataclasses import dataclass

import pytest
import trio

import pyswarm
from pyswarm import (
    Cluster,
    DeadlineExceeded,
    FailedPrecondition,
    MemoryNetwork,
    Unavailable,
    UndecodableObject,
    blocking,
)
from support.calling_styles import caller as caller, done, entered
from support.object_caches import Flag, follower_of, virtual
from support.swarms import executor

pytestmark = pytest.mark.long


@pyswarm.kind("Flag", version=2, upgrade=lambda stored, _: {"text": str(stored["value"])})
@dataclass
class NewFlag:
    text: str


async def test_a_cache_is_filled_on_entry_and_follows_every_kind_of_change():
    async with virtual() as (swarm, _, objects):
        first = await objects.create("Dark-Mode", Flag(1))
        async with objects.cache() as flags:
            assert isinstance(flags, Mapping)
            assert flags == dict(flags) == {"Dark-Mode": Flag(1)}
            assert flags.get("Dark-Mode") is flags["Dark-Mode"]
            assert ("Dark-Mode" in flags, "dark-mode" in flags, 1 in flags) == (True, False, False)
            assert flags.get("other", 5) == flags.get(["no name"], 5) == 5
            before = flags.snapshot()
            await first.remove()
            await objects.create("dark-mode", Flag(2))
            async with objects.hold("held", Flag(3)):
                await swarm.advance(0.1)
                assert flags == {"dark-mode": Flag(2), "held": Flag(3)}
            await flags.sync()
            with pytest.raises(KeyError, match="held"):
                flags["held"]
            await swarm.advance(10)
            assert flags.stale_since is None
            assert before == copy.deepcopy(before) == {"Dark-Mode": Flag(1)}
            assert before["Dark-Mode"] == Flag(1)
            assert "dark-mode" in flags.keys()  # noqa: SIM118
        assert flags == {"dark-mode": Flag(2)}
        assert flags.stale_since is not None
        with pytest.raises(FailedPrecondition, match="is closed"):
            await flags.sync()


async def test_objects_enter_and_leave_a_selection_and_labels_keep_the_spec():
    async with virtual() as (_, _, objects), objects.cache(label="team=shop") as flags:
        handle = await objects.create("a", Flag(1))
        seen = []
        for labels in {"team": "shop"}, {"team": "shop", "x": "y"}, {"team": "ads"}:
            await handle.update(labels=labels)
            await flags.sync()
            seen.append(flags.get("a"))
        assert seen == [Flag(1), Flag(1), None]
        assert seen[0] is seen[1]


async def test_a_transaction_may_replace_an_object_with_a_namesake():
    async with virtual() as (_, cluster, objects), objects.cache() as flags:
        old = await objects.create("a", Flag(1))
        async with cluster.transaction() as tx:
            tx.objects(Flag).remove(old)
            tx.objects(Flag).create("A", Flag(2))
        await flags.sync()
        assert flags == {"A": Flag(2)}


async def test_an_undecodable_object_affects_only_its_own_key():
    async with virtual() as (_, cluster, objects):
        upgraded = cluster.objects(NewFlag)
        for name in "ab":
            await objects.create(name, Flag(1))
        async with objects.cache() as old, upgraded.cache() as new:
            await upgraded.apply("b", NewFlag("x"))
            await old.sync()
            await new.sync()
            assert new == {"a": NewFlag("1"), "b": NewFlag("x")}
            assert (dict(old), len(old), "b" in old) == ({"a": Flag(1)}, 1, False)
            assert list(old.undecodable) == ["b"]
            assert "b" in old.undecodable and "B" not in old.undecodable
            for read in old.__getitem__, old.get, old.snapshot().get:
                with pytest.raises(UndecodableObject, match="stored as version 2"):
                    read("b")
            assert (old.get("a"), "a" in old, old.get("c"), old.get(1)) == (
                Flag(1),
                True,
                None,
                None,
            )
            await (await upgraded.get("b")).remove()
            await old.sync()
            assert (old.get("b"), "b" in old, old.get(1)) == (None, False, None)
            await objects.create("b", Flag(2))
            await old.sync()
            assert (old["b"], old.get("b"), old.undecodable) == (Flag(2), Flag(2), {})


async def test_a_cache_that_falls_behind_the_history_lists_again(caplog):
    async with virtual() as (_, cluster, objects):
        gone = await objects.create("gone", Flag())
        await objects.create("kept", Flag())
        async with objects.cache() as flags:
            kept = flags["kept"]
            cluster._backend.store._history.changes_max = 0
            await gone.remove()
            await objects.create("new", Flag(1))
            await cluster.configs.create("unrelated", b"x")
            await flags.sync(timeout=0.5)
            assert flags == {"kept": Flag(), "new": Flag(1)}
            assert flags["kept"] is kept
            assert "watch.resynchronized" in caplog.text


async def test_a_cache_follows_a_new_leader_and_serves_without_a_quorum():
    async with virtual(3) as (swarm, leader, _):
        cluster = follower_of(swarm)
        objects = cluster.objects(Flag)
        async with objects.cache() as flags:
            await leader.objects(Flag).create("a", Flag(1))
            await flags.sync()
            assert flags["a"] == Flag(1)
            crashed = await swarm.crash(leader)
            await objects.apply("a", Flag(2))
            await flags.sync()
            assert (flags["a"], flags.stale_since) == (Flag(2), None)

            lost_at = cluster.now()
            await swarm.crash(next(one for one in swarm.managers if one is not cluster))
            await swarm.advance(10)
            assert flags["a"] == Flag(2)
            assert flags.stale_since == pytest.approx(lost_at, abs=2)
            with pytest.raises(Unavailable):
                await flags.sync()
            with pytest.raises(DeadlineExceeded, match="not up to date within 1 s"):
                await objects.cache(timeout="1s").__aenter__()

            await swarm.restart(crashed)
            await swarm.advance(5)
            assert flags.stale_since is None

            await swarm.crash(cluster)
            await swarm.advance(0.1)
            with pytest.raises(Unavailable, match="can no longer be updated"):
                flags["a"]
            assert flags.stale_since is not None
            with pytest.raises(Unavailable):
                await flags.sync()


async def test_a_cache_outlasts_a_demotion_of_its_node():
    async with virtual(3) as (swarm, leader, objects):
        cluster = follower_of(swarm)
        async with cluster.objects(Flag).cache() as flags:
            await (await leader.nodes.get(cluster.node_id)).demote()
            await swarm.advance(10)
            await objects.create("a", Flag(1))
            assert flags.stale_since is not None
            await (await leader.nodes.get(cluster.node_id)).promote()
            await swarm.advance(10)
            assert (flags, flags.stale_since) == ({"a": Flag(1)}, None)


def test_threads_see_whole_transactions_and_never_an_earlier_state():
    copies = [dict, lambda flags: {**flags}, lambda flags: dict(flags.items())]
    problems, finished = [], threading.Event()

    def read(make_copy):
        last = 0
        while not finished.wait(0.0001):
            try:
                seen = make_copy(flags)
                (value,) = {flag.value for flag in seen.values()}
                assert seen.keys() == {*"abcdefgh", f"only-{value}"}
                assert last <= value <= flags["a"].value <= (last := flags["h"].value)
            except Exception as problem:
                problems.append(problem)

    interval = sys.getswitchinterval()
    with blocking.Cluster.init(executor=executor(), network=MemoryNetwork()) as cluster:
        objects = cluster.objects(Flag)
        for name in *"abcdefgh", "only-0":
            objects.create(name, Flag(0))
        flags = objects.cache().start()
        threads = [threading.Thread(target=read, args=[one]) for one in copies]
        sys.setswitchinterval(1e-5)
        try:
            for thread in threads:
                thread.start()
            for value in range(1, 20):
                *handles, only = objects.list()
                with cluster.transaction() as tx:
                    for handle in handles:
                        tx.objects(Flag).update(handle, Flag(value))
                    tx.objects(Flag).remove(only)
                    tx.objects(Flag).create(f"only-{value}", Flag(value))
        finally:
            sys.setswitchinterval(interval)
            finished.set()
            for thread in threads:
                thread.join()
        assert not problems
        names = list(flags.keys())  # unlike a copy, this does not affect later lookups
        objects.apply(names[0], Flag(-1))
        flags.sync()
        assert (flags[names[0]], flags.stale_since) == (Flag(-1), None)
        assert isinstance(flags, blocking.ObjectCache)
        flags.close()
        assert repr(flags) == "<ObjectCache Flag: 9 objects, stale>"


def test_a_cache_works_for_every_kind_of_caller(caller):
    async def behaviour(cluster):
        objects = cluster.objects(Flag)
        await done(objects.create("a", Flag(1)))
        async with entered(objects.cache()) as flags:
            await done(objects.create("b", Flag(2)))
            await done(flags.sync())
            assert (flags, flags.stale_since) == ({"a": Flag(1), "b": Flag(2)}, None)

    caller.run(behaviour)


def test_a_started_cache_outlasts_its_cluster():
    async def main():
        async with Cluster.init(executor=executor(), network=MemoryNetwork()) as cluster:
            flags = await cluster.objects(Flag).cache().start()
            await cluster.objects(Flag).create("a", Flag(1))
            await flags.sync()
        assert flags == {"a": Flag(1)}
        assert flags.stale_since is not None
        await flags.aclose()

    asyncio.run(main())


async def test_an_error_in_the_block_is_raised_as_it_is():
    async with virtual() as (_, _, objects):
        with pytest.raises(KeyError):
            async with objects.cache() as flags:
                await trio.sleep(1)
                flags["missing"]

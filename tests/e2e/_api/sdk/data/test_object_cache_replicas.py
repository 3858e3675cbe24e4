"""Caches on real replicas and their clients, while the swarm's history is cut short or replaced."""

from contextlib import AsyncExitStack

import pytest
import trio

from pyswarm import Cluster
from pyswarm._core.node.members import divergence
from pyswarm._core.replicas import supervisor
from pyswarm.model import replace
from support.recovery import SECRET, Note, replicas, write

pytestmark = pytest.mark.long


async def test_caches_serve_without_a_quorum_and_follow_a_recovery():
    async with replicas(None, 3) as group, AsyncExitStack() as stack:
        client = await stack.enter_async_context(Cluster.connect(group.url, secret=SECRET))
        await write(group, "kept")
        caches = [
            await stack.enter_async_context(one.objects(Note).cache())
            for one in (client, group.running[2])
        ]
        await group.crash(0, 1)
        await group.until(lambda: all(cache.stale_since for cache in caches))
        assert caches == [{"kept": Note("kept")}] * 2
        await client.recover()
        await write(group, "new")
        for cache in caches:
            await cache.sync()
            assert (set(cache), cache.stale_since) == ({"kept", "new"}, None)


async def test_a_cache_drops_the_writes_that_a_recovery_has_lost(tmp_path, monkeypatch):
    monkeypatch.setattr(supervisor, "WATCH_EVERY_S", 0.2)
    async with replicas(tmp_path, 3) as group:
        await group.crash(0, 1)
        await group.running[2].recover()
        await write(group, "new")
        await group.crash(2)
        await group.start(0, 1)
        for number in range(30):  # the fork's versions overtake those of the recovered swarm
            await write(group, f"forked-{number}")
        async with group.running[0].objects(Note).cache() as notes:
            assert len(notes) == 30
            await group.start(2)
            with trio.fail_after(60):
                while len(notes) == 30:  # noqa: ASYNC110
                    await trio.sleep(0.01)
            assert notes == {"new": Note("new")}


async def test_a_cache_is_repaired_when_its_replica_joins_again(tmp_path, monkeypatch):
    monkeypatch.setattr(divergence, "PAUSE_MIN_CHECKS", 2)
    async with replicas(tmp_path, 3) as group:
        await write(group, "a")
        cluster = next(one for one in group.running.values() if not one.is_leader)
        node_id, rows = cluster.node_id, cluster._backend.store._tables["resource"].rows
        for id, resource in rows.items():
            if resource.spec.kind == "Note":
                rows[id] = replace(resource, spec=replace(resource.spec, payload=b'{"text":"bad"}'))
        async with cluster.objects(Note).cache() as notes:
            await group.until(lambda: cluster.node_id != node_id and notes["a"] == Note("a"))
            await cluster.objects(Note).create("b", Note("b"))
            await notes.sync()
            assert (set(notes), notes.stale_since) == ({"a", "b"}, None)

"""A leader frees the memory of a client that has left, without the garbage collector."""

import gc
import weakref

import pytest
import trio

from pyswarm import Grants
from pyswarm._api.control import server
from pyswarm._io.host import collector
from support.replicas import SECRET, connect, running
from support.swarms import one_node, until


@pytest.mark.parametrize("is_limited", [False, True], ids=["secret", "credential"])
async def test_a_closed_connection_is_in_no_reference_cycle(tmp_path, monkeypatch, is_limited):
    alive, serve = weakref.WeakSet(), server.ControlServer.serve_frames

    async def record(self, frames, *rest):
        alive.add(frames)
        await serve(self, frames, *rest)

    monkeypatch.setattr(server.ControlServer, "serve_frames", record)
    async with running(tmp_path, 1) as swarm:
        credential = await swarm.running[0].credentials.create("app", Grants(locks=["*"]))
        gc.disable()
        try:
            secret = credential if is_limited else SECRET
            async with connect(*swarm.addrs, secret=secret) as client, client.lock("deploy"):
                assert alive
            await until(lambda: not alive)
        finally:
            gc.enable()


async def test_the_only_manager_collects_frozen_garbage(monkeypatch):
    monkeypatch.setattr(collector, "FREEZE_EVERY_S", 0.01)
    monkeypatch.setattr(gc, "collect", lambda: 0)  # it would take seconds in a test run
    monkeypatch.setattr(gc, "unfreeze", (thawed := trio.Event()).set)
    async with one_node(tune_gc=True) as cluster:
        assert cluster.is_leader
        monkeypatch.setattr(collector, "THAW_EVERY_S", 0.0)
        await until(thawed.is_set)

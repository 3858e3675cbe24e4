"""The dashboard's feed outlives its viewers and its own errors."""

from __future__ import annotations

from contextlib import aclosing

import pytest
import trio

from pyswarm._api.web.feed import Feed
from pyswarm._api.web.overview import Overview
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.virtual_time


async def receive(events, kind):
    """Return the next server-sent event of this kind."""
    async for event in events:
        if event.startswith(f"event: {kind}\n".encode()):
            return event
    pytest.fail(f"the feed ended without an event {kind!r}")


async def test_a_viewer_may_leave_while_a_message_is_sent():
    feed = Feed(lambda: None)

    async def view(task_status):
        with trio.CancelScope() as scope:
            async with aclosing(feed.watch()) as events:
                await anext(events)
                task_status.started(scope)
                async for _ in events:
                    pass

    for _ in range(30):  # trio runs the tasks of one iteration in a random order
        async with trio.open_nursery() as nursery:
            (await nursery.start(view)).cancel()
            while nursery.child_tasks:
                feed._send(b"change")
                await trio.lowlevel.checkpoint()
    assert not feed._viewers


async def test_a_stopped_node_does_not_claim_that_the_swarm_has_no_leader():
    async with LocalSwarm(managers=3, workers=0) as swarm, trio.open_nursery() as nursery:
        cluster = swarm["node-1"]
        feed = Feed(lambda: cluster)
        nursery.start_soon(feed.run)
        async with aclosing(feed.watch()) as events:
            await receive(events, "all")
            await swarm.stop("node-1")
            with trio.fail_after(30):
                while b"serves this dashboard has stopped" not in await receive(events, "trouble"):
                    pass
        nursery.cancel_scope.cancel()


async def test_an_internal_error_is_reported_and_the_feed_starts_again(monkeypatch, caplog):
    async with LocalSwarm(managers=1, workers=0) as swarm, trio.open_nursery() as nursery:
        feed = Feed(lambda: swarm["node-1"])
        nursery.start_soon(feed.run)
        async with aclosing(feed.watch()) as events:
            await receive(events, "all")
            with monkeypatch.context() as patch:
                patch.setattr(Overview, "take", lambda _: 1 / 0)
                assert b"an internal error" in await receive(events, "trouble")
            assert b"node-1" in await receive(events, "all")
        nursery.cancel_scope.cancel()
    assert "ZeroDivisionError" in caplog.text

"""A ``LocalSwarm`` that is started without a block."""

from contextlib import suppress

import pytest
import trio
import trio.testing

from pyswarm import Cancelled, FailedPrecondition, LocalSwarm


async def test_closing_during_the_start_stops_all_nodes():
    swarm = LocalSwarm(managers=1, workers=1)

    async def start():
        with suppress(Cancelled):
            await swarm.start()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(start)
        await trio.testing.wait_all_tasks_blocked()
        await swarm.aclose()
    assert swarm.nodes == ()


async def test_a_second_start_is_refused_and_leaves_the_swarm_running():
    swarm = await LocalSwarm(managers=1, workers=0).start()
    try:
        with pytest.raises(FailedPrecondition, match="running already"):
            await swarm.start()
        assert await (await swarm.leader()).services.list() == []
    finally:
        await swarm.aclose()

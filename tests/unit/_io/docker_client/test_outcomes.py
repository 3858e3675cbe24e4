"""The outcome of a request to an engine that closes the connection without an answer."""

from __future__ import annotations

import pytest
import trio

from pyswarm._io.docker_client.addresses import find_engine
from pyswarm._io.docker_client.engine import EngineClient
from pyswarm.errors import Unavailable


@pytest.mark.parametrize(("method", "outcome"), [("POST", "unknown"), ("GET", "not_applied")])
async def test_only_a_change_has_an_unknown_outcome(method, outcome):
    async def hang_up(stream):
        await stream.receive_some()

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    client = EngineClient(find_engine(f"tcp://127.0.0.1:{listeners[0].socket.getsockname()[1]}"))
    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, hang_up, listeners)
        with pytest.raises(Unavailable) as raised:
            await client.forward(method, "/services/create", b"")
        nursery.cancel_scope.cancel()
    assert raised.value.outcome == outcome

"""A client follows its engine through an upgrade or a downgrade."""

import re
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from pyswarm._io.docker_client import EngineClient, find_engine
from pyswarm._io.docker_client.engine import EngineRefusal


@asynccontextmanager
async def engine_and_client():
    """The engine announces and checks its range of versions as dockerd does."""
    engine = SimpleNamespace(versions=range(12, 42), served=[])

    async def serve(stream):
        request = await stream.receive_some()
        asked = re.match(rb"\w+ /v1\.(\d+)/", request)
        status = 400 if asked and int(asked[1]) not in engine.versions else 200
        if asked and status == 200:
            engine.served.append(int(asked[1]))
        head = f"HTTP/1.1 {status} -\r\nApi-Version: 1.{engine.versions[-1]}\r\nContent-Length: 2"
        await stream.send_all(f"{head}\r\nConnection: close\r\n\r\n{{}}".encode())

    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        await nursery.start(trio.serve_listeners, serve, listeners)
        address = find_engine(f"tcp://127.0.0.1:{listeners[0].socket.getsockname()[1]}")
        client = EngineClient(address, oldest=(1, 24), newest=None)
        await client.ask("GET", "/info")
        yield engine, client
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("versions", "served"),
    [(range(44, 53), [52, 52]), (range(24, 53), [41, 52]), (range(12, 40), [39, 39])],
)
async def test_reads_use_the_version_of_the_new_engine(versions, served):
    async with engine_and_client() as (engine, client):
        engine.versions = versions
        await client.ask("GET", "/info")
        await client.ask("GET", "/info")
    assert engine.served == [41, *served]


async def test_a_refused_write_is_left_to_its_caller_with_the_new_version():
    async with engine_and_client() as (engine, client):
        engine.versions = range(44, 53)
        with pytest.raises(EngineRefusal):
            await client.ask("POST", "/configs/create", body={})
    assert (client.api, engine.served) == ((1, 52), [41])

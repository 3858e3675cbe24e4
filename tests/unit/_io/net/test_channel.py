"""TLS channels: large transfers in both directions, closing, and untrusted peers."""

from __future__ import annotations

import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from pyswarm._io.net.channel import Channel
from pyswarm._runtime.tls import Credentials
from pyswarm.ca import RootCA
from pyswarm.model import Identity, Role

NOW = time.time()
ROOT = RootCA.create(NOW)
LARGE = bytes(range(256)) * 32768  # 8 MiB: twice the largest send buffer that Linux grants


def credentials(root: RootCA = ROOT) -> Credentials:
    return Credentials.signed_by(root, Identity("node", Role.MANAGER, "swarm"), NOW, 3600.0)


@asynccontextmanager
async def pair(client: RootCA = ROOT) -> AsyncIterator[tuple[Channel, Channel]]:
    """(server, client), before the handshake."""
    listener = (await trio.open_tcp_listeners(0, host="127.0.0.2"))[0]
    async with listener:
        there = await trio.open_tcp_stream(*listener.socket.getsockname())
        here = await listener.accept()
    with (
        Channel(here, credentials().server_context(), server=True) as one,
        Channel(there, credentials(client).client_context()) as other,
    ):
        yield one, other


@asynccontextmanager
async def joined() -> AsyncIterator[tuple[Channel, Channel]]:
    async with pair() as (one, other):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.handshake)
            nursery.start_soon(other.handshake)
        yield one, other


async def received(stream: Channel, count: int) -> bytes:
    data = b""
    while len(data) < count:
        data += await stream.receive()
    return data


async def test_large_payloads_flow_in_both_directions_at_once() -> None:
    async with joined() as (one, other):
        got = []

        async def take(stream: Channel) -> None:
            got.append(await received(stream, len(LARGE)))

        with trio.fail_after(100):
            async with trio.open_nursery() as nursery:
                for stream in (one, other):
                    nursery.start_soon(take, stream)
                    assert not stream.send(LARGE), "more than the kernel takes at once"
                    nursery.start_soon(stream.drain)
        assert got == [LARGE, LARGE]
        assert one.peer_certificate
        assert other.peer_certificate


async def test_close_is_delivered_after_pending_data() -> None:
    async with joined() as (one, other):
        assert one.send(b"bye")
        one.close()
        assert await received(other, 3) == b"bye"
        assert await other.receive() == b""
        with pytest.raises(trio.ClosedResourceError):
            await one.receive()
        assert not one.send(b"more")
        with pytest.raises(BrokenPipeError):
            await one.drain()


async def test_local_close_wakes_a_waiting_reader() -> None:
    async with joined() as (one, _):

        async def wait() -> None:
            with pytest.raises(trio.ClosedResourceError):
                await one.receive()

        with trio.fail_after(100):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait)
                await trio.testing.wait_all_tasks_blocked()
                one.close()


async def test_non_tls_data_breaks_the_connection() -> None:
    async with joined() as (one, other):
        one.sock.send(b"GET / HTTP/1.1\r\n\r\n" * 10)
        with pytest.raises(ssl.SSLError):
            await other.receive()


async def test_untrusted_peer_is_rejected_with_a_tls_alert() -> None:
    problems: dict[str, BaseException | None] = {}

    async def shake(name: str, stream: Channel) -> None:
        try:
            await stream.handshake()
            await stream.receive()  # in TLS 1.3 the client's certificate is looked at last
        except OSError as problem:
            problems[name] = problem

    async with pair(client=RootCA.create(NOW)) as (server, client):
        with trio.fail_after(100):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(shake, "server", server)
                nursery.start_soon(shake, "client", client)
    assert isinstance(problems["client"], ssl.SSLCertVerificationError)
    assert isinstance(problems["server"], ssl.SSLError)
    assert "alert" in str(problems["server"])

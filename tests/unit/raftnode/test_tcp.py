"""The framing, limits and connections of ``TcpTransport``."""

import os
import select
import socket
import ssl
from functools import partial
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest
import trio
import trio.testing

from pyswarm.errors import InvalidArgument
from pyswarm.raftnode import TcpTransport, transport
from pyswarm.raftnode.transport import PeerQueue, split_address, take_frames
from support.swarms import free_ports


@pytest.mark.parametrize("address", ["7", ":7", "a:", "a:x", "a:²", "a:65536", "0.0.0.0:7"])
def test_an_advertised_address_needs_a_host_and_a_port(address):
    with pytest.raises(InvalidArgument):
        TcpTransport("127.0.0.1:7", advertise=address)
    assert split_address("[::1]:65535") == ("::1", 65535)


@pytest.mark.parametrize(
    ("advertise", "local", "expected"),
    [(None, "::ffff:127.0.0.1", "127.0.0.1:7"), (None, "::1", "[::1]:7"), ("a:8", "::1", "a:8")],
)
def test_a_wildcard_is_replaced_by_the_address_that_a_peer_reached(advertise, local, expected):
    tcp = TcpTransport("[::]:7", advertise=advertise, insecure=True)
    tcp._learn_address(Mock(socket=Mock(getsockname=lambda: (local, 7))))
    assert tcp.address == expected


def test_frames_are_reassembled_and_limited(monkeypatch):
    monkeypatch.setattr(transport, "FRAME_BYTES_MAX", 2)
    data = b"\0\0\0\2ab\0\0\0\0"
    for cut in range(len(data)):
        first = take_frames(buffer := bytearray(data[:cut]))
        assert first + take_frames(buffer + data[cut:]) == [b"ab", b""]
    with pytest.raises(InvalidArgument):
        take_frames(bytearray(b"\0\0\0\3"))


def test_a_full_queue_drops_frames_but_an_empty_one_takes_any(monkeypatch):
    monkeypatch.setattr(transport, "QUEUE_BYTES_MAX", 3)
    link = PeerQueue()
    for kept in ([b"large"], [b"a", b"bb"]):
        for frame in (*kept, b"x"):
            link.add(frame)
        assert link.frames[1::2] == kept
        link.drop()


@pytest.mark.parametrize("is_accepted", [True, False])
def test_a_connection_gets_no_more_data_while_it_is_full(is_accepted):
    link = PeerQueue()
    link.channel = Mock(push=lambda: is_accepted)
    assert not link.seal() and not link.has_sent
    link.add(b"a")
    assert link.seal() and link.has_sent
    link.push()
    link.add(b"b")
    assert link.seal() == is_accepted != link.stuck.is_set()


@pytest.fixture
def channel(monkeypatch):
    """Replace all sockets by one scripted channel."""
    channel = MagicMock(handshake=AsyncMock(), sock=Mock(fileno=lambda: 0))
    channel.__enter__.return_value = channel
    monkeypatch.setattr(transport, "Channel", Mock(return_value=channel))
    monkeypatch.setattr(transport, "connect_any", AsyncMock())
    return channel


@pytest.mark.virtual_time
@pytest.mark.parametrize("name", [None, "member"])
@pytest.mark.parametrize(
    ("attempts", "lifetime", "refusals", "seconds"),
    [
        ([ConnectionRefusedError], 0, 1, 0.1),
        ([TimeoutError], 0, 0, 0.1),
        ([None], 0, 1, 0),
        ([None, TimeoutError], 1, 0, 1.1),
    ],
)
async def test_a_link_reports_a_refusal_and_ends(
    channel, monkeypatch, name, attempts, lifetime, refusals, seconds
):
    monkeypatch.setattr(transport, "LINKS_MAX", 1)
    channel.handshake.side_effect, channel.receive = attempts, partial(trio.sleep, lifetime)
    tcp = TcpTransport("127.0.0.1:1", server_hostname=name)
    tcp._on_refused = Mock()
    tcp.send("127.0.0.1:2", b"before the start")
    await trio.sleep_until(10)
    with trio.fail_after(5):
        async with trio.open_nursery() as tcp._nursery:
            for address in ("invalid", "127.0.0.1:2", "127.0.0.1:3"):
                tcp.send(address, b"x")
    assert (tcp._on_refused.call_count, tcp._links) == (refusals, {})
    assert trio.current_time() == pytest.approx(10 + seconds)
    assert transport.Channel.call_args.kwargs == {"server_hostname": name or "127.0.0.1"}


@pytest.mark.virtual_time
async def test_chunks_become_frames_and_are_acknowledged_once_in_an_interval(channel):
    async def pass_on(take):
        assert channel.handshake.called
        await trio.sleep(1)
        for chunk in (b"\0\0\0\1a", b"\0\0", b"\0\5", b"\0\0\0\1b", b"\0\0\0\1c\0"):
            take(chunk)
            await trio.sleep(0.01)
        await trio.sleep(2)

    tcp, received, acknowledged = TcpTransport("127.0.0.1:1"), [], []
    channel.pass_on = pass_on
    channel.send = lambda _: not acknowledged.append(trio.current_time())
    with trio.fail_after(5):
        await tcp._serve(stream := MagicMock(), lambda frames: received.append(*frames))
    stream.setsockopt.assert_called_with(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    assert transport.Channel.call_args.kwargs == {"server": True}
    assert (received, acknowledged, tcp._incoming) == ([b"a", b"\0\0\0\1b", b"c"], [0, 1, 1.5], {})


async def test_incoming_connections_are_limited_and_can_be_polled(monkeypatch):
    monkeypatch.setattr(transport, "INCOMING_MAX", 1)
    (port,), received = free_ports(1), []
    tcp = TcpTransport(f"127.0.0.1:{port}")
    async with trio.open_nursery() as nursery:
        await nursery.start(tcp.run, received.extend)
        for _ in range(2):
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                assert await stream.receive_some(1) == b"\0"
                async with await trio.open_tcp_stream("127.0.0.1", port) as surplus:
                    assert await surplus.receive_some() == b""
                for data in (b"\0\0\0\1b", b"GET /"):
                    os.write(stream.socket.fileno(), data)
                    assert select.select(list(tcp._incoming), [], [], 60)[0]
                    tcp.poll()
                    assert received[-1] == b"b"
                async for _ in stream:
                    pass
            await trio.testing.wait_all_tasks_blocked()
            tcp.poll()
        nursery.cancel_scope.cancel()
    tcp.send(tcp.address, b"after the end")
    assert not tcp._links


@pytest.mark.virtual_time
async def test_a_peer_has_one_queue_which_waits_for_a_full_connection():
    tcp = TcpTransport("127.0.0.1:1")
    tcp._nursery = Mock()
    channel = Mock(push=lambda: False, drain=AsyncMock(side_effect=OSError))
    for frame in (b"a", b"b"):
        tcp.send("127.0.0.1:2", frame)
    (link,) = tcp._links.values()
    with trio.fail_after(1), pytest.raises(OSError):
        await link.feed(channel)
    channel.queue.assert_called_once_with(b"\0\0\0\1a\0\0\0\1b")
    assert not link.stuck.is_set()
    with trio.move_on_after(1):
        await link.feed(channel)
    assert link.channel is None


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", "192.0.2.1", "node-1", "127.example.org"])
def test_only_loopback_is_served_without_verified_peers(host):
    server, client = (
        ssl.SSLContext(one) for one in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT)
    )
    with pytest.raises(InvalidArgument, match="without TLS"):
        TcpTransport(f"{host}:7")
    with pytest.raises(InvalidArgument, match="without client certificates"):
        TcpTransport(f"{host}:7", server_tls=server, client_tls=client)
    server.verify_mode = ssl.CERT_REQUIRED
    assert TcpTransport(f"{host}:7", server_tls=server, client_tls=client).address == f"{host}:7"
    for loopback in "127.0.0.2:7", "[::1]:7", "localhost:7":
        assert TcpTransport(loopback).address == loopback

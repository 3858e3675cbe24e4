"""What ``TcpTransport`` does while a connection is too slow for its frames."""

from contextlib import asynccontextmanager, nullcontext
from unittest.mock import AsyncMock, Mock

import msgpack
import pytest
import trio

from pyswarm.raft import Configuration, Member
from pyswarm.raft.message import AppendReply, Heartbeat, HeartbeatReply
from pyswarm.raft.wire import from_form
from pyswarm.raftnode import TcpTransport, transport
from pyswarm.raftnode.addresses import MemberAddresses
from pyswarm.raftnode.handshake import Handshakes
from pyswarm.raftnode.peers import Frame, Peers
from pyswarm.raftnode.transport import CONGESTED_SECONDS, HEAD_BYTES, take_frames
from support.lone_replica import to
from support.swarms import free_ports

PEER, LARGE = "127.0.0.1:2", bytes(1000)
PORTION_SECONDS = CONGESTED_SECONDS / 2


class SlowChannel(nullcontext):
    """Takes small frames at once, and a large one in ``PORTION_SECONDS``."""

    def __init__(self):
        super().__init__()
        self.frames, self.pending, self.closed = [], b"", trio.Event()
        self.handshake, self.receive = trio.lowlevel.checkpoint, self.closed.wait

    def queue(self, data):
        self.frames += take_frames(bytearray(data))
        self.pending = data[len(LARGE) :]

    def push(self):
        return not self.pending

    async def drain(self):
        await trio.sleep(PORTION_SECONDS)
        self.pending = b""


@asynccontextmanager
async def sending(monkeypatch, large_frames):
    """Yield a transport with a queue for its peer, and the connections that it opens."""
    channels = []

    def open_channel(*args, **options):
        channels.append(SlowChannel())
        return channels[-1]

    monkeypatch.setattr(transport, "SEAL_BYTES", len(LARGE))
    monkeypatch.setattr(transport, "connect_any", AsyncMock())
    monkeypatch.setattr(transport, "Channel", open_channel)
    sender = TcpTransport("127.0.0.1:1")
    async with trio.open_nursery() as sender._nursery:
        for _ in range(large_frames):
            sender.send(PEER, LARGE)
        yield sender, channels
        sender._nursery.cancel_scope.cancel()


def send_to_member_2(sender, messages, address=PEER):
    replica = Mock(id=1, configuration=Configuration((Member(2, True, address.encode()),), 3))
    peers = Peers(replica, sender, MemberAddresses(()), Handshakes(1, b"own"))
    peers.sender_of(address, Frame.HANDSHAKE, (1, False, 2, b"", ()))
    peers.send_messages(messages)


def messages_on(channel):
    small = (frame for frame in channel.frames if frame != LARGE)
    return [from_form(msgpack.unpackb(frame, use_list=False)[2]) for frame in small]


@pytest.mark.virtual_time
@pytest.mark.parametrize(("portions", "is_congested"), [(1.5, False), (2.5, True), (5.5, False)])
async def test_heartbeats_also_take_a_second_connection_while_the_first_is_congested(
    portions, is_congested, monkeypatch
):
    heartbeats = [to(2, Heartbeat, 0), to(2, HeartbeatReply, 0)]
    messages = [to(2, AppendReply, 1), *heartbeats]
    async with sending(monkeypatch, 5) as (sender, channels):
        await trio.sleep(portions * PORTION_SECONDS)
        send_to_member_2(sender, messages)
        await trio.sleep(1)
    first, *others = map(messages_on, channels)
    assert first == messages
    assert others == ([heartbeats] if is_congested else [])


@pytest.mark.virtual_time
async def test_a_heartbeat_for_an_invalid_address_is_dropped(monkeypatch):
    async with sending(monkeypatch, 0) as (sender, channels):
        send_to_member_2(sender, [to(2, Heartbeat, 0)], address="no port")
        await trio.sleep(1)
    assert channels == []


@pytest.mark.virtual_time
@pytest.mark.parametrize(("unsent", "waiting", "kept"), [(b"x", 2, 0), (b"x", 1, 1), (b"", 2, 2)])
async def test_only_a_long_queue_behind_a_broken_frame_is_dropped(
    unsent, waiting, kept, monkeypatch
):
    async with sending(monkeypatch, 1 + waiting) as (_, channels):
        await trio.sleep(PORTION_SECONDS / 2)
        channels[0].pending = unsent
        channels[0].closed.set()
        await trio.sleep(1)
    assert sum(len(channel.frames) for channel in channels[1:]) == kept


async def test_the_head_of_an_incomplete_frame_is_reported():
    (port,) = free_ports(1)
    receiver, data = TcpTransport(f"127.0.0.1:{port}"), (2000).to_bytes(4) + b"sender" + LARGE
    report, heads = trio.open_memory_channel(len(data))
    receiver._on_partial = report.send_nowait
    async with trio.open_nursery() as nursery:
        await nursery.start(receiver.run, print)
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(data)
            assert await heads.receive() == data[4:HEAD_BYTES]
        nursery.cancel_scope.cancel()

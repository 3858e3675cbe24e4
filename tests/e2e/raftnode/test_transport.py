"""The Raft transport over TLS and plain sockets, with slow and reconnecting peers."""

from __future__ import annotations

import os
import ssl
import time
from collections.abc import Sequence

import pytest
import trio

from pyswarm.raftnode import RaftNode, run_raft
from pyswarm.raftnode.transport import QUEUE_BYTES_MAX, MemoryTransport, TcpTransport
from pyswarm.storage import FileDirectory, Identity
from support.gateway import gateway_to
from support.raft_nodes import Log, tls_contexts, until
from support.swarms import free_ports

pytestmark = pytest.mark.long


class Mailbox(list[bytes]):
    """Collects received frames, and lets a test wait for them."""

    def __init__(self) -> None:
        super().__init__()
        self.updated = trio.Event()

    def __call__(self, frames: Sequence[bytes]) -> None:
        self.extend(frames)
        self.updated.set()

    async def holds(self, count: int) -> None:
        with trio.fail_after(100):
            while len(self) < count:
                await self.updated.wait()
                self.updated = trio.Event()


@pytest.fixture(params=["plain", "tls"])
def contexts(request: pytest.FixtureRequest, tmp_path) -> dict[str, ssl.SSLContext]:
    if request.param == "plain":
        return {}
    server, client = tls_contexts(tmp_path)
    return {"server_tls": server, "client_tls": client, "server_hostname": "swarm-manager"}


async def test_frames_of_all_sizes_arrive_whole_and_in_order(contexts) -> None:
    here, there = (f"127.0.0.1:{port}" for port in free_ports(2))
    one, other = TcpTransport(here, **contexts), TcpTransport(there, **contexts)
    got, ignored = Mailbox(), Mailbox()
    frames = [bytes([n]) * size for n, size in enumerate((0, 1, 100, 16384, 70_000, 3_000_000, 5))]
    async with trio.open_nursery() as nursery:
        await nursery.start(other.run, got)
        await nursery.start(one.run, ignored)
        for frame in frames:
            one.send(there, frame)
        one.flush()
        await got.holds(len(frames))
        assert got == frames
        nursery.cancel_scope.cancel()


async def test_send_queue_for_a_slow_peer_is_bounded(contexts) -> None:
    here, there = (f"127.0.0.1:{port}" for port in free_ports(2))
    one, other = TcpTransport(here, **contexts), TcpTransport(there, **contexts)
    got, ignored = Mailbox(), Mailbox()
    megabyte = bytes(1024 * 1024)
    async with trio.open_nursery() as nursery:
        await nursery.start(other.run, got)
        await nursery.start(one.run, ignored)
        one.send(there, b"first")
        one.flush()
        await got.holds(1)
        # The loop below never awaits, so the receiver cannot drain the queue.
        for _ in range(2 * QUEUE_BYTES_MAX // len(megabyte)):
            one.send(there, megabyte)
            one.flush()
        held = one._links[there].waiting_bytes
        assert 0 < held <= QUEUE_BYTES_MAX
        await got.holds(2 + held // len(megabyte))
        one.send(there, b"last")
        one.flush()
        await until(lambda: got[-1] == b"last")
        assert set(got) == {b"first", megabyte, b"last"}
        nursery.cancel_scope.cancel()


async def test_heartbeat_bypasses_a_congested_connection() -> None:
    here, there = (f"127.0.0.1:{port}" for port in free_ports(2))
    one, other, got = TcpTransport(here), TcpTransport(there), Mailbox()
    async with gateway_to(there) as gateway, trio.open_nursery() as nursery:
        await nursery.start(other.run, got)
        await nursery.start(one.run, Mailbox())
        gateway.hold(1)
        one.send(gateway.addr, bytes(8_000_000))
        while not got:
            one._send_urgent(gateway.addr, b"heartbeat")
            one.flush()
            await trio.sleep(0.02)
        assert got[0] == b"heartbeat"
        nursery.cancel_scope.cancel()


async def test_frames_can_be_polled_before_the_loop_finds_them(contexts) -> None:
    here, there = (f"127.0.0.1:{port}" for port in free_ports(2))
    one, other = TcpTransport(here, **contexts), TcpTransport(there, **contexts)
    got = Mailbox()
    async with trio.open_nursery() as nursery:
        await nursery.start(other.run, got)
        await nursery.start(one.run, Mailbox())
        one.send(there, b"first")
        await got.holds(1)
        one.send(there, b"second")
        one.flush()
        deadline = time.monotonic() + 100
        while len(got) < 2 and time.monotonic() < deadline:  # no other task runs meanwhile
            other.poll()
        assert got == [b"first", b"second"]
        one.send(there, b"third")
        one.flush()
        await got.holds(3)
        assert got == [b"first", b"second", b"third"]
        nursery.cancel_scope.cancel()


async def test_a_poll_ends_a_connection_that_carries_no_frames() -> None:
    [port] = free_ports(1)
    transport, got = TcpTransport(f"127.0.0.1:{port}"), Mailbox()
    async with trio.open_nursery() as nursery:
        await nursery.start(transport.run, got)
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(b"\0\0\0\2hi")
            await got.holds(1)
            os.write(stream.socket.fileno(), b"GET / HTTP/1.1\r\n")
            transport.poll()
            assert not any(b"".join([data async for data in stream])), "only acknowledgements"
        transport.poll()
        assert got == [b"hi"]
        nursery.cancel_scope.cancel()


async def test_a_peer_that_comes_back_is_reached_again(contexts) -> None:
    here, there = (f"127.0.0.1:{port}" for port in free_ports(2))
    one = TcpTransport(here, **contexts)
    async with trio.open_nursery() as nursery:
        await nursery.start(one.run, Mailbox())
        for life in range(2):
            got = Mailbox()
            async with trio.open_nursery() as inner:
                await inner.start(TcpTransport(there, **contexts).run, got)
                while not got:
                    one.send(there, b"%d" % life)
                    one.flush()
                    await trio.sleep(0.01)
                assert got[-1] == b"%d" % life
                inner.cancel_scope.cancel()
        nursery.cancel_scope.cancel()


async def test_links_to_claimed_addresses_are_bounded_and_expire(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Invalid addresses are dropped, the number of links is limited, and failed links expire."""
    monkeypatch.setattr("pyswarm.raftnode.transport.LINKS_MAX", 5)
    monkeypatch.setattr("pyswarm.raftnode.transport.RECONNECT_SECONDS", 0.01)
    here, there, nowhere = (f"127.0.0.1:{port}" for port in free_ports(3))
    one, got = TcpTransport(here), Mailbox()
    async with trio.open_nursery() as nursery:
        await nursery.start(one.run, Mailbox())
        await nursery.start(TcpTransport(there).run, got)
        for claimed in ("", "nonsense", "host:port", "a:1:b", nowhere):
            one.send(claimed, b"x")
        for _ in range(20):
            one.send(f"127.0.0.1:{free_ports(1)[0]}", b"x")
        assert len(one._links) <= 5
        await until(lambda: not one._links)
        one.send(there, b"real")
        while not got:
            one.flush()
            await trio.sleep(0.01)
        nursery.cancel_scope.cancel()


async def test_unauthenticated_peers_are_disconnected(tmp_path) -> None:
    server, client = tls_contexts(tmp_path)
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    got = Mailbox()
    stranger = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # trusts the member, and has no certificate
    stranger.load_verify_locations(tmp_path / "cert.pem")
    async with trio.open_nursery() as nursery:
        member = TcpTransport(address, server_tls=server, client_tls=client)
        await nursery.start(member.run, got)
        async with await trio.open_tcp_stream("127.0.0.1", port) as plain:
            await plain.send_all(b"\0\0\0\1x" * 100)
            bare = await trio.open_tcp_stream("127.0.0.1", port)
            async with bare:
                stream = trio.SSLStream(bare, stranger, server_hostname="swarm-manager")
                with pytest.raises((trio.BrokenResourceError, ssl.SSLError)):
                    await stream.send_all(b"\0\0\0\1x")
                    await stream.receive_some(1)
        assert not got
        nursery.cancel_scope.cancel()


# -- the node on top of it


async def test_metrics_count_proposals_elections_and_syncs(tmp_path) -> None:
    directory = FileDirectory.open(tmp_path)
    log = directory.log(Identity("group", "1"))
    transport = MemoryTransport({}, "a")
    node = RaftNode(
        Log(), log, transport, id=1, founders={1: "a"}, tick_seconds=0.01, snapshot_entries=5
    )
    async with run_raft(node):
        for number in range(12):
            await node.propose(b"%d" % number)
        await until(lambda: node.metrics().snapshots_taken >= 1)
        metrics = node.metrics()
        assert metrics.proposals == 12
        assert metrics.status.applied_index >= 13
        assert metrics.status.elections == 1
        assert metrics.syncs is not None
        assert metrics.syncs.count >= 12
        assert metrics.syncs.seconds > 0
        assert metrics.syncs.quantile(0.0) <= metrics.syncs.quantile(1.0)
    await directory.aclose()

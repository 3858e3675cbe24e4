"""``TcpTransport`` replaces a connection whose data is no longer acknowledged."""

import ssl
from contextlib import suppress
from math import inf

import pytest
import trio

from pyswarm.raftnode import TcpTransport, transport
from pyswarm.raftnode.transport import PeerQueue
from support.disk_machines import until
from support.swarms import free_ports


class Acknowledgements:
    """A channel on which a byte arrives after each of ``pauses``."""

    pending = b""

    def __init__(self, link, pauses, is_sending):
        self.link, self.pauses, self.is_sending = link, iter(pauses), is_sending
        self.due = trio.current_time() + next(self.pauses, inf)

    async def receive(self):
        self.link.has_sent = self.is_sending
        await trio.sleep_until(self.due)
        self.due += next(self.pauses, inf)
        return b"\0"


async def lifetime(link, pauses, is_sending=True):
    began = trio.current_time()
    with trio.move_on_after(40):
        await link.watch(Acknowledgements(link, pauses, is_sending), trio.CancelScope())
    return round(trio.current_time() - began, 1)


@pytest.mark.virtual_time
async def test_only_unacknowledged_data_ends_a_connection():
    assert await lifetime(PeerQueue(), [0]) == 2
    assert await lifetime(PeerQueue(), [0], is_sending=False) == 40
    assert await lifetime(PeerQueue(), [1.9] * 30) == 40, "a slow link"
    assert await lifetime(PeerQueue(), []) == 40, "a paused peer"


@pytest.mark.virtual_time
async def test_the_timeout_doubles_until_a_connection_is_stable():
    link = PeerQueue()
    assert [await lifetime(link, [0]) for _ in range(6)] == [2, 3.5, 6.5, 12.5, 24.5, 24.5]
    assert await lifetime(link, [0, 16.1, 16.1]) == 34.2


async def test_frames_arrive_again_after_a_gateway_has_forgotten_the_connection(monkeypatch):
    monkeypatch.setattr(transport, "ACKNOWLEDGE_SECONDS", 0.03)
    sender_port, receiver_port = free_ports(2)
    connections, received, answered = [], [], []

    async def gateway(near):
        far = await trio.open_tcp_stream("127.0.0.1", receiver_port)
        connections.append(near)

        async def relay(source, target):
            with suppress(trio.BrokenResourceError):
                async for data in source:
                    if near in connections:
                        await target.send_all(data)
                        answered.append(source is far)

        async with far, trio.open_nursery() as relays:
            relays.start_soon(relay, near, far)
            relays.start_soon(relay, far, near)

    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, gateway, [listener])
        sender = TcpTransport(f"127.0.0.1:{sender_port}")
        await nursery.start(sender.run, received.extend)
        await nursery.start(TcpTransport(f"127.0.0.1:{receiver_port}").run, received.extend)

        def arrives(frame):
            sender.send(f"127.0.0.1:{listener.socket.getsockname()[1]}", frame)
            sender.flush()
            return frame in received

        await until(lambda: arrives(b"before") and sum(answered) > 1 and answered[-1])
        connections.clear()
        await until(lambda: arrives(b"after"))
        nursery.cancel_scope.cancel()


async def test_a_connection_without_data_is_acknowledged_so_that_its_silence_is_noticed_later():
    (port,) = free_ports(1)
    async with trio.open_nursery() as nursery:
        await nursery.start(TcpTransport(f"127.0.0.1:{port}").run, print)
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            assert await stream.receive_some() == b"\0"
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("seconds", "reason"), [(600, "SSL"), (0.01, "took over 0.01 s")])
async def test_a_failing_tls_handshake_is_logged_once(seconds, reason, caplog, monkeypatch):
    monkeypatch.setattr(transport, "CONNECT_TIMEOUT_SECONDS", seconds)
    monkeypatch.setattr(transport, "RECONNECT_SECONDS", 0)
    (port,), attempts = free_ports(1), []
    server, client = (
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
    )
    member = TcpTransport(f"127.0.0.1:{port}", server_tls=server, client_tls=client)

    async def without_tls(stream):
        with suppress(trio.BrokenResourceError):
            await stream.send_all(b"this is not TLS" * (reason == "SSL"))
            async for data in stream:
                attempts.append(data)

    async with trio.open_nursery() as nursery:
        await nursery.start(member.run, print)
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, without_tls, [listener])
        peer = f"127.0.0.1:{listener.socket.getsockname()[1]}"
        await until(lambda: member.send(peer, b"x") or len(attempts) > 4, seconds=120)
        for _ in range(2):
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                await without_tls(stream)
        nursery.cancel_scope.cancel()
    outgoing, incoming = (line for line in caplog.messages if "tls.failed" in line)
    assert peer in outgoing and reason in outgoing and reason in incoming

"""Relays and tunnels over real sockets. The test runs their loop, so it decides who comes first."""

from __future__ import annotations

import socket
import ssl
import struct
import sys
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from pyswarm._io.dataplane.mesh import sockets, tunnel
from pyswarm._io.dataplane.mesh.loop import IN, PollLoop
from pyswarm._io.dataplane.mesh.relay import Relay, RelayEnd

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's TCP")

WAIT_S = 30


class Bench:
    def __init__(self, stack):
        self.stack, self.loop = stack, PollLoop("test")
        stack.callback(lambda: (self.loop.start(), self.loop.stop()))

    def pair(self):
        """Return a peer's socket with a small window, and the mesh's end of its connection."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            peer = self.stack.enter_context(socket.socket())
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            peer.settimeout(WAIT_S)
            peer.connect(listener.getsockname())
            own = self.stack.enter_context(listener.accept()[0])
        own.setblocking(False)
        sockets.reset_on_close(own, True)
        return peer, own

    def relay(self):
        (client, near), (task, far) = self.pair(), self.pair()
        relay = Relay(RelayEnd(self.loop, near), RelayEnd(self.loop, far), lambda _: None)
        self.stack.callback(relay.close)
        return client, task, relay

    def step(self):
        for fd, event in self.loop._poll.poll(0.001):
            if handler := self.loop._handlers.get(fd):
                handler(event)
        self.loop._run_timers()

    def until(self, condition):
        deadline = time.monotonic() + WAIT_S
        while not condition():
            assert time.monotonic() < deadline
            self.step()

    def read(self, sock):
        """Return all that arrives, and how it ends."""
        sock.setblocking(False)
        data, deadline = b"", time.monotonic() + WAIT_S
        while time.monotonic() < deadline:
            try:
                if not (part := sock.recv(1 << 20)):
                    return data, "end"
                data += part
            except BlockingIOError:
                self.step()
            except ConnectionResetError:
                return data, "reset"
        raise TimeoutError


@pytest.fixture
def bench():
    with ExitStack() as stack:
        yield Bench(stack)


def abort(sock, other_end):
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()
    while sockets.is_connected(other_end):
        time.sleep(0.001)


@pytest.mark.parametrize("is_spliced", [False, True])
@pytest.mark.parametrize("ending", ["end", "reset"])
def test_an_answer_keeps_its_ending_when_a_write_finds_the_reset_behind_it(
    bench, ending, is_spliced
):
    client, task, relay = bench.relay()
    task.sendall(b"413")
    if ending == "end":
        task.shutdown(socket.SHUT_WR)
    abort(task, relay.task.sock)
    client.sendall(b"upload")
    relay.client.is_bulk = is_spliced
    relay.client.ready(IN)
    assert bench.read(client) == (b"413", ending)
    bench.until(lambda: not relay.is_open)


def test_a_reset_during_a_splice_does_not_look_like_a_regular_end(bench, monkeypatch):
    client, task, relay = bench.relay()
    abort(task, relay.task.sock)
    monkeypatch.setattr(sockets, "has_peer_ended", lambda sock: False)  # it has only just arrived
    client.sendall(b"upload")
    assert relay.client.splice()
    assert bench.read(client) == (b"", "reset")


def test_a_reset_waits_until_a_slow_reader_has_the_data_before_it(bench):
    client, task, relay = bench.relay()
    task.sendall(answer := bytes(30_000))
    bench.until(lambda: not sockets.count_undelivered(task))
    abort(task, relay.task.sock)
    bench.until(lambda: relay.task.has_ended)
    assert bench.read(client) == (answer, "reset")


def test_a_relay_ends_when_the_reader_of_a_last_answer_leaves(bench):
    client, task, relay = bench.relay()
    client.shutdown(socket.SHUT_WR)
    task.sendall(bytes(30_000))
    bench.until(lambda: relay.client.has_ended and not sockets.count_undelivered(task))
    abort(task, relay.task.sock)
    bench.until(lambda: relay.task.has_ended)
    abort(client, relay.client.sock)
    bench.until(lambda: not relay.is_open)


def test_only_an_idle_relay_is_stale_when_files_run_out(bench):
    (_, _, idle), (_, task, paused) = bench.relay(), bench.relay()
    task.sendall(bytes(30_000))
    bench.until(lambda: sockets.count_undelivered(paused.client.sock) > 20_000)
    bench.loop.now += 3600
    assert not idle.is_stale()
    bench.loop.files_max = 0
    assert idle.is_stale() and not paused.is_stale()


def open_tunnel(bench):
    """Return a tunnel whose records are its plain frames, and its peer's socket."""
    peer, own = bench.pair()
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()

    def read(size, buffer):
        data = incoming.read(size)
        buffer[: len(data)] = data
        return len(data)

    tls = SimpleNamespace(write=outgoing.write, read=read)
    channel = SimpleNamespace(sock=own, tls=tls, incoming=incoming, outgoing=outgoing)
    opened = tunnel.Tunnel(bench.loop, channel)
    bench.stack.callback(opened.close)
    return opened, peer


def test_an_empty_datagram_arrives_even_if_its_header_is_split(bench):
    opened, peer = open_tunnel(bench)
    stream, received = opened.ask(tunnel.StreamRequest("task", 53, "udp"), print), []
    stream.on_datagram = received.append
    frame = tunnel.HEAD.pack(stream.number, 0)
    for part in (frame + frame[:3], frame[3:]):
        peer.sendall(part)
        bench.until(lambda before=len(received): len(received) > before)
    assert received == [b"", b""]


def test_the_numbers_of_streams_start_over_and_skip_those_in_use(bench):
    opened, _ = open_tunnel(bench)
    request = tunnel.StreamRequest("task", 53, "udp")
    lasting = opened.ask(request, print)
    opened._last_number = 2**32 - 2
    numbers = [opened.ask(request, print).number for _ in range(2)]
    assert (lasting.number, numbers) == (1, [2**32 - 1, 2])


def test_datagrams_wait_for_a_blocked_tunnel_up_to_a_limit(bench):
    def end_when_sent():
        if opened.is_blocked:
            bench.loop.call_later(0.001, end_when_sent)
        else:
            opened.sock.shutdown(socket.SHUT_WR)

    opened, peer = open_tunnel(bench)
    while not opened.is_blocked:
        opened.send_frame(1, tunnel.DATA, bytes(100_000))
    for data in (b"first", b"", b"second", *[b"x" * 60_000] * 30):
        opened.send_datagram(7, data)
    bench.loop.call_later(0, end_when_sent)
    received, _ = bench.read(peer)
    frames = [tunnel.HEAD.pack(7, len(data)) + data for data in (b"first", b"", b"second")]
    assert b"".join(frames) in received
    assert received.count(b"x" * 60_000) == tunnel.HELD_BYTES.maximum // 60_000 + 1

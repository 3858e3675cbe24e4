"""Two joined sockets: every byte arrives once and in order, whatever the sizes of the messages."""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from pyswarm._io.dataplane.mesh.loop import PollLoop
from pyswarm._io.dataplane.mesh.pipe import Pipe
from pyswarm._io.dataplane.mesh.relay import SMALL_BYTES, Relay, RelayEnd

pytestmark = pytest.mark.long

PATIENCE_S = 60

Joined = tuple[socket.socket, socket.socket, threading.Event]


@pytest.fixture(params=["spliced", "copied"])
def loop(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[PollLoop]:
    if request.param == "copied":
        monkeypatch.setattr(Pipe, "open", lambda _: None)
    loop = PollLoop("relay")
    loop.start()
    yield loop
    loop.stop()


def tcp_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return socket.create_connection(listener.getsockname()), listener.accept()[0]


@contextmanager
def relayed(loop: PollLoop, pair: Callable = socket.socketpair) -> Iterator[Joined]:
    """Yield a client socket, a task socket behind a tiny buffer, and an event for the relay's
    end."""
    (client, near), (task, far) = pair(), socket.socketpair()
    far.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    for inner, outer in ((near, client), (far, task)):
        inner.setblocking(False)
        outer.settimeout(PATIENCE_S)
    ended = threading.Event()
    loop.post(lambda: Relay(RelayEnd(loop, near), RelayEnd(loop, far), lambda _: ended.set()))
    with client, task:
        yield client, task, ended
    assert ended.wait(PATIENCE_S)


@pytest.fixture
def joined(loop: PollLoop) -> Iterator[Joined]:
    with relayed(loop) as found:
        yield found


def read_all(sock: socket.socket) -> bytes:
    return b"".join(iter(lambda: sock.recv(65536), b""))


@pytest.mark.parametrize("most", [100, SMALL_BYTES - 1, SMALL_BYTES + 1, 20 * SMALL_BYTES])
def test_slow_reader_receives_all_data_and_can_reply_after_half_close(
    joined: Joined, most: int
) -> None:
    client, task, ended = joined
    rng = random.Random(most)
    messages = [rng.randbytes(rng.choice((1, most // 2, most))) for _ in range(200)]

    def send() -> None:
        for message in messages:
            client.sendall(message)
        client.shutdown(socket.SHUT_WR)

    sender = threading.Thread(target=send)
    sender.start()
    got = b"".join(iter(lambda: task.recv(most // 3), b""))
    sender.join()
    assert got == b"".join(messages)
    task.sendall(b"thanks")
    task.close()
    assert b"".join(iter(lambda: client.recv(100), b"")) == b"thanks"
    assert ended.wait(PATIENCE_S)


def test_relay_ends_when_the_task_stops_reading(joined: Joined) -> None:
    client, task, ended = joined
    task.shutdown(socket.SHUT_RD)
    client.sendall(b"hello")
    assert ended.wait(PATIENCE_S)
    assert client.recv(100) == b""


def test_data_for_a_lost_task_does_not_leak_to_another_connection(loop: PollLoop) -> None:
    with relayed(loop) as (client, task, ended):
        client.sendall(b"a" * SMALL_BYTES)
        left = SMALL_BYTES
        while left:
            left -= len(task.recv(left))
        task.shutdown(socket.SHUT_RD)
        client.sendall(b"a" * 4 * SMALL_BYTES)
        assert ended.wait(PATIENCE_S)
    with relayed(loop) as (client, task, _):
        client.sendall(b"b" * 8 * SMALL_BYTES)
        client.shutdown(socket.SHUT_WR)
        assert read_all(task) == b"b" * 8 * SMALL_BYTES


def test_tcp_urgent_data_does_not_end_the_stream(loop: PollLoop) -> None:
    with relayed(loop, tcp_pair) as (client, task, _):
        client.sendall(b"a" * 3 * SMALL_BYTES)
        client.send(b"!", socket.MSG_OOB)
        client.sendall(b"b" * 3 * SMALL_BYTES)
        client.shutdown(socket.SHUT_WR)
        assert read_all(task) == b"a" * 3 * SMALL_BYTES + b"b" * 3 * SMALL_BYTES

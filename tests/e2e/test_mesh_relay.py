"""Two joined sockets: every byte arrives once and in order, whatever the sizes of the messages."""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Iterator

import pytest

from pyswarm.runtime.mesh.loop import PollLoop
from pyswarm.runtime.mesh.relay import SMALL_BYTES, Relay, Side

PATIENCE_S = 60

Joined = tuple[socket.socket, socket.socket, threading.Event]


@pytest.fixture
def joined() -> Iterator[Joined]:
    """A client, a task that has room for little, and an event for the relay's end."""
    (client, near), (task, far) = socket.socketpair(), socket.socketpair()
    far.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    for inner, outer in ((near, client), (far, task)):
        inner.setblocking(False)
        outer.settimeout(PATIENCE_S)
    loop, ended = PollLoop("relay"), threading.Event()
    loop.post(lambda: Relay(Side(loop, near), Side(loop, far), lambda _: ended.set()))
    loop.start()
    with client, task, near, far:
        try:
            yield client, task, ended
        finally:
            loop.stop()


@pytest.mark.parametrize("most", [100, SMALL_BYTES - 1, SMALL_BYTES + 1, 20 * SMALL_BYTES])
def test_a_slow_reader_gets_all_and_may_answer_after_the_end(joined: Joined, most: int) -> None:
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


def test_a_message_for_a_task_that_reads_no_more_ends_the_relay(joined: Joined) -> None:
    client, task, ended = joined
    task.shutdown(socket.SHUT_RD)
    client.sendall(b"hello")
    assert ended.wait(PATIENCE_S)
    assert client.recv(100) == b""

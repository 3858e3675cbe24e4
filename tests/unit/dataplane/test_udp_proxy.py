"""Datagrams of a published port: flows between clients and tasks."""

from __future__ import annotations

import socket
from threading import Event
from types import SimpleNamespace

import pytest

from pyswarm.dataplane.mesh.loop import PollLoop
from pyswarm.dataplane.mesh.udp_proxy import UdpProxy
from pyswarm.network import Forward, Port, Target

WAIT_S = 30.0


def test_a_task_that_ends_before_it_is_found_gets_no_flow() -> None:
    asked: list = []
    loop, there = PollLoop("test"), Event()
    callbacks = SimpleNamespace(
        unreachable_nodes={},
        is_here=lambda target: True,
        locate=lambda question, found: (asked.append(found), there.set()),
    )
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as task,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client,
    ):
        task.bind(("127.0.0.1", 0))
        client.bind(("127.0.0.1", 0))
        number = client.getsockname()[1]
        proxy = UdpProxy(loop, callbacks, ["127.0.0.2"], Port("udp", number))
        target = Target("task", "node", "", 53)
        loop.start()
        try:
            loop.post(proxy.use, Forward("id", "dns", 53, (target,)))
            while not there.wait(0.05):
                client.sendto(b"question", ("127.0.0.2", number))
            over = Event()
            loop.post(proxy.use, Forward("id", "dns", 53))
            loop.post(asked[0], task.getsockname())
            loop.post(over.set)
            assert over.wait(WAIT_S)
            task.settimeout(0.1)
            with pytest.raises(TimeoutError):
                task.recv(100)
        finally:
            loop.post(proxy.close)
            loop.stop()

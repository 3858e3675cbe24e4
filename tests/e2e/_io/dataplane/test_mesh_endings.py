"""The mesh keeps a connection whose peers are alive, and resets one that it breaks off."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import attrs
import pytest

from pyswarm._io.dataplane.mesh import loop, relay, sockets, task_search, tcp_proxy, tunnels
from pyswarm.blocking import Cluster
from pyswarm.executors import CallableExecutor
from support.swarms import WAIT_S, free_ports

pytestmark = pytest.mark.long

HOSTS = "127.0.0.73", "127.0.0.74"
DAY_S = 86_400


class Listeners(CallableExecutor):
    """Leads to a socket of the test, which outlives the node like a task under live restore."""

    def __init__(self, address: tuple[str, int]) -> None:
        super().__init__({"app": lambda task: task.wait_stop(DAY_S)})
        self.address = address

    async def reach(self, task_id, port, protocol):
        return self.address


@attrs.frozen
class Swarm:
    listener: socket.socket
    port: int
    task_node: ExitStack
    loops: list[loop.PollLoop]
    cluster: Cluster | None = None

    @contextmanager
    def connection(self, host: str) -> Iterator[tuple[socket.socket, socket.socket]]:
        """Yield a client of the node at ``host``, and the task's end of its connection."""
        client = wait_for(partial(connect, host, self.port))
        with client, self.listener.accept()[0] as task:
            task.settimeout(WAIT_S)
            yield client, task

    def settle(self) -> None:
        """Wait until each node has looked for stale connections."""
        for one in self.loops:
            done = threading.Event()
            one.post(one.call_later, 3 * tcp_proxy.SWEEP_S, done.set)
            assert done.wait(WAIT_S)


def connect(host: str, port: int) -> socket.socket | None:
    with suppress(ConnectionRefusedError):
        return socket.create_connection((host, port), WAIT_S)


def wait_for(find: Callable):
    deadline = time.monotonic() + WAIT_S
    while not (found := find()):
        assert time.monotonic() < deadline
        time.sleep(0.01)
    return found


@pytest.fixture
def swarm(monkeypatch: pytest.MonkeyPatch) -> Iterator[Swarm]:
    """Two nodes, with a task on the second one."""
    loops, start = [], loop.PollLoop.start
    monkeypatch.setattr(loop.PollLoop, "start", lambda self: (loops.append(self), start(self)))
    for module in (tcp_proxy, tunnels):
        monkeypatch.setattr(module, "SWEEP_S", 0.02)
    [port] = free_ports(1)
    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as task_node:
        listener.settimeout(WAIT_S)
        first, second = (
            {"listen_addr": f"{host}:0", "executor": Listeners(listener.getsockname())}
            for host in HOSTS
        )
        with Cluster.init(**first) as cluster, task_node:
            token = cluster.join_token("worker")
            worker = task_node.enter_context(Cluster.join([cluster.addr], token, **second))
            there = [f"node.id=={worker.node_id}"]
            app = cluster.services.create(
                "app", image="app", ports=[f"{port}:80"], constraints=there, stop_grace_period=0
            )
            app.wait_converged(timeout=WAIT_S)
            yield Swarm(listener, port, task_node, loops, cluster)


def fill(sock: socket.socket) -> int:
    """Send until nothing more is accepted, and return the number of bytes."""
    sent = 0
    sock.settimeout(0.05)
    with suppress(TimeoutError):
        while True:
            sent += sock.send(bytes(65536))
    sock.settimeout(WAIT_S)
    return sent


def count_to_end(sock: socket.socket) -> int:
    return sum(map(len, iter(partial(sock.recv, 1 << 20), b"")))


def abort(sock: socket.socket) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


def test_idle_and_paused_peers_keep_their_connections(swarm, monkeypatch) -> None:
    with ExitStack() as stack:
        waiting = []
        for host in HOSTS:
            idle, upload, download = (stack.enter_context(swarm.connection(host)) for _ in range(3))
            waiting += [(*idle, 0), (*upload, fill(upload[0]))]
            waiting += [(*reversed(download), fill(download[1]))]
        monotonic = loop.monotonic
        monkeypatch.setattr(loop, "monotonic", lambda: monotonic() + DAY_S)
        swarm.settle()
        for sender, reader, size in waiting:
            sender.shutdown(socket.SHUT_WR)
            assert count_to_end(reader) == size
            reader.sendall(b"thanks")
            assert sender.recv(100) == b"thanks"


def test_the_mesh_probes_clients_tasks_and_other_nodes(swarm) -> None:
    with swarm.connection(HOSTS[0]):
        watched = [fd for one in swarm.loops for fd in list(one._handlers)]
        probed = []
        for fd in watched:
            if os.readlink(f"/proc/self/fd/{fd}").startswith("socket"):
                with socket.socket(fileno=os.dup(fd)) as sock:
                    probed.append(sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))
        assert len(probed) >= 4 and all(probed)


def test_a_reset_reaches_the_other_peer(swarm) -> None:
    for host in HOSTS:
        for size in (1, 60_000):  # the larger one is spliced
            for order in (list, reversed):
                with swarm.connection(host) as ends:
                    sender, reader = order(ends)
                    sender.sendall(bytes(size))
                    with reader.makefile("rb") as file:
                        assert len(file.read(size)) == size
                    abort(sender)
                    with pytest.raises(ConnectionResetError):
                        reader.recv(1)


def wait_acknowledged(sock: socket.socket) -> None:
    wait_for(lambda: not sockets.count_undelivered(sock))


def send_into_buffers(sender: socket.socket, reader: socket.socket) -> int:
    """Send more than the paused reader's kernel takes, so that the rest waits in the nodes."""
    reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32_768)
    sender.sendall(bytes(size := 200_000))
    wait_acknowledged(sender)
    return size


def count_to_reset(sock: socket.socket) -> int:
    count = 0
    with pytest.raises(ConnectionResetError):
        while data := sock.recv(1 << 20):
            count += len(data)
    return count


def test_a_paused_reader_gets_all_that_was_sent_before_a_reset(swarm, monkeypatch) -> None:
    with ExitStack() as stack:
        waiting = []
        for host in HOSTS:
            for order in (list, reversed):
                sender, reader = order(stack.enter_context(swarm.connection(host)))
                waiting.append((reader, send_into_buffers(sender, reader)))
                abort(sender)
        swarm.settle()
        monotonic = loop.monotonic
        monkeypatch.setattr(loop, "monotonic", lambda: monotonic() + DAY_S)
        swarm.settle()
        for reader, size in waiting:
            assert count_to_reset(reader) == size
    wait_for(lambda: not any(one.unwatched or one.granted_bytes for one in swarm.loops))


def test_a_client_that_reads_only_after_its_upload_gets_a_long_refusal(swarm) -> None:
    for host in HOSTS:
        with swarm.connection(host) as (client, task):
            size = send_into_buffers(task, client)
            fill(client)
            task.close()
            client.sendall(bytes(10_000_000))
            assert count_to_reset(client) == size


def test_a_client_that_never_reads_cannot_send_to_a_lost_task_for_ever(swarm, monkeypatch) -> None:
    monkeypatch.setattr(relay, "DISCARD_S", 0.05)
    for host in HOSTS:
        with swarm.connection(host) as (client, task):
            send_into_buffers(task, client)
            abort(task)
            deadline = time.monotonic() + WAIT_S
            with pytest.raises(ConnectionError):
                while time.monotonic() < deadline:
                    client.sendall(bytes(100_000))


def test_a_reset_that_a_write_discovers_does_not_look_like_a_regular_end(swarm) -> None:
    for host in HOSTS:
        with swarm.connection(host) as (client, task):
            fill(client)
            task.sendall(b"half an ans")
            wait_acknowledged(task)
            abort(task)
            assert count_to_reset(client) == len(b"half an ans")


def test_an_answer_counts_even_if_the_task_resets_before_the_mesh_has_seen_it_accept(
    swarm, monkeypatch
) -> None:
    def answer_at_once(sock: socket.socket) -> bool:
        monkeypatch.setattr(sockets, "is_connected", is_connected)
        task, _ = swarm.listener.accept()
        has_connected.wait(WAIT_S)  # an earlier reset could fail the client's `connect`
        task.sendall(b"busy")
        abort(task)
        return is_connected(sock)

    is_connected, has_connected = sockets.is_connected, threading.Event()
    monkeypatch.setattr(sockets, "is_connected", answer_at_once)
    with wait_for(partial(connect, HOSTS[1], swarm.port)) as client:
        has_connected.set()
        assert count_to_reset(client) == len(b"busy")


def test_paused_readers_are_not_evicted_when_files_run_out(swarm, monkeypatch) -> None:
    with ExitStack() as stack:
        ends = [stack.enter_context(swarm.connection(host)) for host in HOSTS]
        sizes = [fill(task) for _, task in ends]
        idle, _ = stack.enter_context(swarm.connection(HOSTS[0]))
        swarm.settle()
        monkeypatch.setattr(relay, "CROWDED_IDLE_S", 0.0)
        for one in swarm.loops:
            one.files_max = 0
        assert count_to_reset(idle) == 0
        swarm.settle()
        monkeypatch.setattr(relay, "CROWDED_IDLE_S", DAY_S)
        for (client, task), size in zip(ends, sizes, strict=True):
            task.shutdown(socket.SHUT_WR)
            assert count_to_end(client) == size


def test_a_late_half_close_does_not_truncate_the_answer(swarm) -> None:
    # One of these sizes ends in the buffer of the client's node, behind the kernel's buffers.
    for size in range(100_000, 1_000_000, 200_000):
        with swarm.connection(HOSTS[0]) as (client, task):
            task.settimeout(0.05)
            sent = 0
            with suppress(TimeoutError):
                while sent < size:
                    sent += task.send(bytes(size - sent))
            task.shutdown(socket.SHUT_WR)
            swarm.settle()
            client.shutdown(socket.SHUT_WR)
            task.settimeout(WAIT_S)
            assert task.recv(1) == b""
            assert count_to_end(client) == sent


def test_a_stopping_node_resets_its_relays_and_tunnels(swarm) -> None:
    with swarm.connection(HOSTS[0]) as tunnelled, swarm.connection(HOSTS[1]) as direct:
        for client, task in (tunnelled, direct):
            task.sendall(b"!")
            assert client.recv(1) == b"!"
        swarm.task_node.close()
        for sock in (*tunnelled, *direct):
            with pytest.raises(ConnectionResetError):
                sock.recv(1)


def test_a_stopping_node_resets_the_last_connections_of_a_closed_port(swarm) -> None:
    with swarm.connection(HOSTS[1]) as (client, task):
        task.sendall(b"!")
        assert client.recv(1) == b"!"
        swarm.cluster.services.get("app").remove()
        wait_for(lambda: is_closed(HOSTS[1], swarm.port))
        swarm.task_node.close()
        assert count_to_reset(client) == 0


def is_closed(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) != 0


def test_a_client_that_no_task_accepts_is_reset(swarm, monkeypatch) -> None:
    monkeypatch.setattr(task_search, "TASK_WAIT_S", 0.05)
    swarm.listener.close()
    with pytest.raises(ConnectionResetError), wait_for(partial(connect, HOSTS[0], swarm.port)) as c:
        c.recv(1)


def test_half_closed_connections_count_against_the_limit_of_files(swarm) -> None:
    with swarm.connection(HOSTS[1]) as (client, task):
        swarm.settle()
        [busy] = [one for one in swarm.loops if any(has_peer(fd, task) for fd in one._handlers)]
        busy.files_max = len(busy._handlers)
        client.shutdown(socket.SHUT_WR)
        assert task.recv(1) == b""
        assert busy.lacks_files()
    wait_for(lambda: not busy.lacks_files() and not busy.unwatched)


def has_peer(fd: int, other: socket.socket) -> bool:
    with suppress(OSError), socket.fromfd(fd, socket.AF_INET, socket.SOCK_STREAM) as sock:
        return sock.getsockname() == other.getpeername()
    return False


NODE = """
import sys, time
from pyswarm.blocking import Cluster
from pyswarm.executors import CallableExecutor

class Executor(CallableExecutor):
    async def reach(self, *_):
        return "127.0.0.1", int(sys.argv[2])

with Cluster.init(executor=Executor({"app": lambda task: task.wait_stop(600)})) as cluster:
    cluster.services.create("app", image="app", ports=[f"{sys.argv[1]}:80"])
    time.sleep(600)
"""


@pytest.mark.release
def test_a_killed_node_resets_its_connections() -> None:
    [port] = free_ports(1)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(WAIT_S)
        command = [sys.executable, "-c", NODE, str(port), str(listener.getsockname()[1])]
        with subprocess.Popen(command) as node, ExitStack() as stack:
            stack.callback(node.kill)
            ends = stack.enter_context(Swarm(listener, port, stack, []).connection("127.0.0.1"))
            node.kill()
            for sock in ends:
                with pytest.raises(ConnectionResetError):
                    sock.recv(1)

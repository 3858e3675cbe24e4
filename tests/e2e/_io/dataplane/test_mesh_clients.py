"""Idle, slow and aborted clients of published ports do not affect other clients."""

from __future__ import annotations

import errno
import resource
import socket
import struct
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from fcntl import ioctl
from termios import TIOCOUTQ
from typing import Any

import pytest
import trio

from pyswarm import Cluster, TlsNetwork
from pyswarm._core.agent import TaskContext
from pyswarm._io.dataplane.mesh import loop, mesh, relay, tcp_proxy, tunnels
from pyswarm._runtime.tls.endpoint import TlsEndpoint
from pyswarm.executors import CallableExecutor, ProcessExecutor
from pyswarm.testing.executors import Bench, ShellBehaviours
from support.swarms import free_ports, until

pytestmark = pytest.mark.long

HOSTS = "127.0.0.71", "127.0.0.72"
MUCH = bytes(1024 * 1024)


async def talker(task: TaskContext) -> None:
    """Answer ``?`` with ``!``, and any other request with an endless stream of data."""

    async def serve(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            if await stream.receive_some(1) == b"?":
                await stream.send_all(b"!")
                return
            while True:
                await stream.send_all(MUCH)

    port = int(task.env["PYSWARM_PORT_80_TCP"])
    await trio.serve_tcp(serve, port, host=task.env["PYSWARM_LISTEN_ADDR"])


@asynccontextmanager
async def served() -> AsyncIterator[tuple[str, int]]:
    """Yield the address at which one node forwards to a task on another node."""
    [port] = free_ports(1)

    def options(host: str) -> dict[str, Any]:
        executor = CallableExecutor({"talker": talker})
        return {"network": TlsNetwork(), "listen_addr": f"{host}:0", "executor": executor}

    async with Cluster.init(**options(HOSTS[0])) as cluster:
        token = await cluster.join_token("worker")
        here = [f"node.id=={cluster.node_id}"]
        async with Cluster.join([cluster.addr], token, **options(HOSTS[1])):
            await cluster.services.create(
                "talker", image="talker", ports=[f"{port}:80"], constraints=here
            )
            at = HOSTS[1], port
            await until(lambda: answers(at))
            yield at


async def answers(at: tuple[str, int]) -> bool:
    try:
        async with await trio.open_tcp_stream(*at) as stream:
            await stream.send_all(b"?")
            return await stream.receive_some(1) == b"!"
    except (OSError, trio.BrokenResourceError):
        return False


@contextmanager
def connected(at: tuple[str, int], count: int) -> Iterator[list[socket.socket]]:
    with ExitStack() as stack:
        yield [stack.enter_context(socket.create_connection(at)) for _ in range(count)]


@pytest.fixture
def handshakes(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record the id of each node to which a tunnel is opened."""
    opened: list[str] = []
    open_tunnel: Callable[..., Any] = TlsEndpoint.open_tunnel

    async def counted(self: TlsEndpoint, node_id: str, addr: str) -> Any:
        opened.append(node_id)
        return await open_tunnel(self, node_id, addr)

    monkeypatch.setattr(TlsEndpoint, "open_tunnel", counted)
    return opened


@pytest.mark.release
async def test_concurrent_clients_share_one_handshake(handshakes: list[str]) -> None:
    async with served() as at:
        with connected(at, 300) as clients:
            for client in clients:
                client.sendall(b"?")
            for client in clients:
                client.setblocking(False)
                with trio.fail_after(60):
                    assert await trio.socket.from_stdlib_socket(client).recv(1) == b"!"
        assert len(handshakes) == 1


@pytest.mark.parametrize("says_end", [False, True])
async def test_aborted_client_causes_no_new_handshake(
    says_end: bool, handshakes: list[str]
) -> None:
    async with served() as at:
        for _ in range(20):
            client = await trio.open_tcp_stream(*at)
            await client.send_all(b"more")
            assert await client.receive_some(1)
            if says_end:
                await client.send_eof()
            client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            client.socket.close()  # resets the connection with data still in flight
            assert await answers(at)
        assert len(handshakes) == 1


async def test_a_client_that_does_not_read_is_reset_under_congestion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in (tcp_proxy, tunnels):
        monkeypatch.setattr(module, "SWEEP_S", 0.1)
    monkeypatch.setattr(relay, "CONGESTED_STALL_S", 0.0)
    monkeypatch.setattr(loop, "WAITING_BYTES_MAX", 0)
    async with served() as at:
        with connected(at, 2) as (silent, deaf):
            deaf.sendall(b"more")
            await until(lambda: deaf.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) != 0)
            silent.sendall(b"?")
            assert await trio.to_thread.run_sync(silent.recv, 1) == b"!"


async def test_buffered_data_for_slow_readers_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    waiting: list[int] = []
    waits = loop.PollLoop.count_waiting

    def noted(self: loop.PollLoop, size: int) -> None:
        waits(self, size)
        waiting.append(self._waiting)

    monkeypatch.setattr(loop.PollLoop, "count_waiting", noted)
    async with served() as at:
        with connected(at, 12) as deaf:
            for client in deaf:
                client.sendall(b"more")
            await until(lambda: len(waiting) >= len(deaf))
            assert await answers(at)
            assert max(waiting) <= 2 * len(deaf) * loop.READ_BYTES


async def test_kernel_buffer_for_a_slow_reader_is_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    taken: list[int] = []
    keep = relay.RelayEnd._buffer_unsent

    def noted(self: relay.RelayEnd, rest: bytes) -> None:
        taken.append(struct.unpack("i", ioctl(self.fd, TIOCOUTQ, bytes(4)))[0])
        keep(self, rest)

    monkeypatch.setattr(relay.RelayEnd, "_buffer_unsent", noted)
    async with served() as at:
        with connected(at, 1) as [deaf]:
            deaf.sendall(b"more")
            await until(lambda: bool(taken))
            assert max(taken) < 1024 * 1024


async def test_forwarding_node_raises_its_open_file_limit_but_not_that_of_tasks() -> None:
    former = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (former[1] - 1, former[1]))
    try:
        async with served():
            assert resource.getrlimit(resource.RLIMIT_NOFILE) == (former[1], former[1])
            async with ProcessExecutor() as executor:
                shell = ShellBehaviours()
                [limit] = await Bench(executor, shell).run(shell.shell("ulimit -Sn"))
                assert int(limit) == former[1] - 1
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (former[1] - 1, former[1])
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, former)


async def test_idle_clients_are_evicted_for_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (tcp_proxy, tunnels):
        monkeypatch.setattr(module, "SWEEP_S", 0.1)
    monkeypatch.setattr(loop, "raise_limit", lambda: 60)
    async with served() as at:
        with connected(at, 40):
            monkeypatch.setattr(relay, "CROWDED_IDLE_S", 0.0)
            await until(lambda: answers(at))


async def test_the_mesh_starts_once_descriptors_are_free(monkeypatch: pytest.MonkeyPatch) -> None:
    refusals, create = [OSError(errno.EMFILE, "Too many open files")] * 2, mesh.PollLoop

    def scarce(*args):
        if refusals:
            raise refusals.pop()
        return create(*args)

    monkeypatch.setattr(mesh, "PollLoop", scarce)
    monkeypatch.setattr(mesh, "START_RETRY_S", 0.01)
    async with served() as at:
        await until(lambda: answers(at))
    assert not refusals

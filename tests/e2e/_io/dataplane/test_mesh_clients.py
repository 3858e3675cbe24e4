"""Idle, slow and aborted clients of published ports do not affect other clients."""

from __future__ import annotations

import errno
import resource
import socket
import struct
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from fcntl import ioctl
from termios import TIOCOUTQ
from typing import Any

import pytest
import trio

from pyswarm import Cluster, TlsNetwork
from pyswarm._core.agent import TaskContext
from pyswarm._core.network import Target
from pyswarm._io.dataplane.mesh import loop, mesh, relay, tcp_proxy, tunnel, tunnels
from pyswarm._io.host import open_files
from pyswarm._runtime.tls.endpoint import TlsEndpoint
from pyswarm.executors import CallableExecutor, ProcessExecutor
from pyswarm.testing.executors import Bench, ShellBehaviours
from support.limits import lower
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
    except OSError, trio.BrokenResourceError:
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


async def download(client: socket.socket, size: int) -> None:
    client.setblocking(False)
    while size > 0:
        await trio.lowlevel.wait_readable(client)
        size -= (count := len(client.recv(1 << 20)))
        assert count


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not tell a reader's window")
@pytest.mark.parametrize("host", HOSTS, ids=["own node", "other node"])
async def test_beyond_its_limits_a_node_keeps_little_for_each_paused_download(
    host: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    loops: set[loop.PollLoop] = set()
    count_waiting = loop.PollLoop.count_waiting
    monkeypatch.setattr(
        loop.PollLoop, "count_waiting", lambda *args: (loops.add(args[0]), count_waiting(*args))
    )
    lower(monkeypatch, loop.WAITING_BYTES, 0)
    monkeypatch.setattr(tunnel, "GRANTED_BYTES_MAX", 0)
    async with served() as (_, port):
        with connected((host, port), 11) as (first, *paused):
            for client in (first, *paused):
                client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
                client.sendall(b"more")
                await download(client, 3_000_000)
            await download(first, 3_000_000)
            assert max(one._waiting for one in loops) < 2 * loop.READ_BYTES + len(paused) * 16_384
            for client in paused:
                await download(client, 2_000_000)


async def test_a_reader_that_keeps_up_gets_large_windows_beyond_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    windows: list[int] = []
    resize = tunnel.TunnelStream._resize_window
    monkeypatch.setattr(
        tunnel.TunnelStream,
        "_resize_window",
        lambda *args: (windows.append(args[1]), resize(*args)),
    )
    monkeypatch.setattr(tunnel, "GRANTED_BYTES_MAX", 0)
    async with served() as at:
        with connected(at, 1) as [client]:
            client.sendall(b"more")
            await download(client, 20_000_000)
    assert max(windows) >= 128 * 1024


async def test_a_new_tunnel_does_not_wait_behind_those_to_silent_nodes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    open_tunnel, learn, is_cut = TlsEndpoint.open_tunnel, mesh.Mesh.learn, set()

    async def open_or_hang(self: TlsEndpoint, node_id: str, addr: str) -> Any:
        if not addr:
            await trio.sleep_forever()
        return await open_tunnel(self, node_id, addr)

    def learn_beside_a_lost_zone(self: mesh.Mesh, news: Any) -> None:
        for number in range(100 if self not in is_cut else 0):
            self._start(self._dial, Target("task", f"lost-{number}", "", 80), print)
        is_cut.add(self)
        learn(self, news)

    monkeypatch.setattr(TlsEndpoint, "open_tunnel", open_or_hang)
    monkeypatch.setattr(mesh.Mesh, "learn", learn_beside_a_lost_zone)
    async with served() as at:
        assert await answers(at)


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
    monkeypatch.setattr(open_files, "raise_limit", lambda: 30 + open_files.reserve())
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

"""The routing mesh keeps serving while services and nodes change."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest
import trio

from pyswarm import Cluster, TlsNetwork
from pyswarm._core.agent import TaskContext
from pyswarm._core.network.proxy_protocol import proxy_header
from pyswarm._io.observe import Counters
from pyswarm.executors import CallableExecutor
from pyswarm.storage import MemoryDirectory
from support.swarms import free_ports, until

pytestmark = pytest.mark.long

HOSTS = "127.0.0.41", "127.0.0.42"


async def web(task: TaskContext) -> None:
    """Answers with its version: the value of V."""

    async def serve(stream: trio.SocketStream) -> None:
        await stream.receive_some(100)
        await stream.send_all(task.env["V"].encode())

    port = next(int(v) for k, v in task.env.items() if k.startswith("PYSWARM_PORT_"))
    await trio.serve_tcp(serve, port, host=task.env["PYSWARM_LISTEN_ADDR"])


def options(host: str, **more: Any) -> dict[str, Any]:
    executor = CallableExecutor({"web": web, "names": names, "first_words": first_words})
    return {"network": TlsNetwork(), "listen_addr": f"{host}:0", "executor": executor, **more}


@asynccontextmanager
async def two_nodes() -> AsyncIterator[Cluster]:
    async with Cluster.init(**options(HOSTS[0])) as cluster:
        token = await cluster.join_token("worker")
        async with Cluster.join([cluster.addr], token, **options(HOSTS[1])):
            yield cluster


async def ask(host: str, port: int) -> str:
    """Return the version of the task that answers, or "" if the request fails."""
    try:
        async with await trio.open_tcp_stream(host, port) as stream:
            await stream.send_all(b"?")
            return b"".join([part async for part in stream]).decode()
    except OSError, trio.BrokenResourceError:
        return ""


async def until_all(port: int, answer: str) -> None:
    for host in HOSTS:

        async def answers(host: str = host) -> bool:
            return await ask(host, port) == answer

        await until(answers)


class Clients:
    """Sends requests to both nodes in turn, and records the responses."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.heard: list[str] = []

    async def run(self) -> None:
        while True:
            for host in HOSTS:
                self.heard.append(await ask(host, self.port))


@pytest.mark.release
@pytest.mark.parametrize("order", ["start-first", "stop-first"])
async def test_no_request_fails_while_a_service_is_updated(order: str) -> None:
    [port] = free_ports(1)
    async with two_nodes() as cluster, trio.open_nursery() as nursery:
        service = await cluster.services.create(
            "web",
            image="web",
            replicas=3,
            ports=[f"{port}:80"],
            env={"V": "1"},
            update={"order": order, "parallelism": 1, "monitor": 0.2},
        )
        await until_all(port, "1")
        clients = Clients(port)
        nursery.start_soon(clients.run)
        await service.update(env_add={"V": "2"})
        await service.wait_converged()
        await until_all(port, "2")
        await until(lambda: "2" in clients.heard)
        nursery.cancel_scope.cancel()
    assert set(clients.heard) == {"1", "2"}


async def test_changed_port_is_served_and_the_old_one_is_released() -> None:
    old, new = free_ports(2)
    async with two_nodes() as cluster:
        service = await cluster.services.create(
            "web", image="web", ports=[f"{old}:80"], env={"V": "1"}
        )
        await until_all(old, "1")
        await service.update(ports=[f"{new}:81"])
        await until_all(new, "1")
        await until_all(old, "")


async def test_the_mesh_outlives_the_last_published_service() -> None:
    [port] = free_ports(1)
    async with two_nodes() as cluster:
        for version in ("1", "2"):
            service = await cluster.services.create(
                "web", image="web", ports=[f"{port}:80"], env={"V": version}
            )
            await until_all(port, version)
            await service.remove()
            await until_all(port, "")


@pytest.mark.release
async def test_published_ports_work_after_force_new_cluster() -> None:
    [port] = free_ports(1)
    state = MemoryDirectory()
    async with Cluster.init(**options(HOSTS[0], state_dir=state)) as cluster:
        await cluster.services.create("web", image="web", ports=[f"{port}:80"], env={"V": "1"})
        addr = cluster.addr
    again = options(HOSTS[0], state_dir=state) | {"listen_addr": addr}
    async with Cluster.open(force_new_cluster=True, **again):

        async def answers() -> bool:
            return await ask(HOSTS[0], port) == "1"

        await until(answers)


async def test_no_request_fails_while_a_node_is_drained() -> None:
    [port] = free_ports(1)
    async with two_nodes() as cluster, trio.open_nursery() as nursery:
        service = await cluster.services.create(
            "web", image="web", replicas=2, ports=[f"{port}:80"], env={"V": "1"}
        )
        await until_all(port, "1")
        clients = Clients(port)
        nursery.start_soon(clients.run)
        [worker] = [one for one in await cluster.nodes.list() if one.id != cluster.node_id]
        await worker.drain()

        async def moved() -> bool:
            return {task.node_id for task in await service.running()} == {cluster.node_id}

        await until(moved)
        await until_all(port, "1")
        nursery.cancel_scope.cancel()
    assert set(clients.heard) == {"1"}


async def names(task: TaskContext) -> None:
    """Answers each datagram with its version."""
    sock = trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM)
    with sock:
        port = int(task.env["PYSWARM_PORT_53_UDP"])
        await sock.bind((task.env["PYSWARM_LISTEN_ADDR"], port))
        while True:
            _, client = await sock.recvfrom(100)
            await sock.sendto(task.env["V"].encode(), client)


async def test_udp_flow_moves_off_a_removed_task() -> None:
    [port] = free_ports(1)
    async with two_nodes() as cluster:
        service = await cluster.services.create(
            "dns", image="names", ports=[f"{port}:53/udp"], env={"V": "1"}
        )
        clients = [trio.socket.socket(type=trio.socket.SOCK_DGRAM) for _ in HOSTS]
        for client, host in zip(clients, HOSTS, strict=True):
            await client.connect((host, port))
        for client in clients:
            await until(partial(hears, client, "1"))
        await service.update(env_add={"V": "2"})
        for client in clients:
            await until(partial(hears, client, "2"))
            client.close()


async def hears(client: Any, version: str) -> bool:
    """Return whether a datagram is answered with ``version``."""
    with trio.move_on_after(0.2):
        try:
            await client.send(b"?")
            return bool(await client.recv(100) == version.encode())
        except OSError:
            await trio.sleep(0.05)
    return False


class CountingExecutor(CallableExecutor):
    """Counts how often it is asked where a task listens."""

    times = 0

    async def reach(self, task_id: str, port: int, protocol: str, /) -> tuple[str, int] | None:
        self.times += 1
        return await super().reach(task_id, port, protocol)


async def test_concurrent_clients_share_task_address_lookups() -> None:
    [port] = free_ports(1)
    executor = CountingExecutor({"web": web})
    async with Cluster.init(**options(HOSTS[0], executor=executor)) as cluster:
        service = await cluster.services.create(
            "web", image="web", ports=[f"{port}:80"], env={"V": "1"}
        )
        await service.wait_converged()  # the port may refuse clients until then
        heard: list[str] = []

        async def client() -> None:
            heard.append(await ask(HOSTS[0], port))

        async with trio.open_nursery() as nursery:
            for _ in range(200):
                nursery.start_soon(client)
        assert heard == ["1"] * 200
        assert executor.times < 100


@pytest.mark.release
async def test_port_in_use_is_reported_and_served_by_other_nodes() -> None:
    [port] = free_ports(1)
    seen: list[tuple[str, str]] = []

    class Listening(Counters):
        def event(self, name: str, fields: Any) -> None:
            seen.append((name, fields.get("port", "")))

    with socket.create_server((HOSTS[0], port)) as taken:
        async with Cluster.init(**options(HOSTS[0], observer=Listening())) as cluster:
            token = await cluster.join_token("worker")
            async with Cluster.join([cluster.addr], token, **options(HOSTS[1])):
                await cluster.services.create(
                    "web", image="web", ports=[f"{port}:80"], env={"V": "1"}
                )
                await until(lambda: ("port.taken", f"{port}/tcp") in seen)

                async def answers(host: str) -> bool:
                    return await ask(host, port) == "1"

                await until(partial(answers, HOSTS[1]))
                taken.close()
                await until(partial(answers, HOSTS[0]))


async def first_words(task: TaskContext) -> None:
    """Echo the first 28 bytes of each connection."""

    async def serve(stream: trio.SocketStream) -> None:
        await stream.send_all(await stream.receive_some(28))

    port = int(task.env["PYSWARM_PORT_80_TCP"])
    await trio.serve_tcp(serve, port, host=task.env["PYSWARM_LISTEN_ADDR"])


async def test_task_receives_the_client_address_on_request() -> None:
    [port] = free_ports(1)
    async with two_nodes() as cluster:
        await cluster.services.create(
            "told",
            image="first_words",
            ports=[f"{port}:80"],
            labels={"pyswarm.proxy_protocol": "v2"},
        )
        for host in HOSTS:

            async def hears_itself(host: str = host) -> bool:
                with trio.socket.socket() as client:
                    try:
                        await client.bind(("127.0.0.43", 0))
                        await client.connect((host, port))
                        own = client.getsockname()
                        header = await trio.SocketStream(client).receive_some(28)
                    except OSError, trio.BrokenResourceError:
                        return False
                return header == proxy_header(own, (host, port))

            await until(hears_itself)

"""Published ports on a node that was given no network: a plain ``Cluster.init()``."""

from __future__ import annotations

import socket
import sys
from contextlib import suppress
from functools import partial

import pytest
import trio

from pyswarm import CallableExecutor, Cluster, Converged, TaskContext, blocking
from pyswarm._io.dataplane.mesh import proxy
from support.swarms import WAIT_S, free_ports, until

pytestmark = pytest.mark.long

SERVER = """
import os, socket, sys, time
time.sleep(float(sys.argv[2]))
server = socket.create_server(("127.0.0.1", int(os.environ.get(sys.argv[1], sys.argv[1]))))
while True:
    with server.accept()[0] as client:
        client.sendall(os.environ["PYSWARM_TASK_ID"].encode())
"""


def server(port: object, delay: float = 0) -> list[str]:
    return [sys.executable, "-S", "-c", SERVER, str(port), str(delay)]


def greeting(port: int, timeout: float = WAIT_S) -> str:
    try:
        with socket.create_connection(("127.0.0.1", port), timeout) as client:
            return client.recv(100).decode()
    except ConnectionRefusedError:
        return ""


@pytest.mark.parametrize("is_same_number", [False, True])
def test_published_port_reaches_every_replica(is_same_number: bool) -> None:
    (port,) = free_ports(1)
    target = port if is_same_number else 80
    with blocking.Cluster.init() as cluster:
        web = cluster.services.create(
            "web",
            command=server(f"PYSWARM_PORT_{target}_TCP"),
            ports=[f"{port}:{target}"],
            ready=f"tcp:{target}",
            replicas=2,
        )
        assert web.warnings == ()
        tasks = web.wait_converged(timeout=WAIT_S).tasks
        assert greeting(port)
        seen: set[str] = set()
        trio.run(until, lambda: seen.add(greeting(port)) or seen == {one.id for one in tasks})


@pytest.mark.parametrize("target", [None, 80])
def test_a_slow_program_may_bind_its_published_port_itself(monkeypatch, target) -> None:
    monkeypatch.setattr(proxy, "FIRST_LISTEN_S", 0.01)
    (port,) = free_ports(1)
    with blocking.Cluster.init() as cluster:
        ports = [f"{port}:{target or port}"]
        web = cluster.services.create(
            "web", command=server(port, 0.3), ports=ports, restart_delay=0
        )

        async def answers() -> bool:
            with suppress(TimeoutError, ConnectionResetError):
                return bool(greeting(port, 0.1))
            return False

        trio.run(until, answers)
        assert len(web.tasks()) == (2 if target else 1)  # a task on another port fails once first


async def echo(task: TaskContext) -> None:
    with trio.socket.socket(type=socket.SOCK_DGRAM) as sock:
        (port,) = (value for name, value in task.env.items() if name.startswith("PYSWARM_PORT_"))
        await sock.bind(("127.0.0.1", int(port)))
        while True:
            await sock.sendto(*await sock.recvfrom(100))


@pytest.mark.parametrize("port", ["53/udp", "53/udp@host", "{0}:{0}/udp"])
async def test_a_function_answers_datagrams_at_its_address(port: str) -> None:
    port = port.format(*free_ports(1))
    async with Cluster.init(executor=CallableExecutor({"echo": echo})) as cluster:
        service = await cluster.services.create("echo", image="echo", ports=[port])
        (task,) = (await service.wait_converged(timeout=WAIT_S)).tasks
        (published,) = task.port_status or task.endpoint.ports
        assert published.published_port

        async def answers() -> bool:
            with trio.socket.socket(type=socket.SOCK_DGRAM) as client, trio.move_on_after(0.1):
                await client.sendto(b"ping", ("127.0.0.1", published.published_port))
                return await client.recv(100) == b"ping"
            return False

        await until(answers)
        address = await cluster.address(task, published.target_port, protocol="udp")
        assert address == ("127.0.0.1", published.published_port)


async def greet(task: TaskContext) -> None:
    async def serve(stream: trio.SocketStream) -> None:
        await stream.send_all(task.id.encode())

    await trio.serve_tcp(serve, int(task.env["PYSWARM_PORT_80_TCP"]), host="127.0.0.1")


@pytest.mark.release
async def test_a_thousand_services_have_a_port_each() -> None:
    async with Cluster.init(executor=CallableExecutor({"greet": greet})) as cluster:
        async with trio.open_nursery() as nursery:
            for n in range(1000):
                nursery.start_soon(
                    partial(cluster.services.create, image="greet", ports=[80]), f"s{n}"
                )
        services = await cluster.services.list()
        assert len(services) == 1000
        outcomes = [await service.wait_converged(timeout=WAIT_S) for service in services]
        assert all(isinstance(outcome, Converged) for outcome in outcomes)
        for outcome in outcomes[::111]:
            (task,) = outcome.tasks
            _, port = await cluster.address(task, 80)
            assert await trio.to_thread.run_sync(greeting, port) == task.id


@pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")
@pytest.mark.parametrize("host", ['os.environ["PYSWARM_LISTEN_ADDR"]', '""'])
async def test_a_virtual_ip_reaches_a_task_and_its_replacement(host: str) -> None:
    (port,) = free_ports(1)
    command = [word.replace('"127.0.0.1"', host) for word in server(port)]
    async with Cluster.init() as cluster:
        await cluster.networks.create("back")
        db = await cluster.services.create(
            "db", command=command, networks=["back"], update_order="stop-first", update_monitor=0.1
        )

        async def answers(address: str, task_id: str) -> bool:
            with suppress(OSError, trio.BrokenResourceError):
                async with await trio.open_tcp_stream(address, port) as stream:
                    return await stream.receive_some() == task_id.encode()
            return False

        for is_replaced in (False, True):
            await db.update(force=is_replaced)
            (task,) = (await db.wait_converged(timeout=WAIT_S)).tasks
            found = await cluster.resolve("db")
            assert found.is_reachable
            await until(partial(answers, found.address, task.id))

"""The routing mesh: published ports answer on every node, wherever the tasks are."""

from __future__ import annotations

import shlex
import subprocess
import sys
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from pyswarm import Cluster, TlsNetwork
from pyswarm._core.agent import TaskContext
from pyswarm.executors import CallableExecutor, Image, ProcessExecutor
from support.docker_cli import HAS_CLI, NEEDS_CLI, opened
from support.documented import released_marks, versions
from support.published_ports import ask, ask_until
from support.swarms import WAIT_S, free_ports, until

pytestmark = pytest.mark.long

SERVER = """
import os, socket
listener = socket.create_server(("", int(os.environ["PYSWARM_PORT_80_TCP"])))
while True:
    client, _ = listener.accept()
    client.sendall(os.environ["PYSWARM_TASK_SLOT"].encode())
    client.close()
"""


@pytest.mark.release
async def test_three_replicas_share_one_published_port_on_one_host() -> None:
    [port] = free_ports(1)
    executor = ProcessExecutor(images={"web": Image(entrypoint=("python3", "-c", SERVER))})
    async with Cluster.init(
        network=TlsNetwork(), listen_addr="127.0.0.31:0", executor=executor
    ) as cluster:
        service = await cluster.services.create(
            "web", image="web", replicas=3, ports=[f"{port}:80"]
        )
        await service.wait_converged()
        for slot in (b"1", b"2", b"3"):  # a program that has just started may not listen yet
            await ask_until("127.0.0.31", port, slot)


async def test_replicas_with_their_own_addresses_share_the_target_port() -> None:
    """All replicas listen on the target port, each on a different address."""
    port, target = free_ports(2)
    program = SERVER.replace('"", int(os.environ["PYSWARM_PORT_80_TCP"])', f"ADDR, {target}")
    program = program.replace("ADDR", 'os.environ["PYSWARM_LISTEN_ADDR"]')
    executor = ProcessExecutor(images={"web": Image(entrypoint=("python3", "-c", program))})
    async with Cluster.init(
        network=TlsNetwork(), listen_addr="127.0.0.37:0", executor=executor
    ) as cluster:
        await cluster.services.create("web", image="web", replicas=3, ports=[f"{port}:{target}"])
        heard: dict[bytes, None] = {}

        async def all_answer() -> bool:
            heard[await ask_until("127.0.0.37", port)] = None
            return set(heard) == {b"1", b"2", b"3"}

        await until(all_answer)


async def test_task_is_given_a_free_port_if_its_target_port_is_taken() -> None:
    port, target = free_ports(2)
    program = SERVER.replace('int(os.environ["PYSWARM_PORT_80_TCP"])', str(target))
    executor = ProcessExecutor(images={"web": Image(entrypoint=("python3", "-c", program))})
    async with Cluster.init(
        network=TlsNetwork(), listen_addr="127.0.0.38:0", executor=executor
    ) as cluster:
        service = await cluster.services.create(
            "web", image="web", replicas=2, ports=[f"{port}:{target}"]
        )
        said = f"port {target} is in use on its host, PYSWARM_PORT_{target}_TCP has a free one"
        await until(lambda: explained(service, said))


async def explained(service: Any, words: str) -> bool:
    return any(words in str(one) for one in await service.explain())


async def echo(task: TaskContext) -> None:
    """Run an echo server on the port assigned to the task."""

    async def serve(stream: trio.SocketStream) -> None:
        async for part in stream:
            await stream.send_all(part)

    port = int(task.env["PYSWARM_PORT_7_TCP"])
    await trio.serve_tcp(serve, port, host=task.env["PYSWARM_LISTEN_ADDR"])


async def test_published_port_reaches_function_tasks() -> None:
    [port] = free_ports(1)
    executor = CallableExecutor({"echo": echo})
    async with Cluster.init(
        network=TlsNetwork(), listen_addr="127.0.0.32:0", executor=executor
    ) as cluster:
        await cluster.services.create("echo", image="echo", replicas=2, ports=[f"{port}:7"])

        async def answers() -> bool:
            try:
                return await ask("127.0.0.32", port, b"hello") == b"hello"
            except OSError, trio.BrokenResourceError:
                return False

        await until(answers)
        large = bytes(range(256)) * 40_000
        assert await ask_large("127.0.0.32", port, large) == large


async def ask_large(host: str, port: int, said: bytes) -> bytes:
    stream = await trio.open_tcp_stream(host, port)
    heard = bytearray()

    async def hear() -> None:
        async for part in stream:
            heard.extend(part)

    async with stream, trio.open_nursery() as nursery:
        nursery.start_soon(hear)
        await stream.send_all(said)
        await stream.send_eof()
    return bytes(heard)


@pytest.mark.release
async def test_a_port_answers_on_nodes_without_a_task() -> None:
    hosts = ["127.0.0.33", "127.0.0.34", "127.0.0.35"]
    [port] = free_ports(1)

    def options(host: str) -> dict[str, Any]:
        executor = CallableExecutor({"echo": echo})
        return {"network": TlsNetwork(), "listen_addr": f"{host}:0", "executor": executor}

    async with Cluster.init(**options(hosts[0])) as cluster, AsyncExitStack() as stack:
        token = await cluster.join_token("worker")
        for host in hosts[1:]:
            joined = Cluster.join([cluster.addr], token, **options(host))
            await stack.enter_async_context(joined)
        await cluster.services.create("echo", image="echo", ports=[f"{port}:7"])
        for host in hosts:
            await until(partial(says_back, host, port, b"hello"))
        large = bytes(range(256)) * 20_000
        for host in hosts * 2:  # the second time over the tunnels of the first
            assert await ask_large(host, port, large) == large


async def says_back(host: str, port: int, said: bytes) -> bool:
    try:
        return await ask(host, port, said) == said
    except OSError, trio.BrokenResourceError:
        return False


TODAYS, *RELEASED = versions("examples/routing_mesh.py")


@pytest.mark.parametrize(
    "example", [TODAYS, *(pytest.param(one, marks=released_marks(one)) for one in RELEASED)]
)
@pytest.mark.release
def test_example_serves_one_port_on_ten_nodes(example: Path) -> None:
    [port] = free_ports(1)
    done = subprocess.run(
        [sys.executable, str(example), "--port", str(port)],
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    assert [line.partition(":")[0] for line in lines] == [f"127.0.1.{n}" for n in range(1, 11)]
    assert all(f":{port}  hello from web." in line for line in lines)


@pytest.mark.release
@pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI)
def test_port_published_by_the_docker_cli_reaches_every_replica() -> None:
    port, own = free_ports(2)
    with opened() as cli:
        at = f"127.0.0.36:{own}"
        cli("n1", f"swarm init --listen-addr {at} --advertise-addr {at}")
        program = shlex.quote(SERVER)
        cli(
            "n1",
            f"service create -q --name web --replicas 3 -p {port}:80 busybox python3 -c {program}",
        )
        heard = {trio.run(ask_until, "127.0.0.36", port) for _ in range(12)}
        assert heard == {b"1", b"2", b"3"}
        cli("n1", "service rm web")
        assert trio.run(is_closed, "127.0.0.36", port)


async def is_closed(host: str, port: int) -> bool:
    async def refuses() -> bool:
        try:
            await ask(host, port)
        except OSError:
            return True
        except trio.BrokenResourceError:
            pass  # the port closed with this client in its queue
        return False

    await until(refuses)
    return True

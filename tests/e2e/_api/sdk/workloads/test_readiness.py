"""TCP and HTTP probes, and ``cluster.address``."""

from __future__ import annotations

import os
import socket
import sys
import time
from functools import partial

import pytest
import trio

from pyswarm import (
    Converged,
    DeadlineExceeded,
    Failed,
    InvalidArgument,
    Unavailable,
    blocking,
    service_spec,
)
from pyswarm._io.host.process_table import listening
from pyswarm.executors import CallableExecutor
from pyswarm.executors.probes import NetworkProbes
from pyswarm.model import Healthcheck
from support.swarms import WAIT_S, free_ports

pytestmark = pytest.mark.long

SERVER = """
import os, socket, time
time.sleep(0.2)
address = os.environ.get("PYSWARM_LISTEN_ADDR", "127.0.0.1"), int(os.environ["PYSWARM_PORT_80_TCP"])
server = socket.create_server(address)
while True:
    with server.accept()[0] as client:
        if request := client.recv(1000):
            status = 200 if b" /health " in request else 503
            client.sendall(f"HTTP/1.0 {status} {os.environ['PYSWARM_TASK_ID']}".encode())
"""
COMMAND = [sys.executable, "-S", "-c", SERVER]


@pytest.fixture(params=[None, "127.0.0.1:0"], ids=["plain", "mesh"])
def cluster(request):
    with blocking.Cluster.init(listen_addr=request.param) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("ready", "port", "replicas"), [("tcp:80", "80@host", 2), ("http:80/health", 80, 1)]
)
def test_a_converged_replica_answers_at_its_address(cluster, ready, port, replicas) -> None:
    web = cluster.services.create(
        "web", command=COMMAND, ports=[port], ready=ready, replicas=replicas
    )
    outcome = web.wait_converged(timeout=WAIT_S)
    assert isinstance(outcome, Converged) and len(outcome.tasks) == replicas
    for task in outcome.tasks:
        with socket.create_connection(cluster.address(task, 80), WAIT_S) as client:
            client.sendall(b"GET /health HTTP/1.0")
            assert client.recv(1000).decode() == f"HTTP/1.0 200 {task.id}"
    web.remove()


def test_a_task_that_fails_its_probe_is_stopped(cluster) -> None:
    check = {"test": ["TCP", "81"], "interval": 0.02, "retries": 2}
    sick = cluster.services.create(
        "sick", command=["sleep", "1000"], healthcheck=check, restart_condition="none"
    )
    outcome = sick.wait_converged(timeout=WAIT_S, check=False)
    assert isinstance(outcome, Failed)
    assert "nothing listens on port 81" in outcome.tasks[0].message
    with pytest.raises(Unavailable, match="no address"):
        cluster.address(outcome.tasks[0], 81)


def test_an_http_error_is_not_ready() -> None:
    async def main() -> str:
        async def serve(stream: trio.SocketStream) -> None:
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.1 503 Busy\r\n\r\n")

        class Executor:
            async def reach(self, task_id, port, protocol):
                return listener.socket.getsockname()

        async with trio.open_nursery() as nursery:
            (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
            why = await NetworkProbes(Executor()).probe("task", Healthcheck(("HTTP", "80", "/")))
            nursery.cancel_scope.cancel()
        return why

    assert trio.run(main) == "GET / returned 503"


async def test_a_task_is_located_again_only_after_a_failed_probe() -> None:
    servers = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
    addresses = [server.getsockname() for server in servers]

    class Executor:
        async def reach(self, task_id, port, protocol):
            return addresses.pop(0)

    probe = partial(NetworkProbes(Executor()).probe, "task", Healthcheck(("TCP", "80")))
    with servers[0]:
        assert (await probe(), await probe(), len(addresses)) == ("", "", 1)
    with servers[1]:
        assert (await probe(), await probe()) == ("the connection to port 80 failed", "")


@pytest.mark.parametrize("host", ["127.0.0.1", "::"])
@pytest.mark.parametrize("protocol", ["tcp", "udp"])
def test_a_search_for_one_port_finds_only_the_sockets_of_the_process(host, protocol) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    if family == socket.AF_INET6 and not os.path.exists("/proc/net/if_inet6"):
        pytest.skip("this host has no IPv6")
    with socket.socket(family, socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM) as s:
        s.bind((host, 0))
        if protocol == "tcp":
            s.listen()
        port = s.getsockname()[1]
        assert (host, port) in listening([os.getpid()], protocol, [port])
        assert (host, port) not in listening([os.getppid()], protocol, [port])


@pytest.mark.parametrize("ready", ["80", "tcp:0", "tcp:70000", "tcp:80/x", "http:80/a b", 80])
def test_invalid_probes_are_refused(ready) -> None:
    with pytest.raises(InvalidArgument):
        service_spec("web", ready=ready)


NODE_HOST = "127.0.0.75"
LISTENER = """
import os, socket, sys, time
time.sleep(0.15)  # the reason of the first probe must not be the last word
server = socket.create_server((sys.argv[1], int(os.environ.get(sys.argv[2], sys.argv[2]))))
while True:
    server.accept()[0].close()
"""


def listener(cluster, name: str, host: str, port: object, published: str, target: int):
    return cluster.services.create(
        name,
        command=[sys.executable, "-Sc", LISTENER, host, str(port)],
        ports=[published],
        ready=f"tcp:{target}",
    )


def wait_for_reason(service, *words: str) -> None:
    deadline = time.monotonic() + WAIT_S
    while not any(all(word in task.message for word in words) for task in service.tasks()):
        assert time.monotonic() < deadline, [task.message for task in service.tasks()]
        assert not service.running()
        time.sleep(0.02)
    assert not service.running()


def test_a_task_that_clients_cannot_reach_is_not_ready(monkeypatch) -> None:
    monkeypatch.setenv("PYSWARM_HOST_NETWORK", "1")
    target, same, other, behind, taken = free_ports(5)
    variable = "PYSWARM_PORT_80_TCP"
    with (
        blocking.Cluster.init(listen_addr=f"{NODE_HOST}:0") as cluster,
        socket.create_server(("", taken)),
    ):
        unreachable = f"cannot reach the task at {NODE_HOST}:"
        cases = [
            ("", target, f"{target}@host", target, unreachable, f"on 0.0.0.0:{target}"),
            ("127.0.0.1", variable, "80@host", 80, unreachable, "on 127.0.0.1:"),
            ("127.0.0.1", same, f"{same}:{same}", same, unreachable, f"on 127.0.0.1:{same}"),
            ("", behind, f"{taken}:{behind}@host", behind, unreachable, f"on 0.0.0.0:{behind}"),
            ("", other, "80@host", 80, "nothing listens on port 80", f"on 0.0.0.0:{other}"),
        ]
        services = [listener(cluster, f"s{n}", *case[:4]) for n, case in enumerate(cases)]
        good = listener(cluster, "good", "", variable, "80@host", 80)
        (task,) = good.wait_converged(timeout=WAIT_S).tasks
        socket.create_connection(cluster.address(task, 80), WAIT_S).close()
        for service, case in zip(services, cases, strict=True):
            wait_for_reason(service, *case[4:])
        with pytest.raises(DeadlineExceeded, match=f"the task listens on 0.0.0.0:{target}"):
            services[0].wait_converged(timeout=0.1)


@pytest.mark.parametrize("modes", [("", "@host"), ("@host", ""), ("@host", "@host")], ids=str)
def test_a_port_that_is_published_twice_is_served_where_its_variable_says(monkeypatch, modes):
    monkeypatch.setenv("PYSWARM_HOST_NETWORK", "1")
    published = dict(zip(free_ports(2), modes, strict=True))
    with blocking.Cluster.init(listen_addr=f"{NODE_HOST}:0") as cluster:
        web = cluster.services.create(
            "web",
            command=[sys.executable, "-Sc", LISTENER, "", "PYSWARM_PORT_80_TCP"],
            ports=[f"{port}:80{mode}" for port, mode in published.items()],
            ready="tcp:80",
        )
        (task,) = web.wait_converged(timeout=WAIT_S).tasks
        socket.create_connection(cluster.address(task, 80), WAIT_S).close()
        for port in [port for port, mode in published.items() if not mode]:
            with socket.create_connection((NODE_HOST, port), WAIT_S) as through_mesh:
                assert through_mesh.recv(1) == b""


def test_a_function_that_clients_cannot_reach_is_not_ready() -> None:
    def serve(task) -> None:
        host, port = task.args
        with socket.create_server((host, int(task.env.get(port, port)))):
            task.wait_stop(WAIT_S)

    [target] = free_ports(1)
    executor = CallableExecutor({"serve": serve})
    with blocking.Cluster.init(listen_addr=f"{NODE_HOST}:0", executor=executor) as cluster:
        create = partial(
            cluster.services.create, image="serve", ports=[f"{target}@host"], ready=f"tcp:{target}"
        )
        local = create("local", args=["127.0.0.1", f"PYSWARM_PORT_{target}_TCP"])
        wait_for_reason(local, f"at {NODE_HOST}:", "listens on 127.0.0.1:")
        fixed = create("fixed", args=["0.0.0.0", str(target)])
        wait_for_reason(fixed, f"listens on 0.0.0.0:{target}", "PYSWARM_PORT_")


def test_a_node_without_a_network_returns_the_address_where_a_task_listens() -> None:
    published, target, same = free_ports(3)
    with blocking.Cluster.init() as cluster:
        for port, service in (
            (target, listener(cluster, "a", "", target, f"{published}:{target}@host", target)),
            (same, listener(cluster, "b", NODE_HOST, same, f"{same}:{same}", same)),
        ):
            (task,) = service.wait_converged(timeout=WAIT_S).tasks
            socket.create_connection(cluster.address(task, port), WAIT_S).close()

"""What a busy application on the leader costs the other replicas and the published ports.

Three replicas run as processes, with synced disks and TLS. The leader's application is idle, runs
Python code in a thread, or makes calls into C that hold the interpreter lock for 3 s each. A
follower takes and releases a lock, and sends a byte to an echo task through the leader's published
port. The rows are medians; ``times_idle`` compares them with the idle application in the same run.

``elsewhere`` runs the same Python code in an unrelated process. It shows what the load costs on
this machine whatever pyswarm does.
"""

from __future__ import annotations

import json
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from statistics import median
from typing import Any

import harness
from harness import Row, row
from harness.processes import Child, answer, free_ports
from harness.traffic import OnHost
from pyswarm.blocking import Cluster

LONG_CALL_S = 3.0
ECHO = """
import os, socket
server = socket.create_server(("127.0.0.1", int(os.environ["PYSWARM_PORT_80_TCP"])))
while True:
    with server.accept()[0] as client:
        while data := client.recv(100):
            client.sendall(data)
"""


def work_as_told() -> None:
    """Keep a thread busy in the way that the last line of the input names."""
    mode = "idle"
    began = time.thread_time()
    sum(range(10**6))
    size = int(10**6 * LONG_CALL_S / (time.thread_time() - began))

    def work() -> None:
        while True:
            if mode == "python":
                json.dumps([{"id": number, "name": str(number)} for number in range(200)])
                continue
            if mode == "long calls":
                sum(range(size))
            time.sleep(0.2)

    threading.Thread(target=work, daemon=True).start()
    for line in sys.stdin:
        mode = json.loads(line)
        answer(mode)


def options(root: str, number: int, own_process: bool) -> dict[str, Any]:
    """Return a node's options. Each has its own address, on which it opens the published port."""
    return {
        "state_dir": f"{root}/{number}",
        "listen_addr": f"127.0.0.{number}:0",
        "executor": OnHost(),
        "own_process": own_process,
    }


def leader(root: str, own_process: bool, port: int) -> None:
    with Cluster.init(name="host", **options(root, 1, own_process)) as cluster:
        cluster.services.create(
            "echo",
            command=[sys.executable, "-c", ECHO],
            ports=[f"{port}:80"],
            ready="tcp:80",
            constraints=["node.hostname==host"],
        ).wait_converged(timeout=60)
        answer([cluster.addr, cluster.join_token("manager")])
        work_as_told()


def follower(root: str, own_process: bool, addr: str, token: str) -> None:
    with Cluster.join(addr, token, **options(root, 2, own_process)):
        answer("joined")
        sys.stdin.read()


def times(action: Callable[[], object], seconds: float) -> list[float]:
    found, end = [], time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        action()
        found.append(time.monotonic() - began)
    return found


def swarm(own_process: bool, seconds: float, rounds: int) -> Iterator[Row]:
    with ExitStack() as stack:
        state = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        (port,) = free_ports(1)
        host = stack.enter_context(Child(leader, state, own_process, port))
        join = host.read()
        stack.enter_context(Child(follower, state, own_process, *join)).read()
        cluster = stack.enter_context(Cluster.join(*join, **options(state, 3, own_process)))
        other = stack.enter_context(Child(work_as_told))
        client = stack.enter_context(socket.create_connection(("127.0.0.1", port)))

        def lock() -> None:
            with cluster.lock("a", ttl=60):
                pass

        def echo() -> None:
            client.sendall(b"x")
            client.recv(1)

        actions = {"lock on a follower": lock, "published port": echo}
        found: dict[tuple[str, str], list[float]] = {}
        elections = dict.fromkeys(("idle", "elsewhere", "python", "long calls"), 0)
        # The long calls come last, because they may cost the host its leadership.
        for load in [*(["idle", "elsewhere", "python"] * rounds), "long calls"]:
            other.ask("python" if load == "elsewhere" else "idle")
            host.ask("idle" if load == "elsewhere" else load)
            term = cluster.status().term
            for name, action in actions.items():
                duration = seconds * rounds if load == "long calls" else seconds
                found.setdefault((name, load), []).extend(times(action, duration))
            elections[load] += cluster.status().term - term
    for name in actions:
        for load, count in elections.items():
            took = found[name, load]
            yield row(
                *(f"{name}, {load}", median(took) * 1e3, "ms", f"own_process={own_process}"),
                times_idle=median(took) / median(found[name, "idle"]),
                longest_ms=max(took) * 1e3,
                elections=count,
            )


def measure(seconds: float = 1.5, rounds: int = 3) -> Iterator[Row]:
    for own_process in (False, True):
        yield from swarm(own_process, seconds, rounds)


if __name__ == "__main__":
    harness.main(measure)

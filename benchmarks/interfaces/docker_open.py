"""The time to open a large Docker swarm with Cluster.connect, without Docker.

A separate process serves an engine's responses from memory. ``Cluster.connect`` reads and converts
all of them. For comparison, the benchmark also parses the same JSON alone.
"""

from __future__ import annotations

import json
import multiprocessing
import socketserver
import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import trio

import harness
from harness import Row, row
from pyswarm import Cluster
from pyswarm._core.docker_api.convert import show_node, show_service, show_task
from pyswarm.model import Node, NodeDescription, NodeState, Service, Task, TaskState
from pyswarm.model.keywords.build import service_spec


def answers(services: int, tasks: int) -> dict[str, bytes]:
    """Return the engine's responses by path."""
    description = NodeDescription(hostname="node-1")
    node = show_node(Node("n", description=description, state=NodeState.READY), True, "reachable")
    node["ManagerStatus"] = {"Leader": True, "Reachability": "reachable", "Addr": "192.0.2.1:2377"}
    found: dict[str, Any] = {"/nodes": [node], "/services": [], "/tasks": []}
    for number in range(services):
        env = [f"NAME_{one}=some value of the usual length" for one in range(30)]
        spec = service_spec(f"s{number}", image="image", env=env, replicas=tasks)
        service = Service(f"s{number}", spec, version=1, created_at=1.0)
        found["/services"].append(show_service(service))
        for slot in range(1, tasks + 1):
            task = Task(f"t{number}-{slot}", service.id, spec.task, slot=slot, node_id="n")
            shown = show_task(task)
            shown["Status"]["State"] = str(TaskState.RUNNING)
            found["/tasks"].append(shown)
    found["/info"] = {
        "Swarm": {"NodeID": "n", "LocalNodeState": "active", "ControlAvailable": True}
    }
    found["/swarm"] = {"ID": "swarm", "Version": {"Index": 1}, "Spec": {"Name": "default"}}
    return {path: json.dumps(value).encode() for path, value in found.items()}


def serve(path: str, said: dict[str, bytes]) -> None:
    """Answer until killed."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            target = self.rfile.readline().split()[1].decode().partition("?")[0]
            while self.rfile.readline().strip():
                pass
            body = said.get("/" + target.rpartition("/")[2], b"[]")
            head = f"HTTP/1.1 200 OK\r\nApi-Version: 1.47\r\nContent-Length: {len(body)}\r\n\r\n"
            self.wfile.write(head.encode() + body)

    with socketserver.ThreadingUnixStreamServer(path, Handler) as server:
        server.daemon_threads = True
        server.serve_forever()


async def opened(address: str, tasks: int) -> float:
    began = time.perf_counter()
    async with Cluster.connect(address) as swarm:
        took = time.perf_counter() - began
        assert len(await swarm.tasks.list(stale=True)) == tasks
    return took


def measure(services: int = 1000, tasks: int = 10, rounds: int = 5) -> Iterator[Row]:
    said = answers(services, tasks)
    with TemporaryDirectory() as folder:
        path = f"{folder}/engine.sock"
        server = multiprocessing.Process(target=serve, args=(path, said), daemon=True)
        server.start()
        while not Path(path).exists():
            time.sleep(0.01)
        times: dict[str, list[float]] = {"open": [], "json": []}
        for _ in range(rounds):
            total = services * tasks
            times["open"].append(trio.run(opened, f"unix://{path}", total))
            began = time.perf_counter()
            for text in said.values():
                json.loads(text)
            times["json"].append(time.perf_counter() - began)
        server.terminate()
    size = sum(map(len, said.values())) / 1e6
    for what, taken in times.items():
        yield row(what, statistics.median(taken), "s", f"{size:.1f} MB of JSON")


if __name__ == "__main__":
    harness.main(measure)

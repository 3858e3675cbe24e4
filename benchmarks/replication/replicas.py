"""The time for a replica to join and to stop, and the cost of a write with few and many replicas.

The replicas of ``Cluster.form`` run as processes on loopback, with state directories and three
voters. One caller at a time writes configs, from the leader, from another voter and from a spare.
Then each round starts a new replica and stops a voter, every third time the leader. Joining counts
from the call of ``form`` to the beginning of its block, and stopping is the exit from that block.
"""

from __future__ import annotations

import json
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import trio

import harness
from harness import Row, row
from harness.processes import Child, answer, cpu_seconds, free_ports
from pyswarm import CallableExecutor, Cluster, new_secret

VOTERS = 3
SETTLE_S = 1.0
START_S = 300.0


async def replica(state_dir: str, addr: str, peers: list[str], secret: str) -> None:
    """Run a replica. Commands are lines on standard input, and answers are lines of JSON."""
    options: dict[str, Any] = {"peers": peers, "secret": secret, "managers": VOTERS}
    options |= {"listen_addr": addr, "name": addr, "executor": CallableExecutor()}
    began = time.perf_counter()
    async with Cluster.form(state_dir, elastic=True, bootstrap_expect=1, **options) as cluster:
        answer(time.perf_counter() - began)
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            command, argument = json.loads(line)
            if command == "stop":
                break
            if command == "voters":
                answer({"own": cluster.node_id, "all": await voters(cluster)})
            else:
                answer(await (role(cluster) if command == "role" else write(cluster, argument)))
        began = time.perf_counter()
    answer(time.perf_counter() - began)


async def role(cluster: Cluster) -> str:
    manager = (await cluster.nodes.get(cluster.node_id)).manager
    assert manager is not None
    return "leader" if cluster.is_leader else "voter" if manager.is_voter else "spare"


async def voters(cluster: Cluster) -> list[str]:
    return [manager.node_id for manager in (await cluster.status()).managers if manager.is_voter]


async def write(cluster: Cluster, count: int) -> float:
    """Return the mean seconds of a write."""
    began = time.perf_counter()
    for number in range(count):
        await cluster.configs.create(f"c{time.monotonic_ns()}-{number}", b"x")
    return (time.perf_counter() - began) / count


class Swarm:
    """The running replicas, out of ``size`` listed ones."""

    def __init__(self, stack: ExitStack, size: int) -> None:
        self._stack = stack
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._peers = [f"127.0.0.1:{port}" for port in free_ports(size)]
        self._unused = iter(self._peers)
        self._secret = new_secret()
        self.replicas: list[Child] = []

    def start(self) -> float:
        """Start one more replica, and return the seconds that it took to join."""
        addr = next(self._unused)
        child = Child(replica, str(self._folder / addr), addr, self._peers, self._secret)
        self.replicas.append(self._stack.enter_context(child))
        took: float = child.read(START_S)
        return took

    def stop(self, child: Child) -> float:
        """Stop a replica, and return the seconds that it took."""
        self.replicas.remove(child)
        took: float = child.ask(["stop", None])
        return took

    def by_role(self) -> dict[str, Child]:
        """Return one replica of each role."""
        return {child.ask(["role", None]): child for child in self.replicas}

    def write_costs(self, writes: int) -> dict[str, float]:
        """Return the seconds of a write from each role, and the leader's CPU seconds for one."""
        time.sleep(SETTLE_S)
        roles = self.by_role()
        leader = roles["leader"]
        leader.ask(["write", writes // 10])  # warms up
        before = cpu_seconds(leader.pid)
        costs = {"from the leader": leader.ask(["write", writes])}
        costs["leader's CPU time"] = (cpu_seconds(leader.pid) - before) / writes
        for name in ("voter", "spare"):
            costs[f"from a {name}"] = roles.get(name, roles["voter"]).ask(["write", writes])
        return costs


def measure(replicas: int = 20, writes: int = 1000, rounds: int = 6) -> Iterator[Row]:
    with ExitStack() as stack:
        swarm = Swarm(stack, replicas + rounds)
        for _ in range(VOTERS):
            swarm.start()
        few = swarm.write_costs(writes)
        for _ in range(replicas - VOTERS):
            swarm.start()
        many = swarm.write_costs(writes)
        for name, cost in many.items():
            work = f"{cost * 1e3:.2f} ms with {replicas}, {few[name] * 1e3:.2f} ms with {VOTERS}"
            yield row(f"write, {name}", cost / few[name], "times", work)
        joins, stops = [], []
        for number in range(rounds):
            joins.append(swarm.start())
            stops.append(swarm.stop(swarm.by_role()["voter" if number % 3 else "leader"]))
        for name, took in (("join", joins), ("hand over and stop", stops)):
            work = f"median of {rounds}, longest {max(took):.2f} s, {replicas} replicas"
            yield row(name, statistics.median(took), "s", work)


if __name__ == "__main__":
    harness.main(measure)

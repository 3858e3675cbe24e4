"""CPU time and memory of one manager with a thousand agents.

The manager runs in this process, over mutual TLS. Other processes run real agents, each with its
own certificate, connection and session, but without an executor. The agents join, idle at the
default heartbeat period of 5 s, and then get one task each, which they report as running at once.
To start sooner, agents share the connections on which they ask for their certificates. CPU time and
memory are those of the manager alone.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable

import trio

import harness
from harness import Row, row
from harness.light_workers import start_workers
from harness.processes import command, memory_bytes, raise_open_files_limit
from pyswarm import Cluster
from pyswarm.executors import CallableExecutor
from pyswarm.model import NodeDescription, NodeState, Platform, Resources, TaskState

PROCESSES = 4
RESOURCES = Resources(nano_cpus=4_000_000_000, memory_bytes=8 << 30)
ADDR = "127.0.0.2:24477"
LOOK_S = 0.2
GIVE_UP_S = 900.0  # on two cores, 5,000 agents take minutes to join


# -- the agents' processes


async def play(first: int, count: int) -> None:
    token = sys.stdin.readline().strip()
    platform, numbers = Platform("linux", "x86_64"), range(first, first + count)
    descriptions = [
        NodeDescription(hostname=f"agent-{number}", platform=platform, resources=RESOURCES)
        for number in numbers
    ]
    async with trio.open_nursery() as nursery:
        await start_workers(nursery, ADDR, token, descriptions)
        await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()


# -- the manager's process


def used() -> tuple[float, float]:
    """Return the CPU seconds and the proportional memory in MiB of this process."""
    return time.process_time(), memory_bytes(kind="Pss") / 2**20


async def measure(agents: int = 1000, seconds: float = 30.0) -> list[Row]:
    raise_open_files_limit()  # the agents' processes inherit it
    rows: list[Row] = []

    def add(what: str, value: float, unit: str, work: str) -> None:
        rows.append(row(what, value, unit, work))

    async with Cluster.init(listen_addr=ADDR, executor=CallableExecutor({})) as cluster:
        _, alone = used()
        token = await cluster.join_token("worker")
        share = -(-agents // PROCESSES)
        players = [
            subprocess.Popen(  # noqa: ASYNC220 - it takes a moment, before anything is measured
                command(play, first, count),
                stdin=subprocess.PIPE,
                text=True,
            )
            for first in range(0, agents, share)
            if (count := min(share, agents - first))
        ]
        try:
            began, cpu = time.monotonic(), used()[0]
            for player in players:
                assert player.stdin is not None
                player.stdin.write(token + "\n")
                player.stdin.flush()
            store = cluster._store_backend.node.store
            await until(
                lambda: sum(node.state is NodeState.READY for node in store.nodes()) == agents + 1
            )
            took = time.monotonic() - began
            work = f"{agents} agents, TLS, {PROCESSES} at once; sessions beat meanwhile"
            add("join, all agents", took, "s", work)
            add("CPU of the manager, join", (used()[0] - cpu) / agents * 1e3, "ms/agent", work)

            await trio.sleep(5.0)
            cpu, _ = used()
            await trio.sleep(seconds)
            after, memory = used()
            work = f"{agents} idle sessions, heartbeat period 5 s, {seconds:g} s"
            add("CPU of the manager, idle", (after - cpu) / seconds * 100, "% of a core", work)
            add("memory of the manager", memory, "MiB", work)
            add("memory of a session", (memory - alone) / agents * 1024, "KiB", work)

            cpu, _ = used()
            began = time.monotonic()
            await cluster.services.create(
                "web", image="x", mode="global", constraints=["node.role==worker"]
            )
            await until(
                lambda: sum(task.state is TaskState.RUNNING for task in store.tasks()) == agents
            )
            work = f"one task on each of {agents} agents"
            add("create to all running", time.monotonic() - began, "s", work)
            add("CPU of the manager, tasks", (used()[0] - cpu) / agents * 1e3, "ms/task", work)
        finally:
            for player in players:
                player.kill()
                player.wait()
    return rows


async def until(condition: Callable[[], bool]) -> None:
    with trio.fail_after(GIVE_UP_S):
        while not condition():  # noqa: ASYNC110 - the store tells nobody
            await trio.sleep(LOOK_S)


if __name__ == "__main__":
    harness.main(measure)

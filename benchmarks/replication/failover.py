"""The time without a leader, and until a lost worker's tasks are placed elsewhere.

Three managers with state directories run as processes on loopback, over mutual TLS. The leader gets
SIGKILL, which closes its sockets, or SIGSTOP, which only the election timeout detects. Another
manager retries a write until it is accepted, and then the old leader restarts or continues. At the
end a worker is killed; with Swarm's heartbeat period of 5 s, it is considered down after three
missed heartbeats.
"""

from __future__ import annotations

import json
import os
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import trio

import harness
from harness import Row, row
from harness.processes import Child, answer
from pyswarm import Cluster, TlsNetwork
from pyswarm._core.agent import TaskContext
from pyswarm.errors import SwarmError
from pyswarm.executors import CallableExecutor

PORT = 24377
MANAGERS = 3
SETTLE_S = 1.0
TRY_S = 0.002
GIVE_UP_S = 60.0
SIGNALS = {"killed": signal.SIGKILL, "silent": signal.SIGSTOP}


async def sleeper(task: TaskContext) -> None:
    """Runs until it is stopped."""
    await trio.sleep_forever()


# -- a node's process: commands are lines on standard input, answers lines of JSON


async def node(state_dir: str, listen: str, *join: str) -> None:
    options: dict[str, Any] = {
        "state_dir": state_dir,
        "listen_addr": listen,
        "network": TlsNetwork(),
        "executor": CallableExecutor({"sleeper": sleeper}),
        "name": listen.partition(":")[0],
    }
    if join:
        entered = Cluster.join([join[0]], join[1], **options)
    elif (Path(state_dir) / "state").exists():
        entered = Cluster.open(**options)
    else:
        entered = Cluster.init(**options)
    async with entered as cluster:
        await cluster.wait_ready()
        answer(cluster.node_id)
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            command, _, argument = json.loads(line).partition(" ")
            answer(await obey(cluster, command, argument))


async def obey(cluster: Cluster, command: str, argument: str) -> Any:
    match command:
        case "token":
            return await cluster.join_token(argument)
        case "leads":
            return cluster.is_leader
        case "write":
            return await first_write(cluster, argument)
        case "spread":
            service = await cluster.services.create("web", image="sleeper", replicas=12)
            await service.wait_converged(timeout=GIVE_UP_S)
            return sorted({task.node_id for task in await service.running()})
        case "moved":
            return await moved(cluster, argument)
    raise AssertionError(command)


async def first_write(cluster: Cluster, name: str) -> float:
    """Return the time of the first accepted write, on a clock that all processes share."""
    while True:
        try:
            await cluster.configs.create(name, b"x")
        except SwarmError:
            await trio.sleep(TRY_S)
        else:
            return time.clock_gettime(time.CLOCK_MONOTONIC)


async def moved(cluster: Cluster, node_id: str) -> float:
    """Return the time at which all tasks have left ``node_id`` and have another node."""
    with trio.fail_after(GIVE_UP_S):
        while True:
            tasks = [task.value for task in await cluster.tasks.list(service="web")]
            wanted = [task for task in tasks if task.desired_state.name in ("RUNNING", "READY")]
            if len(wanted) == 12 and all(one.node_id not in ("", node_id) for one in wanted):
                return time.clock_gettime(time.CLOCK_MONOTONIC)
            await trio.sleep(TRY_S)


# -- the measuring process


class Process:
    """One node."""

    def __init__(self, folder: Path, number: int, *join: str) -> None:
        self.addr = f"127.0.0.{number + 1}:{PORT}"
        self._state_dir = str(folder / f"n{number}")
        self.start(*join)

    def start(self, *join: str) -> None:
        """Start the node, also after it was killed."""
        self._child = Child(node, self._state_dir, self.addr, *join)
        self.id: str = self._child.read()

    def ask(self, line: str) -> Any:
        return self._child.ask(line, 2 * GIVE_UP_S)

    def send_signal(self, number: int) -> None:
        os.kill(self._child.pid, number)

    def kill(self) -> None:
        self._child.kill()


@contextmanager
def swarm(rows: list[Row]) -> Iterator[tuple[list[Process], Process]]:
    """Start three managers and a worker, and add the time that joining took to ``rows``."""
    joins: dict[str, list[float]] = {"manager": [], "worker": []}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        nodes = [Process(folder, 1)]
        try:
            for role in ["manager"] * (MANAGERS - 1) + ["worker"]:
                token = nodes[0].ask(f"token {role}")
                began = time.perf_counter()
                nodes.append(Process(folder, len(nodes) + 1, nodes[0].addr, token))
                joins[role].append(time.perf_counter() - began)
            for role, took in joins.items():
                work = "from starting the process to a member with a session"
                rows.append(row(f"join as {role}", statistics.mean(took), "s", work))
            yield nodes[:MANAGERS], nodes[MANAGERS]
        finally:
            for one in nodes:
                one.kill()


def one_round(managers: list[Process], sent: signal.Signals) -> float:
    """Send the leader a signal, and return the seconds until the next write is accepted."""
    leader = next(one for one in managers if one.ask("leads"))
    witness = next(one for one in managers if one is not leader)
    began = time.clock_gettime(time.CLOCK_MONOTONIC)
    leader.send_signal(sent)
    took: float = witness.ask(f"write c{time.time_ns()}") - began
    if sent is signal.SIGSTOP:
        leader.send_signal(signal.SIGCONT)
    else:
        leader.kill()
        leader.start()
    time.sleep(SETTLE_S)
    return took


def measure(rounds: int = 20) -> list[Row]:
    rows: list[Row] = []
    with swarm(rows) as (managers, worker):
        pairs = [[one_round(managers, sent) for sent in SIGNALS.values()] for _ in range(rounds)]
        medians = []
        for (state, sent), took in zip(SIGNALS.items(), zip(*pairs, strict=True), strict=True):
            work = f"{MANAGERS} managers, leader {sent.name}, {rounds} rounds"
            medians.append(statistics.median(took))
            rows.append(row(f"leader {state} to next write, median", medians[-1], "s", work))
            rows.append(row(f"leader {state} to next write, slowest", max(took), "s", work))
        rows.append(row("killed / silent", medians[0] / medians[1], "x", "target: at most 0.25"))
        leader = next(one for one in managers if one.ask("leads"))
        assert worker.id in leader.ask("spread")
        began = time.clock_gettime(time.CLOCK_MONOTONIC)
        worker.kill()
        work = "12 replicas on 4 nodes, worker SIGKILL, heartbeat period 5 s"
        rows.append(
            row(
                "worker lost to tasks assigned", leader.ask(f"moved {worker.id}") - began, "s", work
            )
        )
    return rows


if __name__ == "__main__":
    harness.main(measure)

"""CPU time and memory of one manager with a thousand agents.

The manager runs in this process, over mutual TLS. Other processes run real agents, each with its
own certificate, connection and session, but without an executor. The agents join, idle at the
default heartbeat period of 5 s, and then get one task each, which they report as running at once.
To start sooner, agents share the connections on which they ask for their certificates. CPU time and
memory are those of the manager alone.
"""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import trio

import harness
from harness import Row, row
from harness.processes import command, memory_bytes, raise_open_files_limit
from pyswarm import Cluster, TlsNetwork
from pyswarm._base.env import Rng
from pyswarm._core.agent import (
    Agent,
    FromManager,
    ManagersKnown,
    Operation,
    OperationDone,
    Perform,
    Started,
    Tick,
    ToManager,
)
from pyswarm._core.node.messages import JoinReply, JoinRequest
from pyswarm._runtime.tls import joining
from pyswarm._runtime.tls.credentials import Credentials, joining_context
from pyswarm.ca import JoinToken
from pyswarm.errors import Unavailable
from pyswarm.executors import CallableExecutor
from pyswarm.model import NodeDescription, NodeState, Platform, Resources, TaskState
from pyswarm.model.session import ManagerAddress, ToAgent

PROCESSES = 4
JOINS_A_CONNECTION = 50
RESOURCES = Resources(nano_cpus=4_000_000_000, memory_bytes=8 << 30)
ADDR = "127.0.0.2:24477"
LOOK_S = 0.2
GIVE_UP_S = 900.0  # on two cores, 5,000 agents take minutes to join
UNUSED_CONTEXT = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)


# -- the agents' processes


class OneContext(Credentials):
    """Credentials that load only the TLS context that an agent uses here, which saves most of the
    time that it takes to start."""

    def server_context(self) -> ssl.SSLContext:
        return UNUSED_CONTEXT

    def client_context(self, *, for_traffic: bool = False) -> ssl.SSLContext:
        return UNUSED_CONTEXT if for_traffic else super().client_context()


class Player:
    """One agent with a certificate and an endpoint of its own."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.description = NodeDescription(
            hostname=f"agent-{number}", platform=Platform("linux", "x86_64"), resources=RESOURCES
        )
        self._network = TlsNetwork().for_node("127.0.0.3:0", None)
        self._key_and_csr = joining.new_key_and_csr()

    async def join(self, manager: joining.ManagerConnection, token: str) -> None:
        key, csr = self._key_and_csr
        id, addr = f"agent {os.getpid()} {self.number}", self._network.advertised
        given = await manager.ask(JoinRequest(id, token, addr, self.description, csr), JoinReply)
        if given.error is not None:
            raise given.error
        self._given = given
        self._network.credentials = OneContext(
            key, given.chain, given.root, given.coming, given.as_of
        )

    async def run(self) -> None:
        given, network = self._given, self._network
        self._agent = Agent(given.node_id, self.description, Rng(self.number))
        self._updated = trio.Event()
        self._door = network.attach(None, lambda: None, self._hear)
        async with self._door.serving(lambda addr: None):
            known = tuple(ManagerAddress(one.node_id, one.addr) for one in given.managers)
            self._step(ManagersKnown(known))
            while True:
                at = self._agent.wake_at()
                pause = GIVE_UP_S if at is None else max(0.0, at - time.monotonic())
                with trio.move_on_after(pause):
                    await self._updated.wait()
                self._updated = trio.Event()
                if at is not None and time.monotonic() >= at:
                    self._step(Tick())

    def _hear(self, identity: Any, addr: str, message: Any) -> None:
        if identity is not None and isinstance(message, ToAgent):
            self._step(FromManager(ManagerAddress(identity.node_id, addr), message))

    def _step(self, event: Any) -> None:
        todo = [event]
        while todo:
            for effect in self._agent.step(time.monotonic(), todo.pop()):
                if isinstance(effect, ToManager):
                    self._door.send(effect.manager.addr, effect.message, effect.manager.node_id)
                elif isinstance(effect, Perform) and effect.operation is not Operation.WAIT:
                    is_start = effect.operation is Operation.START
                    result = Started(effect.task.id, 1) if is_start else None
                    todo.append(OperationDone(effect.task.id, effect.operation, result))
        self._updated.set()


async def play(first: int, count: int) -> None:
    token = sys.stdin.readline().strip()
    root, _ = await joining.pinned_root([ADDR], JoinToken.parse(token))
    players = [Player(number) for number in range(first, first + count)]
    async with trio.open_nursery() as nursery:
        while players:
            with suppress(Unavailable):  # the manager is busy, and a retry has the same id
                async with joining.connect_to_manager(ADDR, joining_context(root)) as manager:
                    for player in players[:JOINS_A_CONNECTION]:
                        await player.join(manager, token)
                        nursery.start_soon(players.pop(0).run)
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

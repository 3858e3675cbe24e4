"""Elections, stalls and traffic of a large swarm during failures and swarm-wide changes.

Five managers with state directories run as processes on loopback, over mutual TLS, with ``tune_gc``
as the manual advises for a large state. Each of three zones is a process of light workers, which
receive the network's and the mesh's rows but do not decode them. There are as many services as
workers, with the mixed workload's preferences and constraints. All share one overlay network, and
every tenth publishes a port.

During each event, a follower holds a lock with the default ttl. An event has settled when all live
nodes are ready and all tasks run their current spec on them. Killing the leader takes one election,
and the other events should take none. A step includes encoding and sending its messages, and any
garbage collection. The bytes are those that the workers receive.
"""

from __future__ import annotations

import json
import logging
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import msgpack
import trio

import harness
from harness import Row, mixed, row
from harness.light_workers import start_workers
from harness.processes import Child, answer, free_ports, raise_open_files_limit
from pyswarm import Cluster
from pyswarm._runtime.driver import Driver
from pyswarm._runtime.tls import wire
from pyswarm.errors import AlreadyExists, DeadlineExceeded, LeaseLost, Unavailable
from pyswarm.executors import CallableExecutor
from pyswarm.model import NodeDescription, NodeState, Platform, Resources, TaskState
from pyswarm.model.session import Assignments, NetworkNews, Traffic
from pyswarm.model.wire import field_number

MANAGERS = 5
EVENTS = "leader", "zone", "restart", "update", "rotate"
TITLES = {
    "create": "create every service",
    "leader": "kill the leader",
    "zone": "lose a zone and the leader",
    "restart": "restart a manager",
    "update": "update every service",
    "rotate": "rotate the root",
}
CALLERS = 50
LOOK_S = 1.0
AFTERMATH_S = 3.0  # the last tables may be on their way when the store has settled


async def questions() -> AsyncIterator[Any]:
    while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        yield json.loads(line)


# -- a zone's process

TRAFFIC, NETWORKS = (field_number(Assignments, name) for name in ("traffic", "networks"))
TRAFFIC_ROWS = [field_number(Traffic, name) for name in ("frontends", "backends")]
NETWORK_ROWS = [field_number(NetworkNews, name) for name in ("services", "members")]


def without_rows(data: bytes) -> dict[int, Any]:
    """Unpack assignments without their tables' rows, for which real workers have their own CPUs."""
    reader = msgpack.Unpacker(use_list=False, strict_map_key=False, read_size=len(data))
    reader.feed(data)

    def fields() -> Iterator[int]:
        return (reader.unpack() for _ in range(reader.read_map_header()))

    def table(rows: list[int]) -> dict[int, Any]:
        return {n: (reader.skip() or ()) if n in rows else reader.unpack() for n in fields()}

    def content(number: int) -> Any:
        if number == NETWORKS:
            return [table(NETWORK_ROWS) for _ in range(reader.read_array_header())]
        return table(TRAFFIC_ROWS) if number == TRAFFIC else reader.unpack()

    return {number: content(number) for number in fields()}


def describe(number: int) -> NodeDescription:
    cpus, memory, labels = mixed.node(number)
    return NodeDescription(
        hostname=f"worker-{number}",
        platform=Platform("linux", "x86_64"),
        resources=Resources(nano_cpus=cpus * 10**9, memory_bytes=memory),
        engine_labels=labels,
    )


async def zone(addr: str, token: str, numbers: list[int]) -> None:
    """Run workers, and answer each question with the bytes received since the last one."""
    os.nice(5)  # real workers do not compete with the managers for a core
    received, open_envelope, kind = 0, wire.open_envelope, wire.kind_of(Assignments)

    def counting(data: bytes, *limit: int) -> Any:
        nonlocal received
        received += len(data)
        if data[2] == kind.number:
            return kind, without_rows(data[3:])
        return open_envelope(data, *limit)

    wire.open_envelope = counting
    async with trio.open_nursery() as nursery:
        await start_workers(nursery, addr, token, [describe(number) for number in numbers])
        async for _ in questions():
            answer(received)
            received = 0
        nursery.cancel_scope.cancel()


# -- a manager's process


class Application:
    """The program around one manager. The measuring process calls its methods by name."""

    def __init__(self, cluster: Cluster, nursery: trio.Nursery) -> None:
        self._cluster, self._nursery = cluster, nursery
        self._node = cluster._store_backend.node
        self._step_s = self._longest_s = 0.0
        self._time_steps(self._node.driver)

    def _time_steps(self, driver: Driver) -> None:
        machine = self._node.machine
        step, perform = machine.step, driver._perform_until

        def timed(function: Any, *args: Any) -> Any:
            began = time.thread_time()
            result = function(*args)
            self._step_s = time.thread_time() - began + (0 if function is step else self._step_s)
            if machine.is_leader:
                self._longest_s = max(self._longest_s, self._step_s)
            return result

        machine.step = lambda *args: timed(step, *args)
        driver._perform_until = lambda until: timed(perform, until)

    async def token(self, role: str) -> str:
        return await self._cluster.join_token(role)

    async def term(self) -> int:
        return self._node.machine.manager.replica.term

    async def longest_step(self) -> float:
        longest, self._longest_s = self._longest_s, 0.0
        return longest

    async def has_settled(self, nodes: int, tasks: int, image: str) -> bool:
        store, leadership = self._node.store, self._node.machine.manager.leadership
        if leadership is None or leadership.dispatcher is None or store.swarm.root_ca.rotation:
            return False
        ready = {node.id for node in store.nodes() if node.state is NodeState.READY}
        if not len(ready) == len(leadership.dispatcher.session_ids()) == nodes:
            return False
        running = TaskState.RUNNING
        live = (task for task in store.tasks() if task.state is running and task.node_id in ready)
        return sum(task.spec.container.image == image for task in live) == tasks

    async def lock(self, name: str) -> None:
        async def hold(task_status: Any) -> None:
            with suppress(LeaseLost), trio.CancelScope() as self._holding:
                async with self._cluster.lock(name) as self._lease:
                    task_status.started()
                    await trio.sleep_forever()

        await self._nursery.start(hold)

    async def unlock(self) -> bool:
        self._holding.cancel()
        return self._lease.is_held

    async def create(self, services: int, replicas: int, image: str) -> None:
        async def create_one(number: int) -> None:
            with suppress(AlreadyExists):
                await self._cluster.services.create(
                    f"s{number}",
                    image=image,
                    replicas=replicas,
                    networks=["app"],
                    ports=[] if number % 10 else [f"{40_000 + number}:80"],
                    update_parallelism=max(1, replicas // 3),
                    **mixed.service(number, "engine.labels"),
                )

        await self._cluster.networks.create("app", subnet="10.64.0.0/14")
        await (await self._cluster.networks.get("ingress")).remove()
        await self._cluster.networks.create("ingress", subnet="10.128.0.0/16", ingress=True)
        self._start_for_each(services, create_one)

    async def update(self, services: int, image: str) -> None:
        async def update_one(number: int) -> None:
            await (await self._cluster.services.get(f"s{number}")).update(image=image)

        self._start_for_each(services, update_one)

    async def rotate(self) -> None:
        for node in await self._cluster.nodes.list():
            if node.state is NodeState.DOWN:  # a rotation would wait for the lost zone
                await node.remove(force=True)
        await self._cluster.rotate_ca()

    def _start_for_each(self, count: int, call: Any) -> None:
        async def caller(number: int) -> None:
            while number < count:
                with suppress(Unavailable, DeadlineExceeded):
                    await call(number)
                    number += CALLERS

        for first in range(CALLERS):
            self._nursery.start_soon(caller, first)


async def manager(state_dir: str, addr: str, *join: str) -> None:
    logging.disable(logging.WARNING)
    options = {"state_dir": state_dir, "listen_addr": addr, "executor": CallableExecutor({})}
    options["tune_gc"] = True
    first = {"name": Path(state_dir).name, "availability": "drain", **options}
    if (Path(state_dir) / "state").exists():
        entered = Cluster.open(**options)
    else:
        entered = Cluster.join([join[0]], join[1], **first) if join else Cluster.init(**first)
    async with entered as cluster, trio.open_nursery() as nursery:
        await cluster.wait_ready()
        application = Application(cluster, nursery)
        answer("ready")
        async for method, *args in questions():
            answer(await getattr(application, method)(*args))
        nursery.cancel_scope.cancel()


# -- the measuring process


class Swarm:
    """All processes, and the state in which the swarm should settle."""

    def __init__(self, stack: ExitStack, workers: int, replicas: int, patience: float) -> None:
        self._stack, self._patience = stack, patience
        self._folder = stack.enter_context(tempfile.TemporaryDirectory())
        self._services, self._replicas, self._tasks, self._image = workers, replicas, 0, "app:1"
        self._addrs = [f"127.0.0.{n + 1}:{port}" for n, port in enumerate(free_ports(MANAGERS))]
        self._managers: dict[int, Child] = {}
        self._zones: dict[Child, int] = {}  # with the number of workers
        self._start(0)
        for number in range(1, MANAGERS):
            self._start(number, self._addrs[0], self._ask(0, "token", "manager"))
        token = self._ask(0, "token", "worker")
        for first in range(len(mixed.ZONES)):
            numbers = list(range(first, workers, len(mixed.ZONES)))
            child = stack.enter_context(Child(zone, self._addrs[0], token, numbers))
            self._zones[child] = len(numbers)

    def _start(self, number: int, *join: str) -> None:
        child = Child(manager, f"{self._folder}/manager-{number}", self._addrs[number], *join)
        self._managers[number] = self._stack.enter_context(child)
        child.read(self._patience)

    def _ask(self, number: int, *question: Any) -> Any:
        return self._managers[number].ask(question, self._patience)

    def _highest(self, question: str) -> Any:
        return max(self._ask(number, question) for number in self._managers)

    def _received(self) -> int:
        return sum(child.ask("bytes", self._patience) for child in self._zones)

    def _settle(self) -> int | None:
        """Return the leader once the swarm has settled, or None if that takes too long."""
        wanted = len(self._managers) + sum(self._zones.values()), self._tasks, self._image
        deadline = time.monotonic() + self._patience
        while time.monotonic() < deadline:
            for number in self._managers:
                if self._ask(number, "has_settled", *wanted):
                    return number
            time.sleep(LOOK_S)
        return None

    def _cause(self, event: str, leader: int, caller: int, other: int) -> None:
        match event:
            case "create":
                self._tasks = self._services * self._replicas
                self._ask(caller, "create", self._services, self._replicas, self._image)
            case "leader":
                self._managers.pop(leader).kill()
            case "zone":
                self._managers.pop(leader).kill()
                self._zones.popitem()[0].kill()
            case "restart":
                self._managers.pop(other).kill()
                self._start(other)
            case "update":
                self._image += "1"
                self._ask(caller, "update", self._services, self._image)
            case "rotate":
                self._ask(caller, "rotate")

    def undergo(self, event: str, workload: str) -> Row:
        for number in set(range(MANAGERS)) - set(self._managers):
            self._start(number)
        if (leader := self._settle()) is None:
            raise harness.Unavailable(f"the swarm has not settled in {self._patience:g} s")
        caller, other, *_ = (number for number in self._managers if number != leader)
        self._ask(caller, "lock", event)
        self._received()  # both counters start again
        self._highest("longest_step")
        term, began = self._highest("term"), time.monotonic()
        self._cause(event, leader, caller, other)
        unit = "s, unsettled" if self._settle() is None else "s"
        seconds = time.monotonic() - began
        time.sleep(AFTERMATH_S)
        return row(
            TITLES[event],
            seconds,
            unit,
            workload,
            elections=self._highest("term") - term,
            longest_step_ms=round(self._highest("longest_step") * 1e3),
            sent_mb=self._received() / 1e6,
            lock="kept" if self._ask(caller, "unlock") else "lost",
            load=round(os.getloadavg()[0], 1),
        )


def measure(
    workers: int = 1000,
    replicas: int = 30,
    events: tuple[str, ...] = EVENTS,
    patience: float = 900.0,
) -> Iterator[Row]:
    raise_open_files_limit()
    workload = f"{workers} workers, {workers * replicas} tasks of {workers} services"
    with ExitStack() as stack:
        swarm = Swarm(stack, workers, replicas, patience)
        for event in ("create", *events):
            yield swarm.undergo(event, workload)


if __name__ == "__main__":
    harness.main(measure, events=EVENTS)

"""The CPU time with which one server delivers updates to many watchers, beside etcd.

One replica of ``Cluster.form`` and one member of etcd run with state directories. A second process
for each has the clients, each with its own connection and one watch. pyswarm's connections use TLS,
and those of aetcd do not. Another client in that process updates one object with 256 bytes.

- ``one at a time``: the writer waits until every watcher has the update, so nothing accumulates.
- ``continuous``: the writer waits only for its own answer.

The figure is the server's CPU time, including the write, divided by the updates that the watchers
receive. The systems take turns, and each figure is the median of its rounds.
"""

from __future__ import annotations

import asyncio
import importlib.util
import json
import sys
import tempfile
from collections.abc import AsyncIterable, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack
from itertools import count
from pathlib import Path
from statistics import median
from time import perf_counter

import anyio
import attrs
import trio

import harness
from coordination.cluster import PAYLOAD
from harness import Row, Unavailable, row
from harness.processes import Child, answer, cpu_seconds, free_ports
from harness.raft.etcd import Etcd
from pyswarm import CallableExecutor, Cluster, new_secret

WORKLOADS = {"one at a time": True, "continuous": False}
SYSTEMS = ("etcd", "pyswarm")


@attrs.frozen
class Setting:
    text: str


async def replica(state_dir: str, addr: str, secret: str) -> None:
    options = {"listen_addr": addr, "executor": CallableExecutor({}), "tune_gc": True}
    async with Cluster.form(state_dir, peers=[addr], secret=secret, **options):
        answer("ready")
        await trio.sleep_forever()


async def serve(
    write: Callable[[], Awaitable[object]], watches: list[AsyncIterable[object]]
) -> None:
    """Make as many updates as the parent process asks for, and answer with the time they took."""
    missing, complete = 0, anyio.Event()

    async def receive(watch: AsyncIterable[object]) -> None:
        nonlocal missing
        async for _ in watch:
            missing -= 1
            if not missing:
                complete.set()

    async with anyio.create_task_group() as tasks:
        for watch in watches:
            tasks.start_soon(receive, watch)
        answer("ready")
        while job := json.loads(await anyio.to_thread.run_sync(sys.stdin.readline) or "null"):
            (updates, is_stepwise), began = job, perf_counter()
            for writes in [1] * updates if is_stepwise else [updates]:
                missing, complete = writes * len(watches), anyio.Event()
                for _ in range(writes):
                    await write()
                await complete.wait()
            answer(perf_counter() - began)
        tasks.cancel_scope.cancel()


async def pyswarm_clients(clients: int, addr: str, secret: str) -> None:
    async with AsyncExitStack() as stack:
        writer, *others = [
            await stack.enter_async_context(Cluster.connect(f"pyswarm://{addr}", secret=secret))
            for _ in range(clients + 1)
        ]
        setting, numbers = await writer.objects(Setting).create("setting", Setting("")), count()
        watches = [other.objects(Setting).watch() for other in others]
        for watch in watches:
            await anext(watch)
        await serve(lambda: setting.update(Setting(f"{next(numbers):0{len(PAYLOAD)}}")), watches)


def etcd_clients(clients: int, port: int) -> None:
    import aetcd

    async def run() -> None:
        apart = {"grpc.use_local_subchannel_pool": 1}  # gRPC would otherwise share one connection
        async with AsyncExitStack() as stack:
            writer, *others = [
                await stack.enter_async_context(aetcd.Client("127.0.0.1", port, options=apart))
                for _ in range(clients + 1)
            ]
            watches = [await other.watch(b"setting") for other in others]
            await serve(lambda: writer.put(b"setting", PAYLOAD), watches)

    asyncio.run(run())


def start(system: str, clients: int, stack: ExitStack) -> tuple[int, Child]:
    """Start a server and its clients. Return the server's process id, and the clients' process."""
    directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="pyswarm-watchers-"))
    if system == "etcd":
        if importlib.util.find_spec("aetcd") is None:
            raise Unavailable("aetcd is not installed")
        etcd = stack.enter_context(Etcd(Path(directory), 1))
        pid, program = etcd.processes[0].pid, Child(etcd_clients, clients, etcd.plain_clients[0])
    else:
        where = f"127.0.0.1:{free_ports(1)[0]}", new_secret()
        server = stack.enter_context(Child(replica, f"{directory}/state", *where))
        server.read()
        pid, program = server.pid, Child(pyswarm_clients, clients, *where)
    stack.enter_context(program).read()
    return pid, program


def measure(
    systems: tuple[str, ...] = SYSTEMS, clients: int = 200, updates: int = 50, rounds: int = 5
) -> Iterator[Row]:
    def turn(pid: int, program: Child, is_stepwise: bool) -> tuple[float, float]:
        before, delivered = cpu_seconds(pid), updates * clients
        seconds = program.ask([updates, is_stepwise])
        return (cpu_seconds(pid) - before) / delivered * 1e6, delivered / seconds

    with ExitStack() as stack:
        started = {system: start(system, clients, stack) for system in systems}
        for workload, is_stepwise in WORKLOADS.items():
            _, *turns = [  # the first round is a warm-up
                {system: turn(*started[system], is_stepwise) for system in systems}
                for _ in range(rounds + 1)
            ]
            cpu = {system: median(one[system][0] for one in turns) for system in systems}
            for system in systems:
                details = {"per_second": median(one[system][1] for one in turns)}
                details |= {"times_etcd": cpu[system] / cpu["etcd"]} if "etcd" in cpu else {}
                what = f"{system}: CPU time of a delivered update"
                yield row(what, cpu[system], "us", f"{clients} clients, {workload}", **details)


if __name__ == "__main__":
    harness.main(measure, systems=SYSTEMS)

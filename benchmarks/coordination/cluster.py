"""Writes and linearizable reads through Cluster, beside etcd through aetcd.

Three managers with state directories run as processes on loopback, over mutual TLS. The callers run
in each of these processes in turn, under asyncio or, with ``--systems``, under trio. A write is
``configs.create`` with 256 bytes, and a read is ``configs.get``.

Three members of Debian's ``etcd-server`` run with TLS between them. The asyncio client aetcd (the
extra ``bench``) puts and gets 256 bytes through each of them in turn, without TLS, which it does
not support.

The systems take turns. The figure of each member is the median of its rounds, and the main figure
is the mean of the three members. ``times_etcd`` compares these means; ``on_leader`` and
``on_followers`` compare members in the same role. ``cpu_us`` is the CPU time of all processes for
one operation, callers included.
"""

from __future__ import annotations

import asyncio
import importlib.util
import json
import os
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count, product
from pathlib import Path
from statistics import mean, median
from time import perf_counter
from typing import Any, NamedTuple

import trio

import harness
from harness import Row, Unavailable, row
from harness.processes import Child, answer, cpu_seconds
from harness.raft.etcd import Etcd
from pyswarm import CallableExecutor, Cluster

PAYLOAD = bytes(256)
SYSTEMS = ("etcd", "asyncio", "trio")
OPERATIONS = ("write", "read")
FIRST = "first"

Operations = dict[str, Callable[[], Awaitable[object]]]


class Running(NamedTuple):
    callers: list[Child]
    """One for each member; the leader's comes first."""
    pids: list[int]
    peer_ports: list[int]
    """The ports on which the members listen for each other."""


async def load(operation: Callable[[], Awaitable[object]], inflight: int, seconds: float) -> float:
    """Keep ``inflight`` operations outstanding; return how many completed."""
    end, done = perf_counter() + seconds, count()

    async def caller() -> None:
        while perf_counter() < end:
            await operation()
            next(done)

    if trio.lowlevel.in_trio_task():
        async with trio.open_nursery() as nursery:
            for _ in range(inflight):
                nursery.start_soon(caller)
    else:
        await asyncio.gather(*(caller() for _ in range(inflight)))
    return next(done)


async def serve(operations: Operations) -> None:
    """Run the loads that the parent process asks for, until it sends None."""
    in_thread = trio.to_thread.run_sync if trio.lowlevel.in_trio_task() else asyncio.to_thread
    while job := json.loads(await in_thread(sys.stdin.readline) or "null"):
        name, inflight, seconds = job
        began = perf_counter()
        answer([await load(operations[name], inflight, seconds), perf_counter() - began])


async def manager(state_dir: str, *join: str) -> None:
    options: dict[str, Any] = {
        "state_dir": state_dir,
        "listen_addr": "127.0.0.1:0",
        "executor": CallableExecutor({}),
        "tune_gc": True,
    }
    async with Cluster.join(*join, **options) if join else Cluster.init(**options) as cluster:
        names = (f"config-{os.getpid()}-{number}" for number in count())
        if not join:
            await cluster.configs.create(FIRST, PAYLOAD)
        answer([cluster.addr, await cluster.join_token("manager")])
        await serve(
            {
                "write": lambda: cluster.configs.create(next(names), PAYLOAD),
                "read": lambda: cluster.configs.get(FIRST),
            }
        )


def asyncio_manager(*args: str) -> None:
    asyncio.run(manager(*args))


def etcd_client(port: int) -> None:
    import aetcd

    async def run() -> None:
        keys = (b"config-%d-%d" % (port, number) for number in count())
        async with aetcd.Client("127.0.0.1", port) as client:
            await client.put(FIRST.encode(), PAYLOAD)
            await serve(
                {
                    "write": lambda: client.put(next(keys), PAYLOAD),
                    "read": lambda: client.get(FIRST.encode()),
                }
            )

    asyncio.run(run())


@contextmanager
def managers(
    manager: Any, *args: Any, size: int = 3, addrs: list[str] | None = None
) -> Iterator[list[Child]]:
    """Run ``manager(*args, state_dir, *join)`` ``size`` times. Each answers how to join it, and
    its address is added to ``addrs``."""
    addrs = [] if addrs is None else addrs
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="pyswarm-cluster-"))
        members = [stack.enter_context(Child(manager, *args, f"{directory}/1"))]
        join = members[0].read()
        addrs.append(join[0])
        for number in range(2, size + 1):
            state_dir = f"{directory}/{number}"
            members.append(stack.enter_context(Child(manager, *args, state_dir, *join)))
            addrs.append(members[-1].read()[0])
        yield members


@contextmanager
def running(system: str, program: Any, size: int = 3, etcd_tls: str = "peers") -> Iterator[Running]:
    """Start a system. ``program`` is that of a manager, or of a client for one member of etcd.
    etcd uses TLS for ``"all"`` connections, between its ``"peers"``, or for ``"none"``."""
    if system != "etcd":
        addrs: list[str] = []
        with managers(program, size=size, addrs=addrs) as members:
            ports = [int(addr.rpartition(":")[2]) for addr in addrs]
            yield Running(members, [one.pid for one in members], ports)
        return
    if importlib.util.find_spec("aetcd") is None:
        raise Unavailable("aetcd is not installed")
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="pyswarm-cluster-"))
        etcd = stack.enter_context(Etcd(Path(directory), size, peer_tls=etcd_tls != "none"))
        ports, args = (etcd.clients, [directory]) if etcd_tls == "all" else (etcd.plain_clients, [])
        ports = ports[etcd.leader :] + ports[: etcd.leader]
        callers = [stack.enter_context(Child(program, port, *args)) for port in ports]
        yield Running(callers, [one.pid for one in (*callers, *etcd.processes)], etcd.peers)


def turn(system: Running, member: int, *job: object) -> tuple[float, float]:
    """Return operations per second through one member, and CPU microseconds for each."""
    before = sum(map(cpu_seconds, system.pids))
    done, seconds = system.callers[member].ask(job)
    return done / seconds, (sum(map(cpu_seconds, system.pids)) - before) / done * 1e6


def compare(
    started: dict[str, Running], workload: str, job: tuple[str, int, float], rounds: int
) -> Iterator[Row]:
    """Run a job (operation, calls in flight, seconds) through every member of every system."""
    everyone = range(len(next(iter(started.values())).callers))
    places = list(product(everyone, started))
    for member, name in places:  # a warm-up
        turn(started[name], member, *job[:2], job[2] / 4)
    turns = [{(m, name): turn(started[name], m, *job) for m, name in places} for _ in range(rounds)]

    def figure(name: str, members: Sequence[int] = everyone, column: int = 0) -> float:
        return mean(median(one[member, name][column] for one in turns) for member in members)

    for name in started:
        roles = {"times_etcd": everyone, "on_leader": everyone[:1], "on_followers": everyone[1:]}
        ratios = {
            label: figure(name, members) / figure("etcd", members)
            for label, members in roles.items()
            if "etcd" in started
        }
        what = "etcd through aetcd" if name == "etcd" else f"Cluster under {name}"
        yield row(what, figure(name), "1/s", workload, cpu_us=figure(name, column=1), **ratios)


def measure(
    systems: tuple[str, ...] = SYSTEMS[:2],
    inflight: tuple[int, ...] = (1, 64),
    seconds: float = 0.5,
    rounds: int = 5,
    operations: tuple[str, ...] = OPERATIONS,
) -> Iterator[Row]:
    programs = {"etcd": etcd_client, "asyncio": asyncio_manager, "trio": manager}
    with ExitStack() as stack:
        started = {name: stack.enter_context(running(name, programs[name])) for name in systems}
        for callers, operation in product(inflight, operations):
            workload = f"{operation}s, {callers} in flight"
            yield from compare(started, workload, (operation, callers, seconds), rounds)


if __name__ == "__main__":
    harness.main(measure, systems=SYSTEMS, operations=OPERATIONS)

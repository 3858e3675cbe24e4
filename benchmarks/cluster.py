"""Writes and linearizable reads through Cluster, beside etcd through aetcd.

Three managers with state directories run as processes on loopback, over mutual TLS. The callers run
in the leader's process, under trio or asyncio. A write is ``configs.create`` with 256 bytes, and a
read is ``configs.get``.

Three members of Debian's ``etcd-server`` run with TLS between them. The asyncio client aetcd (the
extra ``bench``) puts and gets 256 bytes on their leader, without TLS, which it does not support.

The systems take turns, and the figures are medians. ``cpu_us`` is the CPU time of all processes for
one operation, callers included. ``times_etcd`` compares operations per second.
"""

from __future__ import annotations

import asyncio
import importlib.util
import json
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import count, product
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any, NamedTuple

import harness
import trio
from harness import Row, Unavailable, row
from harness.processes import Child, answer, cpu_seconds
from harness.raft.etcd import Etcd

from pyswarm import CallableExecutor, Cluster

PAYLOAD = bytes(256)
SYSTEMS = ("etcd", "trio", "asyncio")
FIRST = "config-0"

Operations = dict[str, Callable[[], Awaitable[object]]]


class Running(NamedTuple):
    caller: Child
    pids: list[int]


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
    """Run the loads that the parent process asks for."""
    in_thread = trio.to_thread.run_sync if trio.lowlevel.in_trio_task() else asyncio.to_thread
    while line := await in_thread(sys.stdin.readline):
        name, inflight, seconds = json.loads(line)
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
        names = map("config-{}".format, count())
        answer([cluster.addr, await cluster.join_token("manager")])
        await serve(
            {
                "write": lambda: cluster.configs.create(next(names), PAYLOAD),
                "read": lambda: cluster.configs.get(FIRST),
            }
        )


def asyncio_manager(state_dir: str) -> None:
    asyncio.run(manager(state_dir))


def etcd_client(port: int) -> None:
    import aetcd

    async def run() -> None:
        keys = (b"config-%d" % number for number in count())
        async with aetcd.Client("127.0.0.1", port) as client:
            await serve(
                {
                    "write": lambda: client.put(next(keys), PAYLOAD),
                    "read": lambda: client.get(FIRST.encode()),
                }
            )

    asyncio.run(run())


@contextmanager
def running(system: str) -> Iterator[Running]:
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="pyswarm-cluster-"))
        if system == "etcd":
            if importlib.util.find_spec("aetcd") is None:
                raise Unavailable("aetcd is not installed")
            etcd = stack.enter_context(Etcd(Path(directory)))
            caller = stack.enter_context(Child(etcd_client, etcd.plain_clients[etcd.leader]))
            others: list[Any] = etcd.processes
        else:
            first = manager if system == "trio" else asyncio_manager
            caller = stack.enter_context(Child(first, f"{directory}/1"))
            join, others = caller.read(), []
            for number in (2, 3):
                others.append(stack.enter_context(Child(manager, f"{directory}/{number}", *join)))
                others[-1].read()
        caller.ask(["write", 1, 0.5])  # a warm-up, which also creates the object that is read
        yield Running(caller, [one.pid for one in (caller, *others)])


def turn(system: Running, *job: object) -> tuple[float, float]:
    """Return operations per second, and CPU microseconds for each."""
    before = sum(map(cpu_seconds, system.pids))
    done, seconds = system.caller.ask(job)
    return done / seconds, (sum(map(cpu_seconds, system.pids)) - before) / done * 1e6


def measure(
    systems: tuple[str, ...] = SYSTEMS,
    inflight: tuple[int, ...] = (1, 64),
    seconds: float = 1.0,
    rounds: int = 5,
) -> Iterator[Row]:
    with ExitStack() as stack:
        started = {name: stack.enter_context(running(name)) for name in systems}
        for callers, operation in product(inflight, ("write", "read")):
            turns = [
                {name: turn(one, operation, callers, seconds) for name, one in started.items()}
                for _ in range(rounds)
            ]
            rates = {name: median(one[name][0] for one in turns) for name in started}
            for name, rate in rates.items():
                cpu_us = median(one[name][1] for one in turns)
                ratio = {"times_etcd": rate / rates["etcd"]} if "etcd" in rates else {}
                what = "etcd through aetcd" if name == "etcd" else f"Cluster under {name}"
                workload = f"{operation}s, {callers} in flight"
                yield row(what, rate, "1/s", workload, cpu_us=cpu_us, **ratio)


if __name__ == "__main__":
    harness.main(measure, systems=SYSTEMS)

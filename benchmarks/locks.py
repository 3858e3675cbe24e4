"""Locks and watches beside etcd through aetcd, and the time that a singleton takes to move.

The systems are those of the ``cluster`` benchmark: three members with synced disks and TLS between
them, and one caller on the leader. They take turns, and the figures are medians.

- ``lock``: acquire and release a lock that nobody else wants. etcd's is ``aetcd.Client.lock``.
- ``watch``: update one object with 256 bytes, until a watcher in the same process has the change.

``times_etcd`` is etcd's time divided by this one.

For the singleton, three managers enter the same block. The process that runs the function leaves
the block and stops its node, or gets SIGKILL. The time is until the function starts in another
process. The first victim is the leader, whose death also needs an election.
"""

from __future__ import annotations

import asyncio
import importlib.util
import os
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any

import attrs
import harness
import trio
from cluster import PAYLOAD, SYSTEMS, Running, serve, turn
from harness import Row, Unavailable, row
from harness.processes import Child, answer
from harness.raft.etcd import Etcd

from pyswarm import CallableExecutor, Cluster, Lease

OPERATIONS = {"lock": "lock and unlock", "watch": "write to watcher"}


@attrs.frozen
class Setting:
    text: str


def node(state_dir: str, *join: str) -> Any:
    options: dict[str, Any] = {
        "state_dir": state_dir,
        "listen_addr": "127.0.0.1:0",
        "executor": CallableExecutor({}),
        "tune_gc": True,
    }
    return Cluster.join(*join, **options) if join else Cluster.init(**options)


async def manager(state_dir: str, *join: str) -> None:
    async with node(state_dir, *join) as cluster:
        numbers, settings = count(), cluster.objects(Setting)
        if join:
            answer(None)
            await trio.sleep_forever()
        setting = await settings.create("setting", Setting(""))
        changes = settings.watch()
        await anext(changes)

        async def lock() -> None:
            async with cluster.lock("lock"):
                pass

        async def watch() -> None:
            await setting.update(Setting(f"{next(numbers):0{len(PAYLOAD)}}"))
            await anext(changes)

        answer([cluster.addr, await cluster.join_token("manager")])
        await serve({"lock": lock, "watch": watch})


def asyncio_manager(state_dir: str) -> None:
    asyncio.run(manager(state_dir))


def etcd_client(port: int) -> None:
    import aetcd

    async def run() -> None:
        async with aetcd.Client("127.0.0.1", port) as client:
            changes = aiter(await client.watch(b"setting"))

            async def lock() -> None:
                async with client.lock(b"lock", ttl=10):
                    pass

            async def watch() -> None:
                await client.put(b"setting", PAYLOAD)
                await anext(changes)

            await serve({"lock": lock, "watch": watch})

    asyncio.run(run())


@contextmanager
def three_managers(first: Any, other: Any, *args: Any) -> Iterator[list[Child]]:
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="pyswarm-locks-"))
        members = [stack.enter_context(Child(first, *args, f"{directory}/1"))]
        join = members[0].read()
        for number in (2, 3):
            members.append(stack.enter_context(Child(other, *args, f"{directory}/{number}", *join)))
            members[-1].read()
        yield members


@contextmanager
def running(system: str) -> Iterator[Running]:
    if system != "etcd":
        with three_managers(manager if system == "trio" else asyncio_manager, manager) as members:
            yield Running(members[0], [one.pid for one in members])
        return
    if importlib.util.find_spec("aetcd") is None:
        raise Unavailable("aetcd is not installed")
    with (
        tempfile.TemporaryDirectory(prefix="pyswarm-locks-") as directory,
        Etcd(Path(directory)) as etcd,
        Child(etcd_client, etcd.plain_clients[etcd.leader]) as caller,
    ):
        yield Running(caller, [one.pid for one in (caller, *etcd.processes)])


def compare(systems: tuple[str, ...], seconds: float, rounds: int) -> Iterator[Row]:
    with ExitStack() as stack:
        started = {name: stack.enter_context(running(name)) for name in systems}
        for operation, workload in OPERATIONS.items():
            turns = [
                {name: turn(one, operation, 1, seconds) for name, one in started.items()}
                for _ in range(rounds + 1)
            ][1:]  # the first round is a warm-up
            took = {name: 1000 / median(one[name][0] for one in turns) for name in started}
            for name, ms in took.items():
                cpu_us = median(one[name][1] for one in turns)
                ratio = {"times_etcd": took["etcd"] / ms} if "etcd" in took else {}
                what = "etcd through aetcd" if name == "etcd" else f"Cluster under {name}"
                yield row(what, ms, "ms", workload, cpu_us=cpu_us, **ratio)


# -- the singleton


def now() -> float:
    """Return the time on the clock that all processes share."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


async def replica(ttl: float, state_dir: str, *join: str) -> None:
    """Take part in the singleton until a line arrives. Report when the function starts."""

    async def job(lease: Lease) -> None:
        answer(now())
        await trio.sleep_forever()

    async with node(state_dir, *join) as cluster:
        answer([cluster.addr, await cluster.join_token("manager")])
        async with cluster.singleton("job", job, ttl=ttl):
            await trio.to_thread.run_sync(sys.stdin.readline)
            answer(now())


def move(ttl: float, is_killed: bool) -> float:
    """Return the seconds from the end of the leader until the next replica runs the function."""
    with three_managers(replica, replica, ttl) as (first, second, _):
        first.read()
        time.sleep(1.0)
        if is_killed:
            began = now()
            os.kill(first.pid, signal.SIGKILL)
        else:
            began = first.ask("stop")
        started: float = second.read()
        return started - began


def measure(
    systems: tuple[str, ...] = SYSTEMS,
    seconds: float = 1.0,
    rounds: int = 5,
    ttl: float = 5.0,
    moves: int = 3,
) -> Iterator[Row]:
    yield from compare(systems, seconds, rounds)
    for how, is_killed in (("a clean stop", False), ("SIGKILL", True)):
        if took := [move(ttl, is_killed) for _ in range(moves)]:
            workload = f"ttl {ttl:g} s, the slowest of {moves}"
            yield row(f"a singleton moves after {how}", max(took), "s", workload)


if __name__ == "__main__":
    harness.main(measure, systems=SYSTEMS)

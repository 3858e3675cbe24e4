"""Locks and watches beside etcd through aetcd, and the time that a singleton takes to move.

The systems are those of the ``cluster`` benchmark: three members with synced disks and TLS between
them, and one caller on each member in turn. The columns are the same too.

- ``lock``: acquire and release a lock that nobody else wants. etcd's is ``aetcd.Client.lock``.
- ``watch``: update one object with 256 bytes, until a watcher in the same process has the change.

For the singleton, three managers enter the same block. The process that runs the function leaves
the block and stops its node, or gets SIGKILL. The time is until the function starts in another
process. The first victim is the leader, whose death also needs an election.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count
from typing import Any

import attrs
import trio

import harness
from coordination.cluster import PAYLOAD, SYSTEMS, compare, managers, running, serve
from harness import Row, row
from harness.processes import answer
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
    }
    return Cluster.join(*join, **options) if join else Cluster.init(**options)


async def manager(state_dir: str, *join: str) -> None:
    async with node(state_dir, *join) as cluster:
        numbers, settings = count(), cluster.objects(Setting)
        name = f"setting-{os.getpid()}"
        setting = await settings.create(name, Setting(""))
        changes = settings.watch(name=name)
        await anext(changes)

        async def lock() -> None:
            async with cluster.lock("lock"):
                pass

        async def watch() -> None:
            await setting.update(Setting(f"{next(numbers):0{len(PAYLOAD)}}"))
            await anext(changes)

        answer([cluster.addr, await cluster.join_token("manager")])
        await serve({"lock": lock, "watch": watch})


def asyncio_manager(*args: str) -> None:
    asyncio.run(manager(*args))


def etcd_client(port: int) -> None:
    import aetcd

    async def run() -> None:
        async with aetcd.Client("127.0.0.1", port) as client:
            key = b"setting-%d" % port
            changes = aiter(await client.watch(key))

            async def lock() -> None:
                async with client.lock(b"lock", ttl=10):
                    pass

            async def watch() -> None:
                await client.put(key, PAYLOAD)
                await anext(changes)

            await serve({"lock": lock, "watch": watch})

    asyncio.run(run())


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
    with managers(replica, ttl) as (first, second, _):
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
    systems: tuple[str, ...] = SYSTEMS[:2],
    seconds: float = 0.5,
    rounds: int = 5,
    ttl: float = 5.0,
    moves: int = 3,
    operations: tuple[str, ...] = tuple(OPERATIONS),
) -> Iterator[Row]:
    programs = {"etcd": etcd_client, "asyncio": asyncio_manager, "trio": manager}
    with ExitStack() as stack:
        started = {name: stack.enter_context(running(name, programs[name])) for name in systems}
        for operation in operations:
            yield from compare(started, OPERATIONS[operation], (operation, 1, seconds), rounds)
    for how, is_killed in (("a clean stop", False), ("SIGKILL", True)):
        if took := [move(ttl, is_killed) for _ in range(moves)]:
            workload = f"ttl {ttl:g} s, the slowest of {moves}"
            yield row(f"a singleton moves after {how}", max(took), "s", workload)


if __name__ == "__main__":
    harness.main(measure, systems=SYSTEMS, operations=OPERATIONS)

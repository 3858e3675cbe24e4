"""Swarms for end-to-end tests: one node, or several, running async functions."""

from __future__ import annotations

import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio

from pyswarm import Cluster
from pyswarm.agent import TaskContext
from pyswarm.executors import CallableExecutor
from pyswarm.runtime import MemoryNetwork

WAIT_S = 100.0  # a guard, far above what anything here takes on a busy machine


async def sleeper(task: TaskContext) -> None:
    """Says hello and runs until it is stopped."""
    task.log(f"hello from {task.name}")
    await trio.sleep_forever()


async def finisher(task: TaskContext) -> None:
    """Ends well at once."""
    task.log("done")


async def failer(task: TaskContext) -> None:
    """Ends badly at once."""
    raise RuntimeError("this function always fails")


async def reader(task: TaskContext) -> None:
    """Logs what it can see of its secrets and configs."""
    for path, file in sorted(task.files.items()):
        task.log(f"{path}={file.data.decode()}")
    await trio.sleep_forever()


IMAGES = {"sleeper": sleeper, "finisher": finisher, "failer": failer, "reader": reader}


def executor() -> CallableExecutor:
    """Runs the functions above."""
    return CallableExecutor(dict(IMAGES), own_thread=False)


@asynccontextmanager
async def one_node(**options: Any) -> AsyncIterator[Cluster]:
    """A swarm of one manager."""
    options.setdefault("executor", executor())
    options.setdefault("network", MemoryNetwork())
    async with Cluster.init(name="node-1", **options) as cluster:
        yield cluster


async def until(
    condition: Callable[[], bool] | Callable[[], Awaitable[bool]], seconds: float = WAIT_S
) -> None:
    """Look again and again until ``condition()`` holds."""
    with trio.fail_after(seconds):
        while True:
            found = condition()
            if found is True or (not isinstance(found, bool) and await found):
                return
            await trio.sleep(0.02)


def free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Ports that stay this process's own until it ends, for addresses that are told beforehand.

    On Linux a port that is bound, and not listened at, is given to nobody by chance; yet whoever
    names it may listen there, as long as both set ``SO_REUSEADDR``, as servers do.
    """
    ports = []
    for _ in range(count):
        held = socket.socket()
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        held.bind((host, 0))
        ports.append(held.getsockname()[1])
        if sys.platform == "linux":
            held.detach()  # it goes with the process
        else:
            held.close()
    return ports

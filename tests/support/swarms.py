"""Swarms for end-to-end tests: one node, or several, running async functions."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio

from pyswarm import Cluster, MemoryNetwork
from pyswarm._core.agent import TaskContext
from pyswarm.executors import CallableExecutor

WAIT_S = 600.0 if os.path.exists("/etc/pyswarm-guest") else 100.0
"""This only catches hangs. It is far longer than any wait on a busy or an emulated machine."""


async def sleeper(task: TaskContext) -> None:
    """Log a greeting, and run until stopped."""
    task.log(f"hello from {task.name}")
    await trio.sleep_forever()


async def finisher(task: TaskContext) -> None:
    """Succeed at once."""
    task.log("done")


async def failer(task: TaskContext) -> None:
    """Fail at once."""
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
    """Poll until ``condition()`` is true."""
    with trio.fail_after(seconds):
        while True:
            found = condition()
            if found is True or (not isinstance(found, bool) and await found):
                return
            await trio.sleep(0.02)


def free_ports(count: int) -> list[int]:
    """Reserve ports until this process exits, for addresses that must be known in advance.

    Linux never assigns a bound port as an ephemeral one. A server can still bind it explicitly, if
    it sets ``SO_REUSEADDR`` and the reserving socket is not listening.
    """
    ports = []
    for _ in range(count):
        held = socket.socket()
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        held.bind(("", 0))  # on all addresses, since every node opens a published port
        ports.append(held.getsockname()[1])
        if sys.platform == "linux":
            held.detach()  # closed when the process exits
        else:
            held.close()
    return ports

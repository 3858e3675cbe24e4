"""Runs one test with every way of calling the API: trio, asyncio, uvloop and blocking code."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
import trio.testing

import pyswarm
from pyswarm import CallableExecutor, MemoryNetwork, blocking
from pyswarm._api.daemon import HostConfig, control, open_host


def greeter(task) -> None:
    task.log(f"hello from {task.slot}")
    task.wait_stop(None)


def echo(task) -> None:
    task.log(task.command[0])


def invert(n: int) -> float:
    return 1 / n


def executor() -> CallableExecutor:
    return CallableExecutor({"echo": echo, "greeter": greeter, f"{__name__}:invert": invert})


@asynccontextmanager
async def daemon(directory: Path) -> AsyncIterator[None]:
    config = HostConfig(state_dir=directory, executor=executor, network=MemoryNetwork())
    socket = directory / "control.sock"
    async with open_host(config) as host, control.serving(host, socket, pyswarm.Cluster):
        async with pyswarm.Daemon.connect(socket) as client:
            await client.init()
        yield


async def done(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


async def first(stream: Any) -> Any:
    return await anext(stream, None) if hasattr(stream, "__anext__") else next(stream, None)


@asynccontextmanager
async def entered(block: Any) -> AsyncIterator[Any]:
    if hasattr(type(block), "__aenter__"):
        async with block as value:
            yield value
    else:
        with block as value:
            yield value


@attrs.frozen
class Caller:
    """One way of calling the API."""

    style: str
    start: Callable[[], Any]

    def run(self, behaviour: Callable[[Any], Awaitable[None]]) -> None:
        async def main() -> None:
            async with entered(self.start()) as cluster:
                await behaviour(cluster)

        self.drive(main)

    def drive(self, main: Callable[[], Any]) -> None:
        if self.style == "trio":
            trio.run(main)
        elif self.style == "asyncio":
            asyncio.run(main())
        elif self.style == "uvloop":
            pytest.importorskip("uvloop").run(main())
        else:
            with pytest.raises(StopIteration):
                main().send(None)  # no event loop: nothing may suspend

    async def sleep(self, seconds: float) -> None:
        sleep = {"trio": trio.sleep, "blocking": threading.Event().wait}.get(self.style)
        await done((sleep or asyncio.sleep)(seconds))


@pytest.fixture(
    params=[
        *("trio", "asyncio", "blocking", "asyncio-connect"),
        pytest.param("uvloop", marks=pytest.mark.release),
        pytest.param("trio-connect", marks=pytest.mark.release),
        pytest.param("blocking-connect", marks=pytest.mark.long),
        pytest.param("trio-thread", marks=pytest.mark.long),
        pytest.param("asyncio-process", marks=pytest.mark.long),
        pytest.param("blocking-process", marks=pytest.mark.release),
    ]
)
def caller(request: pytest.FixtureRequest, tmp_path: Path):
    style, _, place = request.param.partition("-")
    cls = blocking.Cluster if style == "blocking" else pyswarm.Cluster
    with ExitStack() as stack:
        if place == "connect":
            stack.enter_context(blocking.Block(daemon(tmp_path)))
            yield Caller(style, lambda: cls.connect(tmp_path / "control.sock"))
        elif place == "process":
            yield Caller(style, lambda: cls.init(executor=executor(), own_process=True))
        else:
            yield Caller(style, lambda: cls.init(executor=executor(), own_thread=bool(place)))

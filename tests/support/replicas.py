"""Replicas of ``Cluster.form`` in one process that talk over loopback, and their clients."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

import pyswarm
from pyswarm import Cluster
from pyswarm._io.net.addresses import split
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.shared_secret import CONTROL_PROTOCOL, unverified_context
from support.swarms import WAIT_S, executor, free_ports, until

SECRET = pyswarm.new_secret()


class Replicas:
    """Starts and stops replicas, each in a task of its own."""

    def __init__(self, root: Path, nursery: trio.Nursery, addrs: list[str]) -> None:
        self.root, self.nursery, self.addrs = root, nursery, addrs
        self.running: dict[int, Cluster] = {}
        self.scopes: dict[int, trio.CancelScope] = {}

    def form(self, number: int, **options: Any) -> Any:
        defaults = {"peers": self.addrs, "secret": SECRET, "timeout": WAIT_S}
        defaults |= {"listen_addr": self.addrs[number], "executor": executor()}
        return Cluster.form(self.root / str(number), **defaults | options)

    async def start(self, *numbers: int, **options: Any) -> None:
        async def run(number: int) -> None:
            with trio.CancelScope() as self.scopes[number]:
                async with self.form(number, **options) as self.running[number]:
                    await trio.sleep_forever()
            del self.running[number]

        for number in numbers:
            self.nursery.start_soon(run, number)
        await until(lambda: set(numbers) <= set(self.running))

    async def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.scopes[number].cancel()
        await until(lambda: not set(numbers) & set(self.running))

    async def refusal(self, number: int, **options: Any) -> pyswarm.SwarmError:
        with pytest.raises(pyswarm.SwarmError) as caught:
            async with self.form(number, **options):
                pass
        assert SECRET not in f"{caught.value} {caught.value.hint} {caught.value.details}"
        return caught.value


@asynccontextmanager
async def replicas(root: Path, addrs: int | list[str]) -> AsyncIterator[Replicas]:
    if isinstance(addrs, int):
        addrs = [f"127.0.0.1:{port}" for port in free_ports(addrs)]
    async with trio.open_nursery() as nursery:
        yield Replicas(root, nursery, addrs)
        nursery.cancel_scope.cancel()


async def voters_of(cluster: Cluster) -> set[str]:
    return {one.id for one in await cluster.nodes.list() if one.manager and one.manager.is_voter}


async def until_voters(cluster: Cluster, count: int) -> set[str]:
    """Wait until ``count`` nodes vote, and return their ids."""
    with trio.fail_after(WAIT_S):
        while len(voters := await voters_of(cluster)) != count:  # noqa: ASYNC110
            await trio.sleep(0.02)
    return voters


def connect(*addrs, secret=SECRET, **options):
    return Cluster.connect("pyswarm://" + ",".join(addrs), secret=secret, **options)


@asynccontextmanager
async def running(root, addrs, **options):
    async with replicas(root, addrs) as swarm:
        await swarm.start(*range(len(swarm.addrs)), **options)
        yield swarm


async def dial(addr):
    context = unverified_context()
    context.set_alpn_protocols([CONTROL_PROTOCOL])
    channel = Channel(await trio.open_tcp_stream("127.0.0.1", split(addr).port), context)
    await channel.handshake()
    return channel


def put_back(copy: Path, directory: Path) -> None:
    shutil.rmtree(directory)
    shutil.copytree(copy, directory)

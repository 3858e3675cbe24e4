"""Replicas on loopback that can lose their quorum, and objects that show what survived."""

from __future__ import annotations

from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial

import trio

import pyswarm
from pyswarm import Cluster
from support.swarms import WAIT_S, executor, free_ports

SECRET = pyswarm.new_secret()


@dataclass
class Note:
    text: str


class Replicas:
    """Replicas r0, r1 …, each in a task of its own."""

    def __init__(self, root, nursery, count, options):
        self.root, self.nursery, self.options = root, nursery, options
        self.addrs = [f"127.0.0.1:{port}" for port in free_ports(count)]
        self.url = "pyswarm://" + ",".join(self.addrs)
        self.running, self.scopes = {}, {}

    def launch(self, number, **options):
        async def run():
            defaults = {"peers": self.addrs, "secret": SECRET, "name": f"r{number}", "managers": 3}
            defaults |= {"listen_addr": self.addrs[number], "executor": executor()}
            state = self.root and self.root / str(number)
            with trio.CancelScope() as self.scopes[number]:
                form = Cluster.form(state, **defaults | self.options | options)
                async with form as self.running[number]:
                    await trio.sleep_forever()
            self.running.pop(number, None)

        self.nursery.start_soon(run)

    async def start(self, *numbers, **options):
        for number in numbers:
            self.launch(number, **options)
        await self.until(lambda: set(numbers) <= set(self.running))

    async def crash(self, *numbers):
        for number in numbers:
            await self.running[number].crash()
            self.scopes[number].cancel()
        await self.until(lambda: not set(numbers) & set(self.running))

    async def connection_to(self, number):
        """Return a connection to one replica, which accepts clients only once its node runs."""
        connect = partial(Cluster.connect, f"pyswarm://{self.addrs[number]}", secret=SECRET)
        with trio.fail_after(WAIT_S):
            while True:
                with suppress(pyswarm.PeerUnreachable):
                    async with connect():
                        return connect()

    async def until(self, condition):
        with trio.fail_after(WAIT_S):
            while not condition():  # noqa: ASYNC110
                await trio.sleep(0.02)

    async def until_whole(self):
        """Wait until the running replicas are exactly the nodes of one swarm, and all are ready."""
        with trio.fail_after(WAIT_S):
            while True:
                ids = {one.node_id for one in self.running.values()}
                seen = [await one.status() for one in self.running.values()]
                healths = [await one.health() for one in self.running.values()]
                if (
                    all(health.is_ready and health.is_healthy for health in healths)
                    and all({manager.node_id for manager in one.managers} == ids for one in seen)
                    and all(one.nodes == {"ready": len(ids)} for one in seen)
                ):
                    return
                await trio.sleep(0.05)

    async def voters(self):
        managers = (await next(iter(self.running.values())).status()).managers
        return sorted(int(one.hostname[1:]) for one in managers if one.is_voter)


@asynccontextmanager
async def replicas(root, count, **options):
    async with trio.open_nursery() as nursery:
        group = Replicas(root, nursery, count, options)
        await group.start(*range(count))
        yield group
        for one in list(group.running.values()):
            await one.crash()  # a clean stop would wait for the hand-over of votes
        nursery.cancel_scope.cancel()


async def notes(cluster):
    return {one.name for one in await cluster.objects(Note).list()}


async def write(group, name):
    """Store a note, and wait until every running replica has it."""
    await next(iter(group.running.values())).objects(Note).create(name, Note(name))
    for one in group.running.values():
        assert name in await notes(one)

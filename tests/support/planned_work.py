"""A swarm whose tasks start and stop slowly, for the tests of budgets and drains."""

from __future__ import annotations

from collections import Counter
from contextlib import asynccontextmanager

import trio

from pyswarm import CallableExecutor, Converged
from pyswarm.testing import LocalSwarm

CHECK = {"test": ["CMD", "ready"], "interval": "1s", "start_period": "30s"}


async def converged(service):
    outcome = await service.wait_converged(timeout=120)
    assert isinstance(outcome, Converged), outcome


class World:
    """A swarm whose tasks need 2 s to become healthy, and ``stop_s`` seconds to stop."""

    stop_s = 1

    def __init__(self):
        self.serving, self.alive, self.fewest, self.most = {}, {}, None, 0

    def executor(self, name):
        async def app(task):
            self.alive[task.id] = name
            self.most = max(self.most, len(self.alive))
            try:
                await trio.sleep(2)
                self.serving[task.id] = name
                await trio.sleep_forever()
            finally:
                if self.serving.pop(task.id, None):
                    self.fewest = min(len(self.serving), 99 if self.fewest is None else self.fewest)
                with trio.CancelScope(shield=True):
                    await trio.sleep(self.stop_s)
                del self.alive[task.id]

        async def ready(task):
            return task.id in self.serving

        return CallableExecutor({"app": app}, checks={"ready": ready}, hostname=name, cpus=4)

    async def create(self, name="web", **options):
        service = await self.cluster.services.create(
            name, image="app", healthcheck=CHECK, update_monitor=1, **options
        )
        await converged(service)
        return service

    def zones(self):
        return Counter(name[0] for name in self.serving.values())


@asynccontextmanager
async def running(*names):
    """Run a paused manager, and workers whose zones are the first letters of their names."""
    world = World()
    async with LocalSwarm(1, 0, executor=world.executor, virtual_time=True, seed=1) as swarm:
        world.swarm, world.cluster, world.nodes = swarm, await swarm.leader(), {}
        await world.cluster.node.pause()
        for name in names:
            await swarm.join(name)
            world.nodes[name] = await world.cluster.nodes.get(name)
            await world.nodes[name].label(zone=name[0])
        yield world

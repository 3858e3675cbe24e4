"""A swarm whose tasks report what they run, and the actions that both tables share."""

from collections import Counter
from contextlib import asynccontextmanager, suppress

import trio

from pyswarm import FailedPrecondition
from pyswarm.testing import LocalSwarm

REPLICAS = 5
CRASH_S = 2
ACTIONS = [
    "up",
    "zero",
    "count",
    "label",
    "good",
    "broken",
    "same",
    "resume",
    "rollback",
    "rotate",
    "drain",
    "elect",
]


class World:
    """A release whose name begins with "bad" crashes, and one with "sql" fails to migrate."""

    def __init__(self):
        self.running = {}  # task id -> release
        self.starts = []  # (time, release)
        self.is_down = False  # whether new tasks crash in any release
        self.migrating = 0
        self.migrated = set()
        self.violations = []
        self.releases = 2
        self.replicas = REPLICAS

    async def app(self, task):
        release = self.running[task.id] = task.env["V"]
        self.starts.append((trio.current_time(), release))
        try:
            await trio.sleep(CRASH_S if self.is_down or release.startswith("bad") else 1e6)
            raise RuntimeError("no such setting")
        finally:
            del self.running[task.id]

    async def migrate(self, task):
        self.require(not self.migrating, "two migrations overlap")
        self.migrating += 1
        try:
            await trio.sleep(4)
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(2)
            self.migrating -= 1
        if task.env["V"].startswith("sql"):
            raise RuntimeError("no such table")
        self.migrated.add(task.env["V"])

    def require(self, condition, violation):
        if not condition and violation not in self.violations:
            self.violations.append(violation)

    def next_release(self, prefix):
        self.releases += 1
        return f"{prefix}{self.releases}"

    @property
    def working(self):
        return Counter(one for one in self.running.values() if not one.startswith("bad"))

    @property
    def is_crashing(self):
        since = trio.current_time() - 10
        return any(at > since and release.startswith("bad") for at, release in self.starts)

    def outcome(self):
        """Describe the working replicas, as in "4v1+1v2", with "!" if others keep crashing."""
        working = "+".join(f"{count}{name}" for name, count in sorted(self.working.items()))
        return (working or "0") + "!" * self.is_crashing

    async def settle(self):
        """Wait until the pipelines have ended, and the outcome has stopped changing."""
        last, quiet_s = None, 0
        with trio.fail_after(300):
            while quiet_s < 12 or self.nursery.child_tasks:
                await trio.sleep(2)
                last, quiet_s = self.outcome(), quiet_s + 2 if self.outcome() == last else 0

    async def rotate(self):
        with suppress(FailedPrecondition):
            await self.cluster.secrets.rotate("key", "new")

    async def act(self, action, name):
        """Act as a second operator, with a handle of their own."""
        service = await self.cluster.services.get(name)
        match action:
            case "up" | "zero" | "count":
                counts = {"up": REPLICAS + 1, "zero": 0, "count": service.spec.mode.replicas}
                self.replicas = counts[action]
                await service.scale(self.replicas)
            case "label":
                await service.update(label_add={"at": str(trio.current_time())})
            case "resume":
                await service.resume()
            case "rotate":
                self.nursery.start_soon(self.rotate)
            case "drain":
                await (await self.cluster.nodes.get("node-1")).update(availability="drain")
            case "elect":
                await self.swarm.pause(await self.swarm.leader(), 3)
                await trio.sleep(3)


@asynccontextmanager
async def open_world(seed, *, has_election=False, workers=2):
    world = World()
    images = {"app": world.app, "migrate": world.migrate}
    nodes = (3, 0) if has_election else (1, workers)
    options = {"virtual_time": True, "seed": seed, "heartbeat_period": 5}
    async with LocalSwarm(*nodes, images=images, **options) as swarm:
        world.swarm, world.cluster = swarm, await swarm.leader()
        await world.cluster.secrets.create("key", "old")
        async with trio.open_nursery() as world.nursery:
            yield world
            world.nursery.cancel_scope.cancel()

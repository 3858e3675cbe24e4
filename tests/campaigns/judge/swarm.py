"""Plays a history on a swarm in virtual time, and follows its events."""

import asyncio
from collections import defaultdict

import attrs

from campaigns.judge.findings import show
from campaigns.judge.histories import Machine
from campaigns.judge.player import Player
from campaigns.judge.rules import is_wanted
from pyswarm import CallableExecutor
from pyswarm.model import GenericResource, NodeState, TaskState
from pyswarm.testing import LocalSwarm, VirtualEventLoop

MANAGER = Machine("node-1", cpus=1, gigabytes=1, gpus=0)
DOWN_AFTER_S = 20
ROUNDS_MAX = 60


class Executor(CallableExecutor):
    async def prepare(self, task, /):  # functions cannot have mounts
        await super().prepare(attrs.evolve(task, container=attrs.evolve(task.container, mounts=())))


class Swarm(Player):
    loop_factory = VirtualEventLoop

    def __init__(self, history):
        super().__init__(history)
        self.hardware, self.crashed, self.events = {}, set(), 0
        self.exits, self.failing = defaultdict(asyncio.Event), set()  # by task id

    async def play(self):
        options = {"executor": self._executor, "heartbeat_period": 5, **self.history.plugins}
        async with LocalSwarm(1, 0, **options) as self.swarm:
            self.cluster = await self.swarm.leader()
            await self.cluster.node.drain()
            self.observer = asyncio.create_task(self._observe(self.cluster.events()))
            await super().play()
            self.observer.cancel()

    def _executor(self, name):
        machine = self.hardware.get(name, MANAGER)
        generic = [GenericResource("gpu", machine.gpus)] if machine.gpus else []
        size = {"cpus": machine.cpus, "memory_bytes": machine.gigabytes << 30, "generic": generic}
        return Executor({"work": self._work}, hostname=name, **size)

    async def _work(self, task):
        try:
            await self.exits[task.id].wait()
        except asyncio.CancelledError:
            await asyncio.sleep(0.2 + 0.1 * (task.slot % 4))  # stopping takes time
            raise
        if task.id in self.failing:
            raise SystemExit(1)

    async def _observe(self, events):
        async for event in events:
            self.events += 1
            match event.kind, event.new:
                case "task", None:
                    self.world.tasks.pop(event.id, None)
                case "task", task:
                    self.judge.note(task)
                case "service", service if service is not None:
                    self.judge.slot_nodes[service.spec.name] = service.slot_nodes
                case "node", None:
                    self.world.machines.pop(event.id, None)
                case "node", node if node.hostname in self.hardware:
                    self.world.machines[node.id] = attrs.evolve(
                        self.hardware[node.hostname],
                        zone=node.spec.labels.get("zone", ""),
                        is_tainted="pyswarm.taint.spot" in node.spec.labels,
                        state=str(node.spec.availability)
                        if node.state is NodeState.READY
                        else "down",
                    )
            if event.is_last:
                self.judge.check_placements(is_in_order=False)
                self.judge.check_preemptions()

    async def settle(self, quiet_s=1.5):
        for _ in range(ROUNDS_MAX):
            seen = self.events
            await self.advance(quiet_s)
            if self.observer.done():
                self.observer.result()
            if seen == self.events and not self.backs_off():
                return
        self.judge.report("restless", "it keeps writing")

    async def advance(self, seconds):
        await self.swarm.advance(seconds)

    async def create_service(self, name):
        await self.cluster.services.create(
            name, **self.world.needs[name].keywords(self.history.filter)
        )

    async def update_service(self, name, before):
        need = self.world.needs[name]
        keywords = need.keywords(self.history.filter) | {"priority": need.priority}
        del keywords["mode"]
        await (await self.cluster.services.get(name)).update(**keywords)

    async def remove_service(self, name):
        await (await self.cluster.services.get(name)).remove()

    async def end(self, tasks, fails):
        for task in tasks:
            if fails:
                self.failing.add(task.id)
            self.exits[task.id].set()
        await self.advance(0.05)

    async def join(self, machine):
        self.hardware[machine.name] = machine
        self.judge.changes += 1  # its label is a second change
        await self.swarm.join(machine.name)
        await self.change_node(machine.name, {"zone": machine.zone})

    async def change_node(self, name, changes):
        if (node := await self.cluster.nodes.get(name, default=None)) is None:
            return
        match changes:
            case {"zone": zone}:
                await node.label(zone=zone)
            case {"is_tainted": is_tainted}:
                await (node.taint if is_tainted else node.untaint)("spot")
            case {"state": "down" | "gone" as state}:
                if name not in self.crashed:
                    self.crashed.add(await self.swarm.crash(name))
                await (node.remove(force=True) if state == "gone" else self.advance(DOWN_AFTER_S))
            case {"state": state}:
                await node.update(availability=state)
                if state == "active" and name in self.crashed:
                    self.crashed.remove(name)
                    await self.swarm.restart(name)

    async def explain(self, task):
        return await self.cluster.explain(task)

    async def elect(self):
        await self.settle()
        before = {(task.id, show(task)) for task in self.world.active()}
        self.observer.cancel()
        await self.swarm.crash(MANAGER.name)
        self.cluster = await self.swarm.restart(MANAGER.name)
        await self.advance(DOWN_AFTER_S)
        tasks = await self.cluster.tasks.list()
        self.world.tasks = {task.id: task for task in tasks if task.state <= TaskState.RUNNING}
        self.observer = asyncio.create_task(self._observe(self.cluster.events()))
        for _, name in sorted(before ^ {(task.id, show(task)) for task in self.world.active()}):
            self.judge.report("rebuilt", f"an election has moved {name}")

    async def moved_by_new_scheduler(self):
        """A preview of no change builds a new scheduler."""
        return [
            change.new
            for change in (await self.cluster.plan()).changes
            if change.kind == "task" and change.old and change.new
            if change.old.node_id != change.new.node_id
            or is_wanted(change.old) != is_wanted(change.new)
        ]

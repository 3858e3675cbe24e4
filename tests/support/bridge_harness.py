"""Drives an agent and its bridge to a real executor, with the test as the leader."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio
import trio.testing

from pyswarm._base.env import Rng
from pyswarm._base.machine import Effect
from pyswarm._core.agent import Agent, AgentStopped, Executor, FromManager, ManagersKnown, Perform
from pyswarm.executors.bridge import open_bridge
from pyswarm.model.objects import Node, NodeDescription, Task
from pyswarm.model.session import Assignments, Dependency, SessionOpened
from pyswarm.model.states import TaskState
from support.agent_harness import LEADER

DESCRIPTION = NodeDescription(hostname="node-1")


class Harness:
    """A minimal driver for an agent and a bridge. The test acts as the leader."""

    def __init__(self) -> None:
        self.agent = Agent("n1", DESCRIPTION, Rng(1))
        self.changed = trio.Event()
        self.sequence = 0
        self.stopped = False
        self.bridge: object = None

    def post(self, input: object) -> None:
        for effect in self.agent.step(0.0, input):  # type: ignore[arg-type]
            self.take(effect)
        self.changed.set()

    def take(self, effect: Effect) -> None:
        if isinstance(effect, Perform):
            self.bridge.perform(effect)  # type: ignore[attr-defined]
        self.stopped |= isinstance(effect, AgentStopped)

    def assign(self, *tasks: Task, dependencies: tuple[Dependency, ...] = ()) -> None:
        self.sequence += 1
        full = self.sequence == 1
        message = Assignments("s", self.sequence, full, tasks, dependencies=dependencies)
        self.post(FromManager(LEADER, message))

    async def until(self, task_id: str, state: TaskState) -> None:
        while (status := self.agent.status(task_id)) is None or status.state < state:
            await self.changed.wait()
            self.changed = trio.Event()
        assert status.state is state, status


@asynccontextmanager
async def open_harness(executor: Executor, **options: object) -> AsyncIterator[Harness]:
    harness = Harness()
    async with open_bridge(executor, harness.post, **options) as bridge:  # type: ignore[arg-type]
        harness.bridge = bridge
        harness.post(ManagersKnown((LEADER,)))
        harness.post(FromManager(LEADER, SessionOpened("s", 1e9, Node("n1"), (LEADER,))))
        yield harness

"""A small supervisor, built from pyswarm's scheduler and executors.

    python examples/own_scheduler.py

It keeps services running on three "nodes", which are executors in this process. It has no log,
leader or agent; use `Cluster` if you need those. It adds one custom rule: a node on which a task
has just ended gets no new task for a while.

It shows how to call an executor directly. Executors are trio code, so this example uses trio.
"""

from __future__ import annotations

import sys

import attrs
import trio

from pyswarm import ProcessExecutor, ServiceSpec, TaskContext, service_spec
from pyswarm.model import Availability, Node, NodeSpec, NodeState, Task, TaskState
from pyswarm.scheduler import plan

REST_S = 5.0


class Orchestrator:
    """Keeps ``services`` running on the executors of ``nodes``."""

    def __init__(self, nodes: dict[str, ProcessExecutor], services: list[ServiceSpec]) -> None:
        self.executors = nodes
        self.services = services
        self.running: dict[str, Task] = {}
        self.rests_until = dict.fromkeys(nodes, 0.0)

    async def run(self) -> None:
        """Schedule and start the missing tasks, and repeat whenever a task ends."""
        async with trio.open_nursery() as nursery:
            while True:
                self.ended = trio.Event()
                for task in await self.repair():
                    nursery.start_soon(self.supervise, task)
                with trio.move_on_after(REST_S):
                    await self.ended.wait()

    async def repair(self) -> list[Task]:
        """Place the missing tasks, and print why some cannot be placed."""
        now = trio.current_time()
        nodes = []
        for name, executor in self.executors.items():
            rests = self.rests_until[name] > now
            spec = NodeSpec(availability=Availability.PAUSE if rests else Availability.ACTIVE)
            description = executor.describe()
            nodes.append(Node(name, spec, description=description, state=NodeState.READY))
        placed = plan(nodes, self.services, existing=self.running.values())
        for task in placed.pending:
            print(f"{task.service} waits: {task.reason}")
        return [one.task for one in placed.assignments]

    async def supervise(self, task: Task) -> None:
        """Run one task to its end."""
        self.running[task.id] = attrs.evolve(task, state=TaskState.RUNNING)
        executor, container = self.executors[task.node_id], task.spec.container
        assert container is not None
        await executor.prepare(TaskContext(task, task.node_id, task.node_id, container, {}))
        await executor.start(task.id)
        print(f"{task.service_name}.{task.slot} runs on {task.node_id}")
        ended = await executor.wait(task.id)
        print(f"{task.service_name}.{task.slot} ended with {ended.code} on {task.node_id}")
        await executor.remove(task.id)
        del self.running[task.id]
        self.rests_until[task.node_id] = trio.current_time() + REST_S
        self.ended.set()


async def main(seconds: float = 8.0) -> None:
    nodes = {name: ProcessExecutor() for name in ("alpha", "beta", "gamma")}
    services = [
        service_spec("steady", image="host", command=("sleep", "1000"), replicas=4),
        service_spec("brittle", image="host", command=("sh", "-c", "sleep 1; exit 3")),
    ]
    try:
        with trio.move_on_after(seconds):
            await Orchestrator(nodes, services).run()
    finally:
        with trio.CancelScope(shield=True):
            for executor in nodes.values():
                await executor.aclose()


if __name__ == "__main__":
    trio.run(lambda: main(*map(float, sys.argv[1:])))

"""The leader's CPU time with 100,000 running tasks, idle and with status reports.

One manager's state machine, with its log in memory, has sessions with its nodes. The benchmark
measures an idle tick, a heartbeat, a turn that records status reports, and the longest garbage
collection. The first three must not depend on the number of tasks, so they are first measured with
few.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import perf_counter, process_time
from typing import Any

import harness
from harness import Row, row
from harness.lone_leader import LoneLeader, description
from pyswarm._base.machine import Reason
from pyswarm._core.store import Transaction
from pyswarm.model import (
    Identity,
    Node,
    NodeSpec,
    NodeState,
    Role,
    Service,
    Task,
    TaskState,
    TaskStatus,
    service_spec,
)
from pyswarm.model.requests import SetNodeStates
from pyswarm.model.session import Heartbeat, OpenSession, ReportStatus, SessionOpened

SERVICES = 100
FEW = 1_000
WHY = Reason("benchmark")
REPORTS = 1_000


class Steady:
    """A leader whose store was filled with running tasks, and its nodes' sessions."""

    def __init__(self, tasks: int, nodes: int) -> None:
        self.leader = LoneLeader()
        self.nodes = [f"node-w{number}" for number in range(nodes)]
        self.tasks = tasks
        self.sessions: dict[str, str] = {}
        self._version = 0
        self._sequence = 0
        self.leader.fill(self._write)
        self.settle()
        for node_id in self.nodes:
            self.open(node_id)
        self.settle()

    def _write(self, tx: Transaction) -> None:
        for number, node_id in enumerate(self.nodes):
            name = f"w{number}"
            spec = NodeSpec(desired_role=Role.WORKER)
            node = Node(id=node_id, spec=spec, description=description(name), addr=name)
            tx.create(node, WHY)
        each = self.tasks // SERVICES
        for number in range(SERVICES):
            spec = service_spec(f"service-{number}", image="web", replicas=each)
            service = Service(id=f"service-{number}", spec=spec, spec_version=tx.version)
            tx.create(service, WHY)
            for slot in range(1, each + 1):
                place = number * each + slot - 1
                tx.create(
                    Task(
                        id=f"task-{place}",
                        service_id=service.id,
                        service_name=spec.name,
                        slot=slot,
                        node_id=self.nodes[place % len(self.nodes)],
                        spec=spec.task,
                        spec_version=tx.version,
                        desired_state=TaskState.RUNNING,
                        state=TaskState.RUNNING,
                        running_at=tx.now,
                    ),
                    WHY,
                )

    def settle(self) -> None:
        """Run until no turn is in flight."""
        self.leader.tick(0.0)
        while not self.leader.leadership.is_idle:
            self.leader.tick(0.001)

    def keep_alive(self) -> None:
        """Send a heartbeat for every node, so that none times out during a measurement."""
        for node_id in self.nodes:
            self.heartbeat(node_id)

    def open(self, node_id: str) -> None:
        """The node's agent opens its session."""
        leader = self.leader
        addr = node_id.removeprefix("node-")
        leader.says(self.identity(node_id), addr, OpenSession("", description(addr)))
        for effect in leader.sent:
            if isinstance(effect.message, SessionOpened):
                self.sessions[effect.node_id] = effect.message.session_id
        leader.sent.clear()

    def identity(self, node_id: str) -> Identity:
        """Return a node's identity, as its certificate would state it."""
        return Identity(node_id, Role.WORKER, "swarm")

    def heartbeat(self, node_id: str) -> None:
        """One heartbeat."""
        addr = node_id.removeprefix("node-")
        self.leader.says(self.identity(node_id), addr, Heartbeat(self.sessions[node_id]))
        self.leader.sent.clear()

    def report(self, first: int, count: int) -> None:
        """``count`` reports of one status each, all in one turn."""
        self._sequence += 1
        if count > 1:
            self.leader.hold_disk()
            self.heartbeat(self.nodes[0])
            self.leader.leadership.submit_internal(
                SetNodeStates(((self.nodes[0], NodeState.READY, f"{first}"),))
            )
            self.leader.tick(0.0)  # this turn is in flight while the reports come
        for place in range(first, first + count):
            number = place % self.tasks
            node_id = self.nodes[number % len(self.nodes)]
            status = TaskStatus(
                state=TaskState.RUNNING, message=f"healthy {self._sequence}", at=self.leader.now
            )
            message = ReportStatus(
                self.sessions[node_id], self._sequence, ((f"task-{number}", status),)
            )
            self.leader.says(self.identity(node_id), node_id.removeprefix("node-"), message)
        if count > 1:
            self.leader.release_disk()
        self.settle()
        self.leader.sent.clear()


def each(steady: Steady, work: Callable[[int], None], times: int) -> float:
    """Return the mean CPU time of ``times`` calls, in µs."""
    steady.keep_alive()
    start = process_time()
    for number in range(times):
        work(number)
    return (process_time() - start) / times * 1e6


@contextmanager
def pauses(found: list[float]) -> Iterator[None]:
    """How long each garbage collection took."""
    began = 0.0

    def note(phase: str, info: dict[str, Any]) -> None:
        nonlocal began
        if phase == "start":
            began = perf_counter()
        else:
            found.append(perf_counter() - began)

    gc.callbacks.append(note)
    yield
    gc.callbacks.remove(note)


def measure_size(tasks: int, nodes: int) -> dict[str, float]:
    """The figures of one size."""
    steady = Steady(tasks, nodes)
    names = steady.nodes
    found: list[float] = []
    with pauses(found):
        figures = {
            "tick with nothing to do": each(steady, lambda _: steady.leader.tick(), 200),
            "heartbeat": each(steady, lambda place: steady.heartbeat(names[place % nodes]), 5000),
            "status report, recorded in a turn of its own": each(
                steady, lambda place: steady.report(place * 7, 1), 200
            ),
            f"status report, {REPORTS} at once": each(
                steady, lambda place: steady.report(place * REPORTS, REPORTS), 5
            )
            / REPORTS,
        }
    down = [node.id for node in steady.leader.machine.store.nodes() if not is_up(node)]
    assert not down, f"{len(down)} nodes are down: something else was measured"
    figures["longest garbage collection"] = max(found, default=0.0) * 1e6
    return figures


def is_up(node: Node) -> bool:
    """Return whether the node has a session. The manager's own agent has no executor here."""
    return node.state is NodeState.READY or node.role is Role.MANAGER


def measure(tasks: int = 100_000, nodes: int = 1_000) -> Iterator[Row]:
    for size in (FEW, tasks):
        workload = f"{size} running tasks of {SERVICES} services on {nodes} nodes"
        for what, value in measure_size(size, nodes).items():
            yield row(what, value, "us", workload)


if __name__ == "__main__":
    harness.main(measure)

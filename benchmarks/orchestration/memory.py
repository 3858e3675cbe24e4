"""Memory per task with 100,000 placed tasks, on a leader and on a restored member.

The tasks belong to 100 services, or each to its own service, whose spec is then counted too. Every
task has a node, a state, a message and an address on one network. Each measurement runs in a new
process. For a leader it is the growth of resident memory, including the history for watches. For a
member that was restored from a snapshot, it is the memory that Python's allocator holds.
"""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import harness
from harness import Row, row
from harness.processes import in_new_process
from pyswarm._base.env import Rng
from pyswarm._base.ids import new_id
from pyswarm._base.machine import Reason
from pyswarm._core.store import TURN_CHANGES_MAX, Store
from pyswarm.model import (
    ContainerSpec,
    NetworkAttachment,
    Service,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskState,
    replace,
)

NODES = 1_000
WHY = Reason("benchmark")


def resident() -> int:
    """Bytes of resident memory of this process (Linux)."""
    pages = Path("/proc/self/statm").read_text().split()[1]
    return int(pages) * 4096


def fill(store: Store, tasks: int, services: int) -> None:
    """Create services and tasks, then place the tasks, in turns."""
    rng = Rng(1)
    nodes = [new_id(rng) for _ in range(NODES)]
    network = new_id(rng)
    ids: list[str] = []
    for first in range(0, services, TURN_CHANGES_MAX):
        tx = store.begin(store.version + 1, 1.0)
        for number in range(first, min(services, first + TURN_CHANGES_MAX)):
            container = ContainerSpec("nginx", args=(f"--number={number}",))
            spec = ServiceSpec(f"service-{number}", TaskSpec(container))
            ids.append(tx.create(Service(new_id(rng), spec), WHY).id)
        store.install(tx)
    for first in range(0, tasks, TURN_CHANGES_MAX):
        tx = store.begin(store.version + 1, 2.0)
        for number in range(first, min(tasks, first + TURN_CHANGES_MAX)):
            service = tx.service(ids[number % services])
            assert service is not None
            address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}/8"
            task = Task(
                new_id(rng),
                service.id,
                service.spec.task,
                slot=number // services + 1,
                service_name=service.spec.name,
                networks=(NetworkAttachment(network, (address,)),),
            )
            tx.create(task, WHY)
        store.install(tx)
    for first in range(0, tasks, TURN_CHANGES_MAX):
        tx = store.begin(store.version + 1, 3.0)
        for task in list(store.tasks())[first : first + TURN_CHANGES_MAX]:
            node = nodes[some_node(task.slot, first, len(nodes))]
            placed = replace(task, node_id=node, state=TaskState.RUNNING, message="started")
            tx.update(placed, WHY)
        store.install(tx)


def some_node(slot: int, first: int, count: int) -> int:
    """Return a node for a slot, so that the tasks are spread evenly."""
    return (slot * 7919 + first) % count


def leader(tasks: int, services: int) -> float:
    """Return how many MiB the process grows by when it creates the tasks."""
    gc.collect()
    before = resident()
    store = Store()
    fill(store, tasks, services)
    gc.collect()
    assert store.count("task") == tasks
    return (resident() - before) / 2**20


def restored(tasks: int, services: int) -> float:
    """MiB allocated for a store that was read from a snapshot."""
    store = Store()
    fill(store, tasks, services)
    chunks = list(store.snapshot().chunks())
    del store
    gc.collect()
    tracemalloc.start()
    store = Store.restore(chunks)
    allocated = tracemalloc.get_traced_memory()[0]
    assert store.count("task") == tasks
    return allocated / 2**20


def measure(tasks: int = 100_000) -> Iterator[Row]:
    for services in (100, tasks):
        workload = f"{tasks} tasks of {services} services on {NODES} nodes"
        for member in (leader, restored):
            size = in_new_process(member, tasks, services)
            yield row(member.__name__, size, "MiB", workload, bytes_per_task=size * 2**20 / tasks)


if __name__ == "__main__":
    harness.main(measure)

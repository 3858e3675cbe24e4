"""CPU time of placement tests: a small test, and the loss of any two nodes of a large fleet.

The nodes are in five zones. The services differ in size and replicas, and a third of them spread
over the zones. ``load`` is the share of the CPUs that they reserve.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from itertools import cycle
from statistics import median
from time import process_time
from timeit import repeat

import harness
from harness import Row, row
from pyswarm.testing import placement


def fleet_of(nodes: int, services: int, load: float) -> placement.Fleet:
    machines = [
        placement.node(f"node-{n}", cpus=16, memory="64g", labels={"zone": n % 5})
        for n in range(nodes)
    ]
    share = load * 16 * nodes / services
    specs = [
        placement.service(
            f"service-{n}",
            replicas=round(share / cpus),
            reserve_cpu=cpus,
            reserve_memory=f"{1 + n % 3}g",
            preferences=[] if n % 3 else ["spread=node.labels.zone"],
        )
        for n, cpus in zip(range(services), cycle((4, 2, 1, 2)))
    ]
    return placement.fleet(machines, specs)


def lose_zone() -> None:
    placement.assert_placed(fleet_of(20, 3, 0.3).settled().lose(zone=1), "service-0")


def measure(nodes: int = 100, services: int = 50, load: float = 0.7) -> Iterator[Row]:
    # A single run takes twice as long if it includes imports or a full garbage collection.
    took = median(repeat(lose_zone, timer=process_time, setup=gc.enable, repeat=11, number=1))
    yield row("lose a zone", took * 1000, "ms", "20 nodes, 3 services, median of 11")
    started = process_time()
    fleet_of(nodes, services, load).assert_survives(any_of="node", count=2)
    workload = f"{nodes} nodes, {services} services, {load:.0%} reserved"
    yield row("survive any two nodes", process_time() - started, "s", workload)


if __name__ == "__main__":
    harness.main(measure)

"""CPU time of an image update that only a budget limits, beside a release.

The simulated swarm of ``update.py`` changes the image of one service, which has a parallelism of 0
and a budget of 25 %. Every slot then gets its new task at once, to pull the image while the old
task runs. Garbage collection is off. ``ratio`` is this version's cost divided by the other's.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from time import process_time
from typing import Any

import harness
from harness import Row, row
from harness.releases import LAST_RELEASE, beside
from orchestration.update import Swarm, is_completed
from pyswarm._core.orchestrator.update import Updates
from pyswarm.model import service_spec
from pyswarm.model.requests import CreateService


def update(replicas: int) -> dict[str, float]:
    swarm, steps, reconcile = Swarm(), [], Updates.reconcile

    def timed(*args: Any) -> None:
        began = process_time()
        reconcile(*args)
        steps.append(process_time() - began)

    options = {"replicas": replicas, "update_parallelism": 0, "max_unavailable": "25%"}
    swarm.ask(CreateService(service_spec("web", image="simulated", command=["run"], **options)))
    swarm.wait(lambda: swarm.running() == replicas)
    swarm.world.run(10.0)
    gc.disable()
    Updates.reconcile = timed
    began = process_time()
    swarm.update(image="simulated:2")
    swarm.wait(lambda: is_completed(swarm))
    return {
        "the update reconciler": sum(steps),
        "its longest step": max(steps),
        "all nodes and the simulator": process_time() - began,
    }


def measure(
    replicas: tuple[int, ...] = (400, 1600), against: str = LAST_RELEASE, rounds: int = 3
) -> Iterator[Row]:
    for count in replicas:
        here, there = beside(against, update, count, rounds=rounds)
        for what, cpu_s in here.items():
            ratio = cpu_s / there[what]
            yield row(what, cpu_s, "s", f"{count} replicas", other=there[what], ratio=ratio)


if __name__ == "__main__":
    harness.main(measure)

"""Rankings that services share choose the same nodes as scoring every node does."""

from __future__ import annotations

import random

import attrs
import pytest

from pyswarm.model import Task, TaskState
from pyswarm.scheduler import Scheduler, plan
from pyswarm.scheduler.placing import pool_cache
from pyswarm.testing.placement import node, service

LEVELS = ["spread=node.labels.zone", "spread=node.labels.rack"]
AFFINITY = {"node.labels.rack==1": 5}


class Scanning(Scheduler):
    def __init__(self, **options):
        super().__init__(**options)
        self._placement._place_on_best_nodes = self._placement._place_by_score
        self._placement.place_one = lambda group, decisions: False


def machine(number, rack):
    labels = {"zone": str(number % 3), "rack": str(rack % 4)}
    return node(f"n{number}", cpus=2 << number % 4, labels=labels)


def history(scheduler, seed):
    """Yield the decisions while tasks start, fail and are replaced, and nodes change."""
    rng, placed = random.Random(seed), []
    rules = [
        {
            "preferences": LEVELS[: rng.randrange(3)],
            "affinities": rng.choice([{}, AFFINITY]),
            "max_replicas_per_node": rng.choice([0, 0, 2]),
        }
        for _ in range(3)
    ]
    specs = [service(f"s{n}", reserve_cpu=1 + n % 2, **rules[n % 3]) for n in range(12)]
    for number, spec in enumerate(specs):
        scheduler.upsert_service(spec)
        scheduler.upsert_node(machine(number, number))
    for now in range(1, 1500, 10):
        spec, choice = rng.choice(specs), rng.random()
        new = {"state": TaskState.PENDING, "created_at": now, "spec_version": 1}
        if choice < 0.35 or not placed:
            for slot in range(now, now + rng.randint(1, 3)):
                scheduler.upsert_task(Task(f"t{slot}", spec.name, spec.task, slot=slot, **new))
        elif choice < 0.5:
            old = rng.choice(placed)
            new |= {"slot": old.slot, "replaces": old.id, "queued_at": old.created_at}
            scheduler.upsert_task(Task(f"t{now}", old.service_id, old.spec, **new))
        elif choice < 0.97:
            old = placed.pop(rng.randrange(len(placed)))
            for suffix in range(rng.choice([1, 6])):
                failed = {"id": old.id + "." * suffix, "state": TaskState.FAILED, "status_at": now}
                scheduler.upsert_task(attrs.evolve(old, **failed))
        else:
            scheduler.upsert_node(machine(rng.randrange(14), rng.randrange(4)))
        decisions = scheduler.schedule(now)
        placed += [decision.new for decision in decisions if decision.placed]
        yield decisions


@pytest.mark.parametrize("strategy", ["spread", "binpack", "least-fragmentation"])
@pytest.mark.seeds("seed", range(3))
def test_shared_rankings_decide_like_a_scan(strategy, seed, monkeypatch):
    monkeypatch.setattr(pool_cache, "FEW_SHAPES", seed % 2 * 8)
    monkeypatch.setattr(pool_cache, "SHARED_TREE_NODES_MAX", 5)
    histories = (history(cls(strategy=strategy), seed) for cls in (Scheduler, Scanning))
    for actual, expected in zip(*histories, strict=True):
        assert actual == expected


@pytest.mark.parametrize("strategy", ["spread", "binpack"])
@pytest.mark.parametrize("rule", [{"preferences": LEVELS}, {"affinities": AFFINITY}])
def test_a_small_service_does_not_rank_every_node(strategy, rule):
    def work(size):
        services = [service(f"s{number}", replicas=2, **rule) for number in range(size)]
        nodes = [machine(number, number) for number in range(size)]
        return plan(nodes, services, strategy=strategy).scheduler.state.work / size

    assert work(100) < 2 * work(10)


def test_a_node_at_the_replica_limit_of_one_service_stays_ranked_for_the_next():
    limited = [service(name, replicas=2, reserve_cpu=1, max_replicas_per_node=1) for name in "ab"]
    made = plan([node("small", cpus=2), node("large", cpus=8)], limited, strategy="binpack")
    assert not made.pending

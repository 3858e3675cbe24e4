"""The strategy least-fragmentation, and the caches behind strategies with scores."""

from __future__ import annotations

import random

import pytest

from pyswarm.scheduler import STRATEGIES, Weighted, plan
from pyswarm.testing import placement
from pyswarm.testing.placement import node, service

NAME = "least-fragmentation"


def nodes_of(nodes, services, strategy=NAME):
    return [one.node for one in plan(nodes, services, strategy=strategy).assignments]


def on(name):
    return [f"node.hostname=={name}"]


def test_a_task_without_gpus_leaves_the_cpus_that_gpus_need():
    nodes = [node("gpu", cpus=8, generic={"gpu": 2}), node("plain", cpus=64)]
    services = [
        service("batch", reserve_cpu=8),
        service("train", replicas=2, reserve_cpu=4, generic={"gpu": 1}),
    ]
    assert nodes_of(nodes, services) == ["plain", "gpu", "gpu"]
    assert len(plan(nodes, services, strategy="binpack").pending) == 2


@pytest.mark.parametrize(("cpus_per_gpu", "expected"), [(1, "small"), (8, "large")])
def test_resources_needed_per_gpu_are_learned_from_running_tasks(cpus_per_gpu, expected):
    nodes = [
        node("first", cpus=8, generic={"gpu": 1}),
        node("small", cpus=8, generic={"gpu": 1}),
        node("large", cpus=32, generic={"gpu": 2}),
    ]
    train = service("train", reserve_cpu=cpus_per_gpu, generic={"gpu": 1}, constraints=on("first"))
    batch = service("batch", reserve_cpu=4, constraints=["node.hostname!=first"])
    assert nodes_of(nodes, [train, batch]) == ["first", expected]


def test_a_share_prefers_a_partly_used_unit_to_a_fuller_node():
    nodes = [node("one", generic={"gpu": 1}), node("four", generic={"gpu": 4})]
    first = service("first", generic={"gpu": 0.5}, constraints=on("four"))
    assert nodes_of(nodes, [first, service("second", generic={"gpu": 0.5})]) == ["four", "four"]


def test_a_task_that_accepts_any_model_leaves_the_model_that_others_require():
    nodes = [node(model, generic={"gpu": 2}, labels={"model": model}) for model in ("new", "old")]
    picky = {"generic": {"gpu": 1}, "constraints": ["node.labels.model==new"]}
    services = [service("a", **picky), service("any", generic={"gpu": 1}), service("b", **picky)]
    assert nodes_of(nodes, services) == ["new", "old", "new"]


def test_tasks_that_need_cpus_and_tasks_that_need_memory_share_nodes():
    nodes = placement.nodes(2, cpus=8, memory="8g")
    services = [
        service("cache", reserve_cpu=1, reserve_memory="2g", constraints=on("node-1")),
        service("encode", reserve_cpu=4, reserve_memory="1g", constraints=on("node-2")),
        service("solve", reserve_cpu=3, reserve_memory="1g"),
    ]
    assert nodes_of(nodes, services)[-1] == "node-1"
    assert nodes_of(nodes, services, "binpack")[-1] == "node-2"


def mixed_workload(seed):
    rng = random.Random(seed)
    nodes = [
        node(
            f"n{number}",
            cpus=rng.choice([16, 32]),
            memory="64g",
            generic={"gpu": rng.choice([0, 2, 2])},
            labels={"zone": number % 2},
        )
        for number in range(14)
    ]
    extras = [
        {},
        {},
        {},
        {"max_replicas_per_node": 1},
        {"preferences": ["spread=node.labels.zone"]},
        {"constraints": ["node.hostname!=n0"]},
        {"constraints": ["node.labels.zone==1"]},
        {"ports": ["80:80@host"]},
    ]
    services = [
        service(
            f"s{number}",
            replicas=rng.randint(1, 4),
            reserve_cpu=rng.choice([1, 6]),
            reserve_memory=rng.choice(["1g", "16g"]),
            generic=rng.choice([{}, {"gpu": 0.3}, {"gpu": 0.5}, {"gpu": 1}]),
            **rng.choice(extras),
        )
        for number in range(25)
    ]
    return nodes, services


def places(made):
    return sorted((one.service, one.slot, one.node, one.units) for one in made.assignments)


class ScoresEveryNode:
    """A built-in strategy without its caches: reading the slot makes each task a group."""

    by_shape = False

    def __init__(self, name):
        self.name = name

    def score(self, node, group):
        assert group.slot
        return STRATEGIES[self.name].score(node, group)


@pytest.mark.parametrize("name", [NAME, "binpack"])
@pytest.mark.parametrize("seed", range(4))
def test_cached_scores_choose_as_scoring_every_node_does(name, seed):
    nodes, services = mixed_workload(seed)
    expected = places(plan(nodes, services, strategy=ScoresEveryNode(name)))
    assert places(plan(nodes, services, strategy=name)) == expected
    assert places(plan(nodes, services, strategy=Weighted((name, 1)))) == expected


def test_a_new_scheduler_decides_as_one_that_has_seen_tasks_come_and_go():
    nodes, services = mixed_workload(0)
    fleet = placement.fleet(nodes, services[:12], strategy=NAME).settled()
    for old, new in zip(services, services[12:], strict=False):
        fleet = fleet.remove(old.name).settled()
        continued = places(fleet.deploy(new).plan)
        fleet = fleet.deploy(new)  # a second branch starts from a copy of the store
        assert places(fleet.plan) == continued

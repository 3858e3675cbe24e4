"""Affinity and anti-affinity constraints between services."""

from __future__ import annotations

from pyswarm.model.labels import NAMESPACE
from pyswarm.model.specs import Global, Placement
from pyswarm.scheduler import parse_plan
from support.reconciler_harness import ReconcilerHarness, make_spec


def on(*constraints: str) -> Placement:
    return Placement(constraints=constraints)


def nodes_of(world: ReconcilerHarness, service_id: str) -> list[str]:
    return sorted(task.node_id for task in world.live(service_id))


def test_affinity_places_tasks_only_beside_the_other_service() -> None:
    world = ReconcilerHarness(3)
    web = world.create(make_spec("web", replicas=2, placement=on("services==cache")))
    world.run(2)
    (first, _) = world.tasks(web)
    assert first.err == "no suitable node (scheduling constraints not satisfied on 3 nodes)"
    cache = world.create(make_spec("cache"))
    world.run(5)
    assert nodes_of(world, web) == nodes_of(world, cache) * 2
    world.remove(cache)  # those that run stay
    world.run(30)
    assert len(nodes_of(world, web)) == 2


def test_anti_affinity_applies_whichever_service_starts_first() -> None:
    world = ReconcilerHarness(2)
    web = world.create(make_spec("web", placement=on("services!=db")))
    world.run(5)
    db = world.create(make_spec("db", replicas=3))
    world.run(5)
    assert set(nodes_of(world, db)).isdisjoint(nodes_of(world, web))
    world.change(db, replicas=0)
    world.change(web, replicas=4)
    world.run(5)
    assert len(nodes_of(world, web)) == 4
    other = world.create(make_spec("db-2"))
    world.run(5)
    assert len(nodes_of(world, other)) == 1  # another name


def test_a_new_exclusion_replaces_the_tasks() -> None:
    """The scheduler reads it in the tasks, so they must all have it."""
    world = ReconcilerHarness(2)
    web = world.create(make_spec("web", replicas=2))
    db = world.create(make_spec("db"))
    world.run(5)
    world.change(web, placement=on("services != db"))
    world.run(60)
    assert len(nodes_of(world, web)) == 2
    assert set(nodes_of(world, db)).isdisjoint(nodes_of(world, web))


def test_a_global_service_follows_another_one() -> None:
    world = ReconcilerHarness(3)
    agent = world.create(make_spec("agent", mode=Global(), placement=on("services==cache")))
    world.run(2)
    assert world.tasks(agent) == []
    cache = world.create(make_spec("cache", replicas=2))
    world.run(5)
    assert nodes_of(world, agent) == nodes_of(world, cache)
    world.change(cache, replicas=3)
    world.run(5)
    assert nodes_of(world, agent) == ["n1", "n2", "n3"]


def test_affinity_accepts_short_names_within_a_stack() -> None:
    world = ReconcilerHarness(3)
    labels = {NAMESPACE: "shop"}
    cache = world.create(make_spec("shop_cache", labels=labels))
    web = world.create(make_spec("shop_web", labels=labels, placement=on("services==cache")))
    stranger = world.create(make_spec("web", placement=on("services==cache")))
    world.run(5)
    assert nodes_of(world, web) == nodes_of(world, cache)
    assert nodes_of(world, stranger) == []


def test_plans_respect_affinity() -> None:
    plan = parse_plan(
        {
            "nodes": [{"name": "a"}, {"name": "b"}, {"name": "c"}],
            "services": [
                {"name": "agent", "mode": "global", "constraints": ["services == cache"]},
                {"name": "web", "replicas": 4, "constraints": ["services == cache"]},
                {"name": "db", "constraints": ["services not in (cache, web)"]},
                {"name": "cache", "constraints": ["node.id != c"]},
                {"name": "lost", "constraints": ["services == nothing"]},
            ],
        }
    ).run()
    (place,) = (node for node, number in plan.counts("cache").items() if number)
    assert plan.counts("web")[place] == 4
    assert plan.counts("agent")[place] == 1
    assert not plan.counts("db")[place]
    assert "needs services == nothing" in plan.explain("lost")
    assert {one.service for one in plan.pending} == {"lost"}

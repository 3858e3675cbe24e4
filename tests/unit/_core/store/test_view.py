"""A view keeps one version of a store, and knows which later changes concern its reader."""

import pytest

from pyswarm._core.store.view import View
from pyswarm.model import NodeState, replace
from support.reconciler_harness import WHY, ReconcilerHarness, make_spec

WEB, DB = "service-web", "service-db"


@pytest.fixture
def world():
    world = ReconcilerHarness(2)
    world.create(make_spec("web", replicas=2))
    world.create(make_spec("db"))
    world.run(1)
    return world


def everything(store):
    return (
        list(store.tasks()),
        store.tasks_of_service(WEB),
        store.tasks_of_slot(WEB, 1),
        store.tasks_of_node("n1"),
        store.ids_with_prefix("service", "service-"),
        list(store.select_between("service", "a", "z")),
        store.in_creation_order("service", store.services()),
    )


def test_a_view_keeps_its_objects_and_indexes_while_the_store_changes(world):
    before = everything(world.store)
    with View(world.store) as view:
        tasks = view.tasks()
        first = next(tasks)
        world.change(WEB, image="app:2", replicas=3)
        world.turn(lambda tx: tx.delete("service", DB, WHY))
        world.create(make_spec("cache"))
        world.run(60)
        assert everything(view) == before
        assert [first, *tasks] == before[0]
    after = everything(world.store)
    assert after != before
    assert after == everything(type(world.store).restore(world.store.snapshot().chunks()))
    assert everything(view) == after


def test_a_correction_of_the_clock_does_not_change_a_view(world):
    before = everything(world.store)
    with View(world.store) as view:
        world.turn(lambda tx: tx.update(replace(tx.swarm, clock_steps=3600.0), WHY))
        assert everything(view) == before != everything(world.store)


def test_a_commit_copies_a_table_only_while_a_view_is_open(world):
    with View(world.store):
        world.change(WEB, replicas=3)
    table = world.store._tables["task"]
    with View(world.store):
        pass
    world.change(WEB, replicas=4)
    assert world.store._tables["task"] is table


@pytest.mark.parametrize(
    ("query", "concerned_by"),
    [
        (lambda view: view.service(WEB), {"web"}),
        (lambda view: view.by_name("service", "WEB"), {"web"}),
        (lambda view: view.by_name("service", "new"), {"new"}),
        (lambda view: view.tasks_of_service(DB), {"db"}),
        (lambda view: view.tasks_of_slot(DB, 1), {"db"}),
        (lambda view: view.node("n2"), {"node"}),
        (lambda view: view.tasks_of_node("n3"), set()),
        (lambda view: view.count("service"), {"web", "db", "new"}),
        (lambda view: view.fork(0.0).get("node", "n1"), {"node"}),
        (lambda view: view.services_using("secret", "key"), {"web", "db", "new"}),
    ],
)
def test_a_view_is_outdated_only_by_changes_of_what_was_read(world, query, concerned_by):
    changes = {
        "web": lambda: world.change(WEB, replicas=3),
        "db": lambda: world.change(DB, replicas=2),
        "new": lambda: world.create(make_spec("new")),
        "node": lambda: world.node("n2", state=NodeState.UNKNOWN),
    }
    for name, change in changes.items():
        with View(world.store) as view:
            query(view)
            assert not view.is_outdated()
            change()
            assert view.is_outdated() == (name in concerned_by), name

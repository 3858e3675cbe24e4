"""Explanations name the networking features that a task's node lacks."""

from __future__ import annotations

from pyswarm._base.steps import finish
from pyswarm._core.node.queries.explain import explain_service, explain_task
from pyswarm._core.store import Change, Store
from pyswarm.model import Node, TaskState, replace
from pyswarm.model.session import NO_OVERLAY_LABEL
from pyswarm.model.specs import NetworkAttachmentConfig
from support.reconciler_harness import WHY, ReconcilerHarness, make_spec


def test_explanation_names_missing_network_support() -> None:
    world = ReconcilerHarness(0)
    world.node("n1", engine={NO_OVERLAY_LABEL: "it needs root"})
    back = (NetworkAttachmentConfig(world.network("back").id),)
    for name, networks in (("on", back), ("off", ())):
        id = world.create(make_spec(name, networks=networks, replicas=1))
        world.run(5)
        [task] = world.live(id)
        told = "its node has no overlay networking: it needs root"
        found = finish(explain_task(world.store, task))
        assert found.lacks == (told if networks else "")
        assert (told in str(found)) is bool(networks)
        assert finish(explain_service(world.store, world.service(id))) == (found,)


def running_on_a_network():
    world = ReconcilerHarness(1)
    back = (NetworkAttachmentConfig(world.network("back").id),)
    id = world.create(make_spec(networks=back, replicas=1))
    world.run(5)
    return world, world.live(id)[0]


def test_the_error_of_a_task_is_shown_in_any_state() -> None:
    world, task = running_on_a_network()
    for state in (TaskState.ASSIGNED, TaskState.PREPARING, TaskState.READY, TaskState.STARTING):
        assert (
            finish(explain_task(world.store, replace(task, state=state, err="no way"))).note
            == "no way"
        )


def as_reported(thing):
    return replace(thing, attachments=()) if isinstance(thing, Node) else thing


def test_a_docker_swarm_is_not_blamed_for_addresses_that_it_does_not_report() -> None:
    world, task = running_on_a_network()
    mirror = Store()
    changes = {
        kind: {one.id: Change(kind, None, as_reported(one), WHY) for one in world.store.all(kind)}
        for kind in ("swarm", "node", "network", "service", "task")
    }
    mirror.mirror(world.store.version, world.now, changes)
    assert finish(explain_task(mirror, task)).lacks == ""

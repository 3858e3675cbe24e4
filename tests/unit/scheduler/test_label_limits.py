"""Waiting tasks are woken when a limit per label allows them."""

from __future__ import annotations

import pytest

from pyswarm import service_spec
from pyswarm.model import (
    Availability,
    Replicated,
    Service,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskState,
    replace,
)
from pyswarm.scheduler import Scheduler, parse_plan


def test_removing_a_node_frees_the_place_of_its_stopping_task() -> None:
    nodes = [{"name": name, "labels": {"zone": "a"}} for name in ("gone", "kept")]
    gone, kept = parse_plan({"nodes": nodes}).nodes
    scheduler = Scheduler()
    for node in (gone, kept):
        scheduler.upsert_node(node)
    labels = {"pyswarm.scheduling.max-replicas-per.zone": "1"}
    scheduler.upsert_service(Service("web", ServiceSpec("web", TaskSpec(), labels=labels)))
    waiting = Task("waiting", "web", TaskSpec(), slot=1, state=TaskState.PENDING)
    running = replace(waiting, id="old", slot=2, node_id=gone.id, state=TaskState.RUNNING)
    scheduler.upsert_task(replace(running, desired_state=TaskState.REMOVE))
    scheduler.upsert_task(waiting)
    assert [decision.placed for decision in scheduler.schedule(1.0)] == [False]
    scheduler.remove_node(gone.id)
    assert [decision.placed for decision in scheduler.schedule(2.0)] == [True]


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_gang_is_woken_when_a_zone_that_was_not_full_has_room_for_all(is_removed) -> None:
    nodes = [{"name": name, "labels": {"zone": "a"}} for name in ("drained", "kept")]
    drained, kept = parse_plan({"nodes": nodes}).nodes
    drained = replace(drained, spec=replace(drained.spec, availability=Availability.DRAIN))
    scheduler = Scheduler()
    for node in (drained, kept):
        scheduler.upsert_node(node)
    labels = {"pyswarm.scheduling.max-replicas-per.zone": "2", "pyswarm.scheduling.gang": "true"}
    spec = ServiceSpec("web", TaskSpec(), mode=Replicated(2), labels=labels)
    scheduler.upsert_service(Service("web", spec))
    old = Task("old", "web", TaskSpec(), slot=3, node_id=drained.id, state=TaskState.RUNNING)
    scheduler.upsert_task(replace(old, desired_state=TaskState.REMOVE))
    for slot in (1, 2):
        scheduler.upsert_task(Task(f"t{slot}", "web", old.spec, slot=slot, state=TaskState.PENDING))
    assert [decision.placed for decision in scheduler.schedule(1.0)] == [False, False]
    if is_removed:
        scheduler.remove_node(drained.id)
    else:
        scheduler.upsert_node(replace(drained, spec=replace(drained.spec, labels={"zone": "b"})))
    assert [decision.placed for decision in scheduler.schedule(2.0)] == [True, True]


def test_a_reservation_passes_to_an_earlier_slot_once_the_limit_allows_that_slot() -> None:
    nodes = [{"name": name, "cpus": 2, "labels": {"zone": "a"}} for name in ("drained", "kept")]
    drained, kept = parse_plan({"nodes": nodes}).nodes
    drained = replace(drained, spec=replace(drained.spec, availability=Availability.DRAIN))
    scheduler = Scheduler()
    for node in (drained, kept):
        scheduler.upsert_node(node)
    spec = service_spec("web", image="web", reserve_cpu=2, max_replicas_per={"zone": 1})
    scheduler.upsert_service(Service("web", spec))
    scheduler.upsert_service(Service("other", service_spec("other", image="other")))
    old = Task("old", "web", spec.task, slot=2, node_id=drained.id, state=TaskState.RUNNING)
    old = replace(old, desired_state=TaskState.SHUTDOWN)
    scheduler.upsert_task(old)
    scheduler.upsert_task(replace(old, id="stopping", service_id="other", node_id=kept.id))
    for slot in (1, 2):
        scheduler.upsert_task(
            Task(f"new-{slot}", "web", spec.task, slot=slot, state=TaskState.PENDING)
        )
    assert [new.id for _, new in scheduler.schedule(1.0) if new.reserved_on] == ["new-2"]
    scheduler.upsert_task(replace(old, state=TaskState.SHUTDOWN))
    assert [new.id for _, new in scheduler.schedule(2.0) if new.reserved_on] == ["new-1"]

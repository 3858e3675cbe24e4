"""A gang that loses a task is judged again, even if the loss frees no usable room."""

import pytest

from pyswarm import plan
from pyswarm.model import (
    Availability,
    Service,
    TaskOrigin,
    TaskState,
    UpdateState,
    UpdateStatus,
    replace,
)
from pyswarm.scheduler import Scheduler
from pyswarm.scheduler.tracking.reservations import room_of
from pyswarm.testing.placement import node, service


def test_a_gang_stops_when_its_task_on_a_drained_node_fails():
    nodes = [node("a", cpus=2), node("b", cpus=2)]
    spec = service("gang", reserve_cpu=2, replicas=2, gang=True)
    staying, leaving = (
        replace(one.task, state=TaskState.RUNNING) for one in plan(nodes, [spec]).assignments
    )
    scheduler = Scheduler()
    scheduler.upsert_service(Service(staying.service_id, spec))
    for one in nodes:
        availability = Availability.DRAIN if one.id == leaving.node_id else Availability.ACTIVE
        scheduler.upsert_node(replace(one, spec=replace(one.spec, availability=availability)))
    successor = replace(leaving, id="next", node_id="", state=TaskState.PENDING)
    for task in staying, leaving, successor:
        scheduler.upsert_task(task)
    assert [decision.new.id for decision in scheduler.schedule(1.0)] == ["next"]

    scheduler.upsert_task(replace(leaving, state=TaskState.FAILED))
    stopped = [one.new for one in scheduler.schedule(2.0) if one.new.id == staying.id]
    assert [task.desired_state for task in stopped] == [TaskState.SHUTDOWN]


def test_a_gang_of_unequal_tasks_is_placed_if_only_one_arrangement_fits():
    """Spreading the two small tasks would leave no room for the large one."""
    nodes = [node("a", cpus=2), node("b", cpus=2)]
    small, large = (service("gang", reserve_cpu=n, replicas=3, gang=True) for n in (1, 2))
    tasks = [one.task for one in plan(nodes, [small]).assignments]
    tasks[-1] = replace(tasks[-1], spec=large.task, spec_version=2)
    scheduler = Scheduler()
    scheduler.upsert_service(Service(tasks[0].service_id, large))
    for one in nodes:
        scheduler.upsert_node(one)
    for task in tasks:
        scheduler.upsert_task(replace(task, node_id="", state=TaskState.PENDING))
    placed = sorted((one.new for one in scheduler.schedule(1.0)), key=lambda task: task.slot)
    assert [(task.node_id, task.reserved_on) for task in placed] == [
        ("a", ""),
        ("a", ""),
        ("b", ""),
    ]


def stops_during_update(change, origin, filters=(), per_node=2):
    """Return whether a gang stops after it has lost a member during an update. The successor fits
    nowhere, because both nodes have been moved to one zone."""
    nodes = [
        node(name, cpus=4, memory="4G", labels={"zone": name}, generic={"gpu": 4}) for name in "ab"
    ]
    options = {
        "replicas": 2,
        "gang": True,
        "max_replicas_per": {"zone": 1},
        "max_replicas_per_node": per_node,
        "reserve_cpu": 2,
        "reserve_memory": "2G",
        "generic": {"gpu": 2},
        "constraints": ["node.labels.zone!=c"],
    }
    old, new = service("gang", **options), service("gang", **options | change)
    staying, lost = (one.task for one in plan(nodes, [old]).assignments)
    successor = replace(lost, id="next", node_id="", state=TaskState.PENDING, origin=origin)
    if origin is TaskOrigin.UPDATED:
        successor = replace(successor, replaces=lost.id)
    else:
        successor = replace(successor, kept_room=room_of(lost))
    scheduler = Scheduler(filters=filters)
    status = UpdateStatus(UpdateState.UPDATING)
    scheduler.upsert_service(Service(staying.service_id, new, update_status=status))
    for one in nodes:
        scheduler.upsert_node(replace(one, spec=replace(one.spec, labels={"zone": "a"})))
    scheduler.upsert_task(replace(staying, state=TaskState.RUNNING))
    scheduler.upsert_task(replace(successor, spec=new.task, spec_version=2))
    return any(one.new.desired_state is TaskState.SHUTDOWN for one in scheduler.schedule(1.0))


each_origin = pytest.mark.parametrize("origin", [TaskOrigin.RESTARTED, TaskOrigin.UPDATED])


@each_origin
@pytest.mark.parametrize(
    "change",
    [
        {"preferences": ["spread=node.labels.zone"]},
        {"constraints": []},
        {"reserve_cpu": 1},
        {"generic": {"gpu": 1}},
        {"max_replicas_per_node": 0},
    ],
    ids=str,
)
def test_an_incomplete_gang_stops_if_a_rollback_would_not_help(change, origin):
    assert stops_during_update(change, origin)


@each_origin
@pytest.mark.parametrize(
    "change",
    [
        {"constraints": ["node.labels.zone!=d"]},
        {"reserve_cpu": 3},
        {"reserve_memory": "3G"},
        {"generic": {"gpu": 3}},
        {"max_replicas_per_node": 1},
        {"platforms": ["linux/arm64"]},
        {"log_driver": "fluentd"},
    ],
    ids=str,
)
def test_an_incomplete_gang_awaits_the_rollback_of_a_stricter_spec(change, origin):
    assert not stops_during_update(change, origin)


def test_a_limit_per_node_is_stricter_than_no_limit():
    assert not stops_during_update({"max_replicas_per_node": 1}, TaskOrigin.UPDATED, per_node=0)


def test_any_new_spec_may_be_stricter_for_a_custom_filter():
    assert not stops_during_update(
        {"reserve_cpu": 1}, TaskOrigin.UPDATED, [lambda node, task: True]
    )

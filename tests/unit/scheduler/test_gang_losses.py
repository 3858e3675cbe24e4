"""A gang that loses a task is judged again, even if the loss frees no usable room."""

from pyswarm import plan
from pyswarm.model import Availability, Service, TaskState, replace
from pyswarm.scheduler import Scheduler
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

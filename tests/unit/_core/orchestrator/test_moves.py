"""Tasks that move: their successors run before they stop."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm.model.replace import replace
from pyswarm.model.settings.draining import DRAIN_ORDER
from pyswarm.model.settings.label_settings import PAUSE_AFTER
from pyswarm.model.specs import Placement, RestartPolicy, UpdateConfig
from pyswarm.model.states import Availability, NodeState, RestartCondition, TaskState, UpdateOrder
from support.reconciler_harness import WHY, Program, ReconcilerHarness, make_spec

START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST)


def least_running(world: ReconcilerHarness, service_id: str, seconds: int) -> int:
    """The fewest tasks that ran at once in this time, with a new leader every two seconds."""
    least = len(world.live(service_id))
    for step in range(10 * seconds):
        world.run(0.1)
        if step % 20 == 0:
            world.rebuild()
        least = min(least, len(world.live(service_id)))
    return least


def nodes_of(world: ReconcilerHarness, service_id: str) -> list[str]:
    return sorted(task.node_id for task in world.live(service_id))


def test_a_drain_leaves_no_gap_where_updates_start_first() -> None:
    world = ReconcilerHarness(3)
    steady = world.create(make_spec(replicas=3, update=START_FIRST))
    other = world.create(make_spec("other", replicas=3))
    world.run(5)
    world.node("n1", availability=Availability.DRAIN)
    assert least_running(world, steady, 5) == 3
    world.run(20)
    assert "n1" not in nodes_of(world, steady) + nodes_of(world, other)
    assert len(nodes_of(world, steady)) == len(nodes_of(world, other)) == 3
    assert world.status(steady) is None  # it is no update


def test_drain_order_label_selects_start_first_or_stop_first() -> None:
    world = ReconcilerHarness(2)
    first = world.create(make_spec(replicas=2))
    world.run(5)
    world.node("n1", availability=Availability.DRAIN, labels={DRAIN_ORDER: "start-first"})
    assert least_running(world, first, 10) == 2
    assert nodes_of(world, first) == ["n2", "n2"]
    second = world.create(make_spec("second", update=START_FIRST))
    world.run(5)
    world.node("n1", availability=Availability.ACTIVE, labels={})
    world.node("n2", availability=Availability.DRAIN, labels={DRAIN_ORDER: "stop-first"})
    assert least_running(world, second, 10) == 0
    assert nodes_of(world, second) == ["n1"]


def test_without_a_place_the_task_stays_until_there_is_one() -> None:
    world = ReconcilerHarness(1)
    service_id = world.create(make_spec(update=START_FIRST))
    world.run(5)
    world.node("n1", availability=Availability.DRAIN)
    world.run(100)
    assert nodes_of(world, service_id) == ["n1"]
    world.node("n2")
    world.run(5)
    assert nodes_of(world, service_id) == ["n2"]


def test_a_successor_that_fails_is_tried_again_later() -> None:
    world = ReconcilerHarness(2)
    service_id = world.create(make_spec(update=START_FIRST, placement=Placement()))
    world.run(5)
    (old,) = world.live(service_id)
    world.programs["app:1"] = Program(prepare=0.1, rejected=True)
    world.node(old.node_id, availability=Availability.DRAIN)
    world.run(30)
    assert old.id in [task.id for task in world.live(service_id)]
    tried = [task for task in world.tasks(service_id) if task.takes_over]
    assert 3 <= len(tried) <= 5 and tried[-1].failed_before >= 3
    world.programs.clear()
    world.run(60)
    assert nodes_of(world, service_id) == ["n2" if old.node_id == "n1" else "n1"]


def test_drained_node_failing_during_a_move_leaves_one_successor() -> None:
    world = ReconcilerHarness(2)
    world.programs["app:1"] = Program(start=3.0)
    service_id = world.create(make_spec(update=START_FIRST))
    world.run(5)
    (old,) = world.live(service_id)
    world.node(old.node_id, availability=Availability.DRAIN)
    world.run(1)
    world.node(old.node_id, state=NodeState.DOWN)
    world.run(10)
    wanted = [t for t in world.tasks(service_id) if t.desired_state is TaskState.RUNNING]
    assert len(wanted) == 1 and wanted[0].node_id != old.node_id


@pytest.mark.parametrize("comes_up", [True, False])
def test_drain_during_an_update_reuses_the_updates_task(comes_up: bool) -> None:
    """The update's task is its successor; only if that fails, it needs another one."""
    world = ReconcilerHarness(3)
    policy = RestartPolicy(RestartCondition.NONE)
    service_id = world.create(make_spec(update=START_FIRST, restart=policy))
    world.run(5)
    (old,) = world.live(service_id)
    world.programs["app:2"] = Program(prepare=2.0, rejected=not comes_up)
    world.node(old.node_id, availability=Availability.PAUSE)  # so the new task starts elsewhere
    world.change(service_id, image="app:2")
    world.run(1)
    world.node(old.node_id, availability=Availability.DRAIN)
    world.run(1.5)
    world.programs.clear()
    world.run(20)
    wanted = [t for t in world.tasks(service_id) if t.desired_state is TaskState.RUNNING]
    assert len(wanted) == 1 and wanted[0].node_id != old.node_id
    assert len(world.tasks(service_id)) == (2 if comes_up else 3)


# -- a rebalance


def mark(world: ReconcilerHarness, places: dict[str, str]) -> None:
    """Mark tasks to move, as a rebalance does. ``places`` maps task ids to their target nodes."""

    def work(tx: Any) -> None:
        for task_id, node_id in places.items():
            tx.update(replace(tx.task(task_id), move_to=node_id), WHY)

    world.turn(work)


def test_marked_tasks_move_in_the_steps_of_an_update() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = Program(start=1.0)
    service_id = world.create(make_spec(replicas=4, update=UpdateConfig(parallelism=2)))
    world.run(5)
    world.node("n2")
    mark(world, {task.id: "n2" for task in world.live(service_id)[:3]})
    most, least = 0, 4
    for step in range(100):
        world.run(0.1)
        if step % 15 == 0:
            world.rebuild()
        coming = [
            t for t in world.tasks(service_id) if t.takes_over and t.state < TaskState.RUNNING
        ]
        most, least = max(most, len(coming)), min(least, len(world.live(service_id)))
    assert (most, least) == (2, 4)
    assert nodes_of(world, service_id) == ["n1", "n2", "n2", "n2"]
    assert world.status(service_id) is None


def test_a_rebalance_stops_at_the_first_failure() -> None:
    world = ReconcilerHarness(1)
    first = world.create(make_spec(replicas=3))
    second = world.create(make_spec("second", replicas=2))
    world.run(5)
    world.node("n2")
    before = world.live(first)
    world.programs["app:1"] = Program(rejected=True)
    mark(world, {task.id: "n2" for task in [*before, *world.live(second)]})
    world.run(30)
    assert nodes_of(world, first) == ["n1"] * 3
    assert [task.id for task in world.live(first)] == [task.id for task in before]
    assert not any(task.move_to for task in world.live(first) + world.live(second))
    tried = [task for task in world.tasks() if task.takes_over]
    assert len(tried) <= 2  # one of each service, which began together
    assert world.status(first) is None


def test_rebalance_without_capacity_is_abandoned() -> None:
    world = ReconcilerHarness(2)
    service_id = world.create(make_spec(replicas=2, placement=Placement(max_replicas=1)))
    world.run(5)
    one, other = world.live(service_id)
    mark(world, {one.id: other.node_id})
    world.run(20)
    assert {task.id for task in world.live(service_id)} == {one.id, other.id}
    assert not any(task.move_to for task in world.live(service_id))


def test_losing_a_node_ends_the_rebalance() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = Program(prepare=5.0)
    service_id = world.create(make_spec(replicas=2))
    world.run(10)
    world.node("n2")
    mark(world, {task.id: "n2" for task in world.live(service_id)})
    world.run(1)
    world.forget_node("n2")
    world.run(30)
    assert nodes_of(world, service_id) == ["n1", "n1"]
    assert not any(task.move_to for task in world.live(service_id))


def test_moved_task_keeps_its_approved_spec() -> None:
    world = ReconcilerHarness(1)
    service_id = world.create(make_spec(replicas=3, labels={PAUSE_AFTER: "1"}))
    world.run(5)
    world.change(service_id, image="app:2")
    world.run(60)
    old = [task for task in world.live(service_id) if task.spec.container.image == "app:1"]
    assert len(old) == 2
    world.node("n2")
    mark(world, {old[0].id: "n2"})
    world.run(10)
    images = sorted(task.spec.container.image for task in world.live(service_id))
    assert (images, nodes_of(world, service_id)) == (
        ["app:1", "app:1", "app:2"],
        ["n1", "n1", "n2"],
    )

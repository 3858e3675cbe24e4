"""Replicated services: slots, scaling, and the choice of tasks to remove."""

from __future__ import annotations

import attrs
import pytest

from pyswarm.model.specs import LogDriver
from pyswarm.model.states import TaskState
from support.reconciler_harness import WHY, Program, ReconcilerHarness, RestartPolicy, make_spec


def slots(world: ReconcilerHarness, service_id: str) -> list[int]:
    return sorted(task.slot for task in world.live(service_id))


def test_creates_replicas_in_slots_from_one() -> None:
    world = ReconcilerHarness()
    service_id = world.create(make_spec(replicas=5))
    world.run(2)
    assert slots(world, service_id) == [1, 2, 3, 4, 5]
    assert world.turns < 6


def test_scale_up_fills_lowest_numbers_and_down_takes_the_loaded_nodes() -> None:
    world = ReconcilerHarness(3)
    service_id = world.create(make_spec(replicas=5))
    world.run(2)
    world.change(service_id, replicas=3)
    world.run(5)
    left = world.live(service_id)
    assert sorted(task.node_id for task in left) == ["n1", "n2", "n3"]
    assert len(world.tasks(service_id)) == 3, "no history of victims is kept"
    world.change(service_id, replicas=6)
    world.run(5)
    assert slots(world, service_id) == [1, 2, 3, 4, 5, 6]


def test_scale_to_zero_and_back() -> None:
    world = ReconcilerHarness()
    service_id = world.create(make_spec(replicas=2))
    world.run(2)
    world.change(service_id, replicas=0)
    world.run(5)
    assert world.tasks(service_id) == []
    world.change(service_id, replicas=1)
    world.run(5)
    assert slots(world, service_id) == [1]


def test_service_larger_than_one_turn_gets_all_its_tasks() -> None:
    world = ReconcilerHarness(changes_max=20)
    service_id = world.create(make_spec(replicas=30))
    world.run(5)
    assert slots(world, service_id) == list(range(1, 31))


def test_a_service_may_be_deleted_together_with_a_task_that_has_ended() -> None:
    world = ReconcilerHarness()
    service_id = world.create(make_spec(replicas=1))
    world.run(2)
    world.report(failed := world.live(service_id)[0], TaskState.FAILED)
    world.run(10)

    def delete(tx) -> None:
        tx.delete("task", failed.id, WHY)
        tx.delete("service", service_id, WHY)

    world.turn(delete)
    world.run(5)
    assert world.tasks(service_id) == []


def test_removed_service_leaves_nothing() -> None:
    world = ReconcilerHarness()
    service_id = world.create(make_spec(replicas=3))
    world.run(2)
    world.remove(service_id)
    assert {task.desired_state for task in world.tasks()} == {TaskState.REMOVE}
    world.run(5)
    assert world.tasks() == []


@pytest.mark.parametrize("state", ["running", "pending"])
def test_removed_task_is_made_again(state: str) -> None:
    world = ReconcilerHarness()
    service_id = world.create(make_spec(replicas=3))
    if state == "running":
        world.run(2)
    task = world.tasks(service_id)[1]
    world.turn(lambda tx: tx.delete("task", task.id, WHY))
    world.run(3)
    assert slots(world, service_id) == [1, 2, 3]


def test_exhausted_slot_restarts_when_a_failed_attempt_is_removed() -> None:
    world = ReconcilerHarness()
    world.programs["app:1"] = Program(ends_after=0.5, exit_code=1)
    policy = RestartPolicy(delay=0.5, max_attempts=1)
    service_id = world.create(make_spec(replicas=1, restart=policy))
    world.run(30)
    assert [str(task.state) for task in world.tasks(service_id)] == ["failed", "failed"]
    last = world.tasks(service_id)[-1]
    world.programs["app:1"] = Program()
    world.turn(lambda tx: tx.delete("task", last.id, WHY))
    world.run(30)
    assert slots(world, service_id) == [1]


def test_huge_replica_count_creates_only_one_turn_of_tasks_at_a_time() -> None:
    world = ReconcilerHarness(twins=False, changes_max=30)
    service_id = world.create(make_spec(replicas=2**62))
    assert slots_made(world, service_id) == list(range(1, 11))
    world.turn()
    assert slots_made(world, service_id) == list(range(1, 21))
    world.change(service_id, replicas=3)
    world.run(5)
    assert slots(world, service_id) == [1, 2, 3]


def slots_made(world: ReconcilerHarness, service_id: str) -> list[int]:
    return sorted(task.slot for task in world.tasks(service_id))


def test_a_task_gets_the_swarms_default_log_driver_only_if_its_service_names_none() -> None:
    world, default, own = ReconcilerHarness(1), LogDriver("syslog"), LogDriver("none")
    settings = attrs.evolve(world.store.swarm.spec, default_log_driver=default)
    world.turn(lambda tx: tx.change(tx.swarm, WHY, spec=settings))
    spec = make_spec("quiet")
    quiet = world.create(attrs.evolve(spec, task=attrs.evolve(spec.task, log_driver=own)))
    plain = world.create(make_spec("plain"))
    assert [world.tasks(one)[0].log_driver for one in (quiet, plain)] == [own, default]

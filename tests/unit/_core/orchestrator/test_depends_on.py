"""A new service whose tasks start after those of others."""

from __future__ import annotations

import attrs
import pytest

from pyswarm._core.orchestrator.depends_on import awaited_services
from pyswarm.model import GenericResource, Resources, replace
from pyswarm.model.specs import (
    ContainerSpec,
    GlobalJob,
    Healthcheck,
    ReplicatedJob,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.model.states import RestartCondition, TaskState
from support.reconciler_harness import WHY, Program, ReconcilerHarness, make_spec

SLOW = Program(prepare=5.0)
GPU = Resources(generic=(GenericResource("gpu", 1),))


def two(world: ReconcilerHarness) -> tuple[str, str]:
    world.programs["app:slow"] = SLOW
    db = world.create(make_spec("db", "app:slow"))
    return db, world.create(make_spec("web", replicas=2), after=((db, "started"),))


def test_tasks_are_prepared_and_start_once_the_other_runs() -> None:
    world = ReconcilerHarness()
    db, web = two(world)
    world.run(4)
    assert [task.state for task in world.tasks(web)] == [TaskState.READY] * 2
    world.run(2)
    assert [task.state for task in world.tasks(web)] == [TaskState.RUNNING] * 2
    assert world.tasks(web)[0].running_at > world.tasks(db)[0].running_at
    assert world.service(web).after == ()
    world.report(world.tasks(db)[0], TaskState.FAILED)
    world.change(web, replicas=3)
    world.run(1)
    assert len(world.live(web)) == 3, "only the first start waits"


def test_a_new_leader_and_an_update_keep_the_order() -> None:
    world = ReconcilerHarness()
    _, web = two(world)
    world.run(1)
    world.rebuild()
    world.change(web, image="app:2")
    world.run(3)
    assert world.live(web) == []
    world.run(60)
    images = [task.spec.container.image for task in world.live(web) if task.spec.container]
    assert images == ["app:2"] * 2


@pytest.mark.parametrize("condition", ["completed", "started"])
def test_a_job_is_waited_for_until_it_is_completed(condition: str) -> None:
    world = ReconcilerHarness()
    world.programs["app:slow"] = Program(ends_after=5.0)
    job = world.create(make_spec("job", "app:slow", mode=ReplicatedJob(1, 2)))
    web = world.create(make_spec("web"), after=((job, condition),))
    world.run(9)
    assert world.live(web) == []
    world.run(4)
    assert len(world.live(web)) == 1


@pytest.mark.parametrize("condition", ["running", "healthy"])
def test_a_running_job_meets_an_explicit_condition_from_the_move_to_format_13(condition) -> None:
    world = ReconcilerHarness()

    def move(format: int) -> None:
        world.turn(lambda tx: tx.update(replace(tx.swarm, format=format), WHY))

    move(12)
    job = world.create(make_spec("job", mode=ReplicatedJob(1, 1)))
    web = world.create(make_spec("web"), after=((job, condition),))
    world.run(60)
    assert [task.state for task in world.tasks(job)] == [TaskState.RUNNING]
    assert world.live(web) == []
    move(13)
    world.run(2)
    assert len(world.live(web)) == 1


def equip(world: ReconcilerHarness, node_id: str, resources: Resources) -> None:
    node = world.store.node(node_id)
    equipped = replace(node, description=attrs.evolve(node.description, resources=resources))
    world.turn(lambda tx: tx.update(equipped, WHY))


def gpu_job_and_dependant(world: ReconcilerHarness, **fields: object) -> tuple[str, str]:
    world.programs["app:slow"] = Program(ends_after=5.0)
    spec = make_spec("job", "app:slow", mode=GlobalJob(), **fields)
    needs = attrs.evolve(spec.task.resources, reservations=GPU)
    job = world.create(attrs.evolve(spec, task=attrs.evolve(spec.task, resources=needs)))
    return job, world.create(make_spec("web"), after=((job, "completed"),))


def test_a_global_job_is_not_waited_for_on_a_node_that_lacks_its_device() -> None:
    world = ReconcilerHarness(2)
    equip(world, "n1", GPU)
    job, web = gpu_job_and_dependant(world)
    world.run(4)
    assert world.live(web) == []
    world.run(4)
    assert {task.state for task in world.tasks(job)} == {TaskState.COMPLETE, TaskState.PENDING}
    assert len(world.live(web)) == 1


def test_a_global_job_has_not_completed_if_it_failed_on_a_node_that_lost_its_device() -> None:
    world = ReconcilerHarness(2)
    equip(world, "n1", GPU)
    equip(world, "n2", GPU)
    job, web = gpu_job_and_dependant(world, restart=RestartPolicy(RestartCondition.NONE))
    world.run(1)
    equip(world, "n2", Resources())
    world.run(10)
    assert {task.state for task in world.tasks(job)} == {TaskState.COMPLETE, TaskState.REJECTED}
    assert world.live(web) == []


@pytest.mark.parametrize("change", ["removed", "scaled to nothing"])
def test_dependency_that_can_never_be_met_is_not_awaited(change: str) -> None:
    world = ReconcilerHarness()
    db, web = two(world)
    if change == "removed":
        world.remove(db)
    else:
        world.change(db, replicas=0)
    world.run(1)
    assert len(world.live(web)) == 2


@pytest.mark.parametrize(("condition", "starts"), [("started", 2), ("healthy", 0)])
def test_a_task_that_is_starting_is_not_healthy_yet(condition: str, starts: int) -> None:
    world = ReconcilerHarness()
    world.programs["app:slow"] = Program(start=30.0)
    container = ContainerSpec("app:slow", healthcheck=Healthcheck(("CMD", "true")))
    db = world.create(ServiceSpec("db", TaskSpec(container=container)))
    web = world.create(make_spec("web", replicas=2), after=((db, condition),))
    world.run(2)
    world.report(world.tasks(db)[0], TaskState.STARTING)
    world.run(2)
    assert len(world.live(web)) == starts


def test_an_ordered_deployment_waits_for_a_task_of_a_jobs_current_run() -> None:
    world = ReconcilerHarness()
    world.programs["app:slow"] = Program(prepare=5.0, ends_after=1.0)
    job = world.create(make_spec("job", "app:slow", mode=ReplicatedJob(1, 1)))
    after = ((job, "started", world.service(job).spec_version),)
    web = replace(world.service(world.create(make_spec("web"))), ordered_after=after)
    world.run(4)
    assert awaited_services(world.store, web) == [job]
    world.run(4)
    assert awaited_services(world.store, web) == []


def test_a_task_of_a_jobs_earlier_run_does_not_count_as_running_in_an_ordered_deployment() -> None:
    world = ReconcilerHarness()
    world.programs |= {"app:1": Program(ends_after=1.0), "app:slow": SLOW}
    job = world.create(make_spec("job", mode=ReplicatedJob(1, 1)))
    world.run(2)
    world.change(job, image="app:slow")
    after = ((job, "running", world.service(job).spec_version),)
    web = replace(world.service(world.create(make_spec("web"))), ordered_after=after)
    world.run(4)
    assert awaited_services(world.store, web) == [job]
    world.run(4)
    assert awaited_services(world.store, web) == []

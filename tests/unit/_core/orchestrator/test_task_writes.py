"""What follows when a single task is created or assigned."""

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.restart import Restarts
from pyswarm._core.orchestrator.slot import change_slot
from pyswarm._core.orchestrator.task import new_task
from pyswarm.model import NodeState, PortConfig, ReplicatedJob, TaskState, replace
from support.reconciler_harness import WHY, ReconcilerHarness, make_spec


def with_one_task(**fields):
    world = ReconcilerHarness(reconcilers=[Restarts])
    service = world.service(world.create(make_spec(**fields)))
    return world, world.turn(lambda tx: tx.create(new_task(tx, service, Rng(7), slot=1), WHY))


def test_a_new_task_asks_for_the_ports_that_are_not_allocated_yet():
    _, task = with_one_task(ports=[PortConfig(80, 8080)])
    assert task.endpoint.spec.ports == (PortConfig(80, 8080),)


def test_a_task_that_is_assigned_to_a_lost_node_is_replaced():
    world, task = with_one_task()
    world.node("n1", state=NodeState.DOWN)
    world.turn(lambda tx: tx.change(task, WHY, node_id="n1", state=TaskState.ASSIGNED))
    assert world.store.task(task.id).desired_state is TaskState.SHUTDOWN
    assert len(world.tasks(slot=1)) == 2


def test_the_runs_of_a_job_share_a_slot_without_competing():
    world, task = with_one_task(mode=ReplicatedJob())
    later = replace(task, id="later", job_iteration=1)
    world.turn(lambda tx: change_slot(tx, WHY, create=later))
    assert not world.store.task("later").incumbent

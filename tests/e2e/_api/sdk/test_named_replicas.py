"""``scale(n, remove=[task])`` removes the named replicas, and touches no other."""

from __future__ import annotations

import pytest

from pyswarm import Converged, Scale
from pyswarm.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.model import TaskState, UpdateState
from pyswarm.testing import LocalSwarm
from support.swarms import IMAGES

pytestmark = pytest.mark.long


def local_swarm(managers: int = 1, workers: int = 1) -> LocalSwarm:
    return LocalSwarm(managers, workers, images=IMAGES, virtual_time=True)


async def started(cluster, replicas: int = 4, **options):
    """Return a new service, and its tasks in the order of their slots."""
    web = await cluster.services.create("web", image="sleeper", replicas=replicas, **options)
    await web.wait_converged(check=False)
    return web, await running(web)


async def running(service):
    return sorted(await service.running(), key=lambda task: task.slot)


@pytest.mark.parametrize(
    "options", [{}, {"gang": True}, {"max_unavailable": 0}, {"sticky": True}], ids=str
)
async def test_the_named_replicas_go_in_the_commit_of_the_new_count(options) -> None:
    async with local_swarm(3, 0) as swarm:
        leader = await swarm.leader()
        cluster = next(manager for manager in swarm.managers if manager is not leader)
        web, (first, second, *others) = await started(cluster, **options)
        plan = await cluster.plan(Scale("web", 2, remove=[first.id, "web.2"]))
        assert {task.id for task in plan.stopped} == {first.id, second.id}
        async with cluster.events() as events:
            await web.scale(2, remove=[first, "web.2", first.id])
            changed = []
            async for event in events:
                changed.append(event.new)
                if event.is_last:
                    break
        assert {obj.id for obj in changed} == {web.id, first.id, second.id}
        await swarm.stop(await swarm.leader())
        await swarm.restart(swarm.name_of(leader))
        await swarm.advance(60)
        assert [task.slot for task in await running(web)] == [3, 4]
        assert {task for task in others if task.node_id != leader.node_id} <= {*await running(web)}
        await web.scale(4).wait_converged()
        assert [task.slot for task in await running(web)] == [1, 2, 3, 4]


async def test_scale_and_plan_take_handles_and_the_tasks_of_an_outcome() -> None:
    async with local_swarm(1, 0) as swarm:
        web, (first, second, kept) = await started(swarm["node-1"], 3)
        (task,) = (task for task in (await web.wait_converged()).tasks if task.slot == 1)
        plan = await swarm["node-1"].plan(Scale("web", 1, remove=[task, second]))
        assert {task.id for task in plan.stopped} == {first.id, second.id}
        with pytest.raises(InvalidArgument, match="list of tasks"):
            Scale("web", 2, remove="web.1")
        await web.scale(1, remove=[task, second])
        assert await running(web) == [kept]


async def test_a_task_that_has_exited_still_names_its_replica() -> None:
    """Dask closes a worker before it scales down, so the swarm may have restarted it by then."""
    async with local_swarm(1, 0) as swarm:
        web = await swarm["node-1"].services.create("web", image="finisher", replicas=2)
        await swarm.advance(7)
        ended = min(await web.tasks(slot=1), key=lambda task: task.created_at)
        assert ended.state is TaskState.COMPLETE and len(await web.tasks(slot=1)) > 1
        await web.scale(1, remove=[ended])
        await swarm.advance(30)
        assert {task.slot for task in await web.tasks()} == {2}


async def test_a_pending_replica_and_one_on_a_lost_node_can_be_named() -> None:
    async with local_swarm() as swarm:
        cluster = swarm["node-1"]
        web, _ = await started(cluster, 3, max_replicas_per_node=1)
        (pending,), (lost,) = await web.tasks(state="pending"), await web.tasks(node="node-2")
        kept = await web.tasks(node="node-1")
        await swarm.crash("node-2")
        await swarm.advance(60)
        await web.scale(1, remove=[pending, lost])
        assert await web.tasks(desired_state="running") == kept


async def test_a_higher_count_replaces_the_replica_and_a_stale_handle_spares_the_new_one() -> None:
    async with local_swarm() as swarm:
        web, (first, second) = await started(swarm["node-1"], 2)
        await web.scale(2, remove=[first])
        for _ in range(2):  # while it stops, and when it is gone
            with pytest.raises(NotFound, match=first.id):
                await web.scale(1, remove=[first])
            await swarm.advance(5)
        new, kept = await running(web)
        assert (new.slot, kept) == (1, second) and new != first


async def test_a_paused_update_stays_paused_and_its_rollback_keeps_the_count() -> None:
    async with local_swarm() as swarm:
        web, tasks = await started(swarm["node-1"], update_monitor=5)
        await web.update(image="failer")
        await swarm.advance(20)
        assert (await web.refresh()).update_status.state is UpdateState.PAUSED
        first, *others = (task for task in await running(web) if task in tasks)
        await web.scale(3, remove=[first])
        await swarm.advance(60)
        assert (await web.refresh()).update_status.state is UpdateState.PAUSED
        assert [task for task in await running(web) if task in tasks] == others
        assert isinstance(await web.rollback().wait_converged(), Converged)
        assert len(await running(web)) == 3 and {*others} < {*await running(web)}


@pytest.mark.parametrize("order", ["start-first", "stop-first"])
async def test_an_update_completes_without_the_replica_that_it_was_replacing(order: str) -> None:
    async with local_swarm() as swarm:
        web, tasks = await started(swarm["node-1"], update_order=order, update_delay=5)
        await web.update(image="reader")
        (new,) = (task for task in await web.tasks() if task not in tasks)
        await web.scale(3, remove=[new])
        await swarm.advance(120)
        assert (await web.refresh()).update_status.state is UpdateState.COMPLETED
        assert {task.slot for task in await web.tasks()} == {1, 2, 3, 4} - {new.slot}
        assert {task.spec.container.image for task in await web.running()} == {"reader"}


async def test_a_refused_call_changes_nothing() -> None:
    async with local_swarm() as swarm:
        services = swarm["node-1"].services
        web, tasks = await started(swarm["node-1"], gang=True)
        job = await services.create("job", image="sleeper", mode="replicated-job", replicas=2)
        foreign, _ = await job.tasks()
        for count, remove, error, message in (
            (2, tasks[:1], FailedPrecondition, "3 replicas that are not named"),
            (4, tasks[:1], FailedPrecondition, "gang"),
            (2, [tasks[0], foreign], InvalidArgument, "not a task of service web"),
            (2, [tasks[0], "web.9"], NotFound, "web.9"),
            (3, tasks[0], InvalidArgument, "list"),
            (3, "web.1", InvalidArgument, "list"),
            (3, [1], InvalidArgument, "task"),
        ):
            with pytest.raises(error, match=message):
                await web.scale(count, remove=remove)
        with pytest.raises(InvalidArgument, match="only replicated services"):
            await job.scale(1, remove=[foreign])
        assert (await web.refresh()).spec.mode.replicas == 4 and await running(web) == tasks

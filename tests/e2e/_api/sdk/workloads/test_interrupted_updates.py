"""An update monitors the replacement of a new task that was drained, preempted or lost."""

from contextlib import asynccontextmanager

import pytest
import trio

from campaigns.update_table.world import open_world

ON_WORKERS = {"image": "app", "constraints": ["node.role==worker"]}


@pytest.fixture(autouse=True)
def crash_late(monkeypatch):
    monkeypatch.setattr("campaigns.update_table.world.CRASH_S", 25)


@asynccontextmanager
async def releasing(name, **options):
    """Yield a service whose first new task has run for 7 of its 30 monitored seconds."""
    options = {"update_failure_action": "rollback", **ON_WORKERS, **options}
    async with open_world(1) as world:
        web = await world.cluster.services.create("web", env={"V": "v1"}, **options)
        await trio.sleep(1)
        await web.update(env={"V": name})
        await trio.sleep(7)
        yield world, web


async def first_node(world, web):
    task = min(await web.running(), key=lambda task: task.slot)
    return await world.cluster.nodes.get(task.node_id)


async def state_after(seconds, web):
    await trio.sleep(seconds)
    return str((await web.refresh()).update_status.state)


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
async def test_a_crash_after_two_drains_starts_the_rollback(order):
    async with releasing("bad") as (world, web):
        for _ in range(2):
            await (node := await first_node(world, web)).drain(order=order)
            await trio.sleep(15)
            await node.update(availability="active")
        assert await state_after(20, web) == "rollback_completed"
        assert world.outcome() == "1v1"


async def test_a_crash_after_the_loss_of_a_node_starts_the_rollback():
    async with releasing("bad", restart_delay=20) as (world, web):
        await world.swarm.crash((await first_node(world, web)).hostname)
        assert await state_after(70, web) == "rollback_completed"


async def test_an_update_waits_for_its_only_task_while_that_is_preempted():
    async with releasing("bad", reserve_cpu=0.5) as (world, web):
        cpus = (await first_node(world, web)).description.resources.nano_cpus / 1e9
        urgent = await world.cluster.services.create(
            "urgent", env={"V": "v9"}, replicas=2, reserve_cpu=cpus, priority=5, **ON_WORKERS
        )
        assert await state_after(40, web) == "updating"
        await urgent.remove()
        assert await state_after(40, web) == "rollback_completed"


async def test_a_drained_canary_is_not_offered_for_approval_before_it_crashes():
    async with releasing("bad", replicas=2, pause_after=1) as (world, web):
        await (await first_node(world, web)).drain()
        assert await state_after(40, web) == "rollback_completed"
        assert world.outcome() == "2v1"


async def test_a_replacement_without_room_does_not_hold_up_a_tested_release():
    async with releasing("v2", replicas=2, max_replicas_per_node=1) as (world, web):
        await (await first_node(world, web)).update(availability="drain")
        assert await state_after(30, web) == "completed"


async def test_a_slot_that_has_passed_its_monitoring_is_not_monitored_again():
    async with releasing("v2", update_delay=40) as (world, web):
        await trio.sleep(25)
        world.is_down = True
        await (await first_node(world, web)).drain()
        assert await state_after(55, web) == "completed"


async def test_the_time_for_which_a_slot_had_no_task_does_not_count_as_monitored():
    async with releasing("bad", mode="global", update_delay=200) as (world, web):
        newest = max(await web.running(), key=lambda task: task.created_at)
        node = await world.cluster.nodes.get(newest.node_id)
        await node.update(availability="drain")
        await trio.sleep(40)
        await node.update(availability="active")
        assert (await state_after(40, web)).startswith("rollback")


async def test_an_update_that_ignores_failures_waits_for_no_replacement():
    async with releasing("v2", update_failure_action="continue") as (world, web):
        await (await first_node(world, web)).drain()
        assert await state_after(25, web) == "completed"

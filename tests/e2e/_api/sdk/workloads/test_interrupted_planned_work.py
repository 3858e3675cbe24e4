"""Planned work while somebody else changes its nodes."""

import pytest
import trio

from pyswarm.errors import DeadlineExceeded, FailedPrecondition
from pyswarm.model import Availability
from support.planned_work import converged, running

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    "budget, order, rolls_back", [(1, "stop-first", False), (0, "start-first", True)]
)
async def test_paused_nodes_catch_up_with_a_global_service_within_its_budget(
    budget, order, rolls_back
):
    async with running("a1", "b1", "c1") as world:
        await world.cluster.node.drain()
        agent = await world.create(mode="global", max_unavailable=budget, update_order=order)
        if rolls_back:
            await agent.update(env_add="MODE=fast")
            await trio.sleep(20)
        old, paused = set(world.serving), [world.nodes["a1"], world.nodes["b1"]]
        for node in paused:
            await node.pause()
        await (agent.rollback() if rolls_back else agent.update(env_add="MODE=fast"))
        await trio.sleep(20)
        for node in paused:
            await node.activate()
        await trio.sleep(30)
        assert (world.fewest, len(world.serving)) == (3 - budget, 3)
        assert old.isdisjoint(world.serving)
        state = (await agent.refresh()).update_status.state
        assert str(state) == "rollback_" * rolls_back + "completed"
        assert not await world.cluster.check()


@pytest.mark.parametrize("taints", [False, True])
async def test_a_rebalance_begins_no_more_moves_from_a_node_that_is_paused_meanwhile(taints):
    async with running("a1", "b1") as world:
        await world.nodes["b1"].pause()
        web = await world.create(replicas=6)
        await world.nodes["b1"].activate()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.cluster.rebalance)
            await trio.sleep(1)
            await (world.nodes["a1"].taint("gpu") if taints else world.nodes["a1"].pause())
        await converged(web)
        await trio.sleep(2 * world.stop_s)
        assert world.zones() == {"a": 5, "b": 1}


async def test_a_drain_says_that_it_waits_for_a_replacement_that_fails():
    async with running("a1", "b1") as world:
        web = await world.create(replicas=2, update_order="start-first")
        await web.update(image="missing")
        await trio.sleep(5)
        with pytest.raises(DeadlineExceeded, match=r"its replacement runs.*failed.*missing"):
            await world.nodes["b1"].drain(wait=True, timeout=20)
        await world.nodes["b1"].drain(force=True, wait=True, timeout=20)


async def test_an_abandoned_maintenance_does_not_outlast_the_drain_that_replaced_it():
    async with running("a1") as world:
        node = world.nodes["a1"]
        async with node.maintenance():  # stands for a process that has died
            await node.drain()
            await node.activate()
            async with node.maintenance():
                pass
            assert node.availability is Availability.ACTIVE


async def test_many_maintenances_can_begin_and_end_at_once():
    async with running("a1") as world:

        async def maintain():
            async with (await world.cluster.nodes.get("a1")).maintenance():
                await trio.sleep_until(end)

        before, end = world.nodes["a1"].spec, trio.current_time() + 5
        async with trio.open_nursery() as nursery:
            for _ in range(16):
                nursery.start_soon(maintain)
        assert (await world.nodes["a1"].refresh()).spec == before


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
async def test_a_maintenance_does_not_spread_a_version_whose_update_has_paused(order):
    async with running("a1", "b1") as world:
        web = await world.create(replicas=2, update_order=order, max_unavailable=2)
        await web.update(image="missing")
        await trio.sleep(5)
        (second,) = [task for task in await web.running() if task.slot == 2]
        before = len(world.serving)
        async with (await world.cluster.nodes.get(second.node_id)).maintenance(timeout=20):
            await trio.sleep(5)
        assert len(world.serving) == before
        await web.update(image="app", env_add="MODE=fast")
        await converged(web)
        assert not await world.cluster.check()


@pytest.mark.parametrize("options", [{"gang": True}, {"update_order": "start-first"}])
async def test_an_update_ends_when_the_node_meets_the_new_constraint_again(options):
    async with running("a1", "b1") as world:
        web = await world.create(replicas=2, reserve_cpu=4, max_unavailable=1, **options)
        await web.update(constraint_add="node.labels.zone!=old")
        await world.nodes["a1"].label(zone="old")
        await trio.sleep(5)
        await world.nodes["a1"].label(zone="a")
        await trio.sleep(5)
        await converged(web)
        assert world.fewest is None


async def test_the_update_of_a_gang_continues_when_a_full_node_takes_tasks_again():
    async with running("a1", "b1") as world:
        web = await world.create(replicas=2, reserve_cpu=4, max_unavailable=1, gang=True)
        await world.nodes["a1"].pause()
        await web.update(env_add="MODE=fast")
        await trio.sleep(10)
        await world.nodes["a1"].activate()
        await converged(web)
        assert world.fewest == 1


async def test_a_drain_says_that_it_waits_for_a_replacement_that_is_slow_to_start():
    async with running("a1", "b1") as world:
        await world.create(replicas=2, update_order="start-first")
        with pytest.raises(DeadlineExceeded, match=r"replacement of web\.\d runs: it is starting"):
            await world.nodes["a1"].drain(wait=True, timeout=1)


async def test_a_drain_expects_no_room_from_a_rebalance_that_waits_for_the_drain():
    async with running("a1", "a2", "b1") as world:
        await world.nodes["a2"].pause()
        options = {"max_unavailable": 0, "update_order": "start-first"}
        await world.create(replicas=4, max_replicas_per={"zone": 2}, **options)
        await world.nodes["a2"].activate()
        await world.nodes["b1"].drain()
        with pytest.raises(DeadlineExceeded):
            await world.cluster.rebalance(timeout=1)
        with pytest.raises(FailedPrecondition, match="max replicas per zone"):
            await world.nodes["b1"].drain(wait=True, timeout=20)


async def test_an_update_says_that_it_waits_for_a_slot_that_a_maintenance_has_emptied():
    async with running("a1", "b1") as world:
        web = await world.create(replicas=2, max_replicas_per_node=1)
        async with world.nodes["a1"].maintenance():
            await web.update(env_add="MODE=fast")
            outcome = await web.wait_converged(timeout=20, check=False)
            assert "the update waits for the update parallelism" in outcome.reason
        await converged(web)

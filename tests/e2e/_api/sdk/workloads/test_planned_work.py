"""Budgets, graceful drains, limits per zone and clean stops, as an application sees them."""

import pytest
import trio

from pyswarm import Blocked, Drain, NodeHandle
from pyswarm.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, Unavailable
from pyswarm.model import Availability, TaskState
from pyswarm.testing import LocalSwarm
from support.planned_work import CHECK, converged, running

pytestmark = pytest.mark.long


@pytest.mark.parametrize("budget, fewest", [(2, 6), ("25%", 6), ("5%", 7)])
async def test_an_update_and_two_drains_share_one_budget(budget, fewest):
    async with running("a1", "b1", "c1") as world:
        web = await world.create(replicas=8, max_unavailable=budget, update_parallelism=4)
        await web.update(env_add="MODE=fast")
        await world.nodes["a1"].update(availability="drain")
        await world.nodes["b1"].drain(wait=True)
        await converged(web)
        assert (world.fewest, world.zones()) == (fewest, {"c": 8})


async def test_maintenance_paces_a_service_by_its_parallelism_beside_its_update():
    async with running("a1", "b1") as world:
        web, node = await world.create(replicas=6), world.nodes["a1"]
        await node.update(availability="pause", labels={"pyswarm.drain.order": "start-first"})
        before = node.spec
        async with trio.open_nursery() as nursery:

            async def update():
                await trio.sleep(1)
                await web.update(env_add="MODE=fast")

            nursery.start_soon(update)
            async with node.maintenance(timeout="10m"):
                assert "a1" not in world.alive.values()
        await converged(web)
        assert (world.fewest, world.most, node.spec) == (5, 6, before)


async def test_a_drain_that_waits_says_so_and_can_be_forced():
    async with running("a1", "b1", "c1") as world:
        db = await world.create(replicas=3, max_unavailable=1, max_replicas_per={"zone": 1})
        await world.nodes["a1"].drain(wait=True)
        waits = "the drain of b1 waits for the budget max_unavailable: 1 of 3 replicas"
        assert waits in str(await world.cluster.plan(drain="b1"))
        with pytest.raises(DeadlineExceeded, match=waits):
            async with world.nodes["b1"].maintenance(timeout=20):
                pytest.fail("the node is not empty")
        assert world.nodes["b1"].availability is Availability.ACTIVE
        await world.nodes["b1"].drain()
        explained = str(await world.cluster.explain(db))
        assert waits in explained and "zone=c, where max_replicas_per allows" in explained
        assert waits in str(await db.progress())
        await world.nodes["b1"].drain(force=True, wait=True)
        await world.nodes["b1"].activate()
        assert world.zones() == {"c": 1} and world.nodes["b1"].labels == {"zone": "b"}


async def test_a_budget_of_zero_warns_and_blocks_until_it_is_removed():
    async with running("a1", "b1") as world:
        web = await world.create(replicas=2, max_unavailable=0)
        assert "will wait for ever" in web.warnings[0]
        with pytest.raises(FailedPrecondition, match="at most 0 may be"):
            async with world.nodes["a1"].maintenance():
                pytest.fail("the node is not empty")
        await web.update(env_add="MODE=fast")
        outcome = await web.wait_converged(timeout=60, check=False)
        assert isinstance(outcome, Blocked) and "the update waits for the budget" in outcome.reason
        await web.update(max_unavailable=None)
        await converged(web)


async def test_a_broken_version_is_rolled_back_although_it_uses_up_the_budget():
    async with running("a1") as world:
        web = await world.create(replicas=4, max_unavailable=1, update_failure_action="continue")
        await web.update(image="missing")
        await world.swarm.advance(20)
        assert len(world.serving) == 3
        await web.rollback()
        await converged(web)
        assert world.fewest == 3


async def test_a_limit_per_zone_lets_a_start_first_update_finish():
    async with running("a1", "a2", "b1", "c1") as world:
        options = {"max_replicas_per": {"zone": 1}, "update_order": "start-first"}
        db = await world.create(replicas=3, max_unavailable=0, update_parallelism=2, **options)
        assert not db.warnings
        await db.update(force=True)
        await converged(db)
        await world.swarm.advance(5)
        assert (world.fewest, world.zones()) == (3, {"a": 1, "b": 1, "c": 1})


async def test_a_gang_with_a_budget_leaves_a_node_only_when_it_has_room():
    async with running("a1", "b1") as world:
        gang = await world.create(replicas=2, reserve_cpu=4, gang=True, max_unavailable=1)
        with pytest.raises(FailedPrecondition, match="replacement cannot be placed"):
            await world.nodes["a1"].drain(wait=True)
        await world.swarm.join("c1")
        await world.swarm.advance(20)
        await converged(gang)
        assert (world.fewest, world.most, world.zones()) == (1, 2, {"b": 1, "c": 1})


async def test_a_drain_stops_the_whole_gang_if_its_member_is_not_restarted():
    async with running("a1", "b1") as world:
        await world.create(replicas=2, gang=True, restart_condition="none")
        await world.nodes["a1"].drain(wait=True)
        await world.swarm.advance(5)
        assert not world.alive


async def test_a_drained_member_of_a_gang_keeps_its_spec_while_an_update_fits_nowhere():
    async with running("a1", "b1", "c1") as world:
        gang = await world.create(replicas=2, reserve_cpu=4, gang=True)
        await gang.update(reserve_cpu=5)
        for name in ("a1", "b1"):
            async with world.nodes[name].maintenance(timeout=60):
                await world.swarm.advance(10)
                assert len(world.serving) == 2


@pytest.mark.parametrize("how", ["stop", "drain"])
async def test_a_replacement_starts_as_soon_as_a_slow_task_has_stopped(how):
    async with running("a1", "b1") as world:
        world.stop_s = 100
        await world.create(stop_grace_period="3m")
        await (world.swarm.stop("a1") if how == "stop" else world.nodes["a1"].drain(wait=True))
        await world.swarm.advance(1)
        assert (world.most, list(world.alive.values())) == (1, ["b1"])
        world.stop_s = 0


async def test_a_clean_stop_leaves_a_sticky_slot_for_its_node():
    async with running("a1", "b1") as world:
        web = await world.create(sticky=True)
        await world.swarm.stop("a1")
        assert len(await web.tasks()) == 1


@pytest.mark.parametrize(
    "options",
    [
        {"max_unavailable": -1},
        {"max_unavailable": True},
        {"max_unavailable": "101%"},
        {"max_unavailable": 1, "mode": "replicated-job"},
        {"labels": {"pyswarm.max-unavailable": "many"}},
        {"labels": {"pyswarm.max_unavailable": "1"}},
        {"max_replicas_per": {"zone": 0}},
        {"max_replicas_per": {"node.labels.zone": 1}},
        {"max_replicas_per": {"zone": 1}, "mode": "global"},
        {"labels": {"pyswarm.scheduling.max-replicas-per.zone": "one"}},
    ],
)
async def test_a_wrong_budget_or_limit_is_refused(options):
    async with running() as world:
        with pytest.raises(InvalidArgument, match=r"max.(unavailable|replicas.per)"):
            await world.cluster.services.create("web", image="app", **options)


@pytest.mark.parametrize("role", ["leader", "follower", "worker"])
async def test_a_slow_task_of_a_stopping_node_delays_only_its_own_replacement(role):
    started = []

    async def app(task):
        started.append(task.service_name)
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(30 if task.service_name == "slow" else 0)

    async with LocalSwarm(3, 1, images={"app": app}, virtual_time=True, seed=1) as swarm:
        leader = await swarm.leader()
        follower = next(node for node in swarm.managers if node is not leader)
        stopped = {"leader": leader, "follower": follower, "worker": swarm["node-4"]}[role]
        here = {"affinities": {f"node.id=={stopped.node_id}": 1}, "stop_grace_period": 60}
        for name in ("slow", "quick"):
            await (await leader.services.create(name, image="app", **here)).wait_converged()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(swarm.stop, stopped)
            await trio.sleep(4)
            assert started[2:] == ["quick"]
        await swarm.advance(1)
        assert started[2:] == ["quick", "slow"]


@pytest.mark.parametrize("is_drained", [False, True])
@pytest.mark.parametrize("order", [None, "start-first"])
async def test_the_last_of_overlapping_maintenances_restores_the_node(order, is_drained):
    async with running("a1") as world:
        node = world.nodes["a1"]
        await node.label(**{"pyswarm.drain.order": order})
        if is_drained:
            await node.drain(force=True)
        before = node.spec

        async def maintain(after):
            await trio.sleep(after)
            async with node.maintenance():
                await trio.sleep(5)
                assert (await world.cluster.nodes.get("a1")).availability is Availability.DRAIN

        async with trio.open_nursery() as nursery:
            for after in (0, 2):
                nursery.start_soon(maintain, after)
        assert node.spec == before


async def test_a_maintenance_that_is_cancelled_at_once_restores_the_node():
    async with running("a1") as world:
        before = world.nodes["a1"].spec
        for milliseconds in range(8):
            with trio.move_on_after(milliseconds / 1000):
                async with world.nodes["a1"].maintenance():
                    await trio.sleep_forever()
            await trio.sleep(0.1)
            assert (await world.cluster.nodes.get("a1")).spec == before


async def test_a_start_first_update_keeps_the_old_task_if_the_new_one_loses_its_node():
    async with running("a1", "a2", "b1", "b2") as world:
        options = {"update_order": "start-first", "update_parallelism": 2}
        web = await world.create(replicas=2, reserve_cpu=4, **options)
        await web.update(env_add="MODE=fast")
        await world.swarm.advance(1)
        await world.nodes["b1"].remove(force=True)
        await world.swarm.advance(20)
        await converged(web)
        assert world.fewest == 2


async def test_a_gang_is_updated_although_a_new_task_loses_its_node_while_it_waits():
    async with running("a1", "b1", "c1", "c2", "c3") as world:
        nodes = world.nodes
        gang = await world.create(replicas=2, reserve_cpu=4, gang=True, max_unavailable=1)
        await nodes["c1"].label(new="yes")
        await gang.update(constraints=["node.labels.new==yes"])
        await world.swarm.advance(10)
        # The first slot starts again, so the budget holds back the second, whose new task gets c1.
        del world.serving[(await gang.tasks(node="c1"))[0].id]  # its health check fails
        await world.swarm.advance(10)
        await nodes["c2"].label(new="yes")
        (waiting,) = [task for task in await gang.tasks(node="c1") if task.slot == 2]
        assert (waiting.desired_state, world.zones()) == (TaskState.READY, {"b": 1})
        await nodes["c1"].remove(force=True)
        await nodes["c3"].label(new="yes")
        await converged(gang)
        assert (world.zones(), world.most) == ({"c": 2}, 2)


async def test_preemption_does_not_take_a_victim_back_to_an_earlier_state():
    async with running("a1", "b1") as world:
        create, options = world.cluster.services.create, {"image": "app", "reserve_cpu": 4}
        low = await create("low", replicas=2, healthcheck=CHECK, **options)
        await create("first", priority=1, **options)
        await world.swarm.advance(10)
        (victim,) = await low.tasks(node="b1")
        await create("second", priority=1, **options)
        assert (await world.cluster.tasks.get(victim.id)).value.running_at


@pytest.mark.parametrize("budget", [1, 2])
async def test_a_gang_is_updated_within_a_budget_below_its_parallelism(budget):
    async with running("a1", "b1", "c1") as world:
        options = {"gang": True, "max_unavailable": budget, "update_parallelism": 3}
        gang = await world.create(replicas=3, reserve_cpu=4, **options)
        await gang.update(env_add="MODE=fast")
        await converged(gang)
        assert world.fewest == 3 - budget


async def test_a_wait_ends_if_a_gang_fits_nowhere_and_its_budget_is_below_its_parallelism():
    async with running("a1", "b1") as world:
        options = {"gang": True, "max_unavailable": 1, "update_parallelism": 2}
        gang = await world.create(replicas=2, reserve_cpu=4, **options)
        await gang.update(reserve_cpu=5)
        outcome = await gang.wait_converged(timeout=60, check=False)
        assert isinstance(outcome, Blocked) and "the gang needs room" in outcome.reason


async def test_the_update_of_a_gang_and_a_graceful_drain_take_turns():
    async with running("a1", "b1") as world:
        gang = await world.create(replicas=6, gang=True)
        await gang.update(env_add="MODE=fast")
        await world.swarm.advance(1)
        await world.nodes["b1"].drain(graceful=True, wait=True, timeout=120)
        await converged(gang)
        assert world.fewest == 5


async def test_global_tasks_stop_last_in_a_graceful_drain():
    async with running("a1", "b1") as world:
        agent = await world.create("agent", mode="global")
        await world.create(replicas=2, reserve_cpu=4, update_order="start-first")
        (last,) = await agent.tasks(node="a1")
        with pytest.raises(FailedPrecondition, match=r"not empty: web\.1 stays(?!.*agent)"):
            await world.nodes["a1"].drain(graceful=True, wait=True, timeout=60)
        await world.swarm.join("c1")
        while list(world.alive.values()).count("a1") == 2:
            assert last.id in world.serving
            await trio.sleep(0.2)
        await world.nodes["a1"].drain(graceful=True, wait=True, timeout=60)
        assert "a1" not in world.alive.values()
        await world.nodes["a1"].activate()
        await converged(agent)
        assert world.zones()["a"] == 1


async def test_a_rebalance_names_the_service_that_it_skips_for_its_update():
    async with running("a1") as world:
        web = await world.create(replicas=2)
        await web.update(env_add="MODE=fast", update_monitor=60)
        await converged(web)
        await world.swarm.join("b1")
        result = await world.cluster.rebalance()
        assert (result.moves, result.skipped) == ((), ("web",))
        assert str(result).startswith("web was skipped")
        await world.swarm.advance(60)
        result = await world.cluster.rebalance()
        assert (len(result.made), result.skipped) == (1, ())


async def test_a_maintenance_that_cannot_restore_its_node_says_so():
    async with LocalSwarm(2, 0, virtual_time=True, seed=1) as swarm:
        leader = await swarm.leader()
        with pytest.raises(Unavailable, match="may still be drained"):
            async with leader.node.maintenance():
                await swarm.crash(next(node for node in swarm.managers if node is not leader))


async def test_an_update_can_begin_while_a_drained_gang_waits_for_room(caplog):
    async with running("a1", "b1") as world:
        gang = await world.create(replicas=4, reserve_cpu=2, gang=True, max_unavailable=2)
        await world.nodes["a1"].drain()
        await world.swarm.advance(5)
        await gang.update(env_add="MODE=fast")
        await world.swarm.advance(5)
        assert "no fixed point" not in caplog.text
        await world.swarm.join("c1")
        await world.swarm.advance(60)
        await converged(gang)
        assert world.zones() == {"b": 2, "c": 2}
        assert world.fewest >= 2


async def test_a_maintenance_begins_and_ends_with_one_write_each(monkeypatch):
    async with running("a1") as world:
        node, specs = world.nodes["a1"], []
        before, change = node.spec, NodeHandle._change

        async def record(handle, make):
            await change(handle, make)
            specs.append(handle.spec)

        monkeypatch.setattr(NodeHandle, "_change", record)
        async with node.maintenance():
            assert [spec.availability for spec in specs] == [Availability.DRAIN]
        assert specs[1:] == [before]


async def test_a_gang_keeps_a_starting_member_until_there_is_room_for_it():
    async with running("a1", "b1", "c1") as world:
        gang = await world.create(replicas=2, gang=True, max_unavailable=1, reserve_cpu=4)
        await world.nodes["a1"].drain(wait=True)
        with pytest.raises(FailedPrecondition, match="replacement cannot be placed"):
            await world.nodes["c1"].drain(wait=True)
        await world.nodes["a1"].activate()
        await world.nodes["c1"].drain(wait=True)
        await converged(gang)
        assert (world.fewest, world.zones()) == (1, {"a": 1, "b": 1})


async def test_a_drained_task_preempts_only_when_the_budget_of_its_victim_allows_it():
    async with running("a1", "b1") as world:
        db = await world.create("db", reserve_cpu=4, priority=10)
        web = await world.create(reserve_cpu=1, max_unavailable=0, update_order="start-first")
        await world.nodes["a1"].drain(wait=True)
        assert (
            "exceed the budget max_unavailable of web"
            in (await db.wait_converged(check=False)).reason
        )
        assert len(await web.running()) == 1
        await web.update(max_unavailable=1)
        await converged(db)


async def test_a_budget_of_zero_with_start_first_updates_can_be_rolled_back():
    async with running("a1") as world:
        web = await world.create(replicas=2, max_unavailable=0, update_order="start-first")
        assert not web.warnings
        await web.update(env_add="MODE=fast")
        await converged(web)
        await web.rollback()
        await converged(web)
        assert world.fewest == 2


@pytest.mark.parametrize(
    "options, warning",
    [
        ({"max_unavailable": 0, "rollback_order": "stop-first"}, "rollbacks will use"),
        ({"sticky": True}, "drain will wait for ever"),
        ({"max_replicas_per_node": 1, "replicas": 2}, "no node for a further task"),
    ],
)
async def test_start_first_settings_that_cannot_work_produce_a_warning(options, warning):
    async with running("a1") as world:
        services = world.cluster.services
        web = await services.create("web", image="app", update_order="start-first", **options)
        assert warning in " ".join(web.warnings)


@pytest.mark.parametrize("taints", [False, True])
async def test_a_rebalance_leaves_a_paused_or_tainted_node_alone(taints):
    async with running("a1", "b1") as world:
        await world.create(replicas=4)
        await (world.nodes["a1"].taint("gpu") if taints else world.nodes["a1"].pause())
        assert not (await world.cluster.rebalance()).made


async def test_a_plan_shows_where_a_graceful_drain_would_wait():
    async with running("a1") as world:
        await world.create(replicas=2)
        assert not (await world.cluster.plan(Drain("a1"))).unfinished_drains
        plan = await world.cluster.plan(Drain("a1", graceful=True))
        assert len(plan.stopped) == 1
        assert "waits for the update parallelism" in plan.unfinished_drains["web"]

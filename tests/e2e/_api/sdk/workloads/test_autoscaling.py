"""Autoscalers in a running swarm: who decides, what is measured, and what operators see."""

import logging
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from pyswarm import CallableExecutor, by_cpu
from pyswarm.executors import Usage
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.computes


async def idle(task):
    await trio.sleep_forever()


class Metered(CallableExecutor):
    """Runs tasks that each use ``cpus``, and ``start_up`` more seconds in their first interval."""

    def __init__(self, cpus, start_up=0.0):
        super().__init__({"web": idle})
        self.cpus, self.start_up, self.readings = cpus, start_up, {}

    async def stats(self, task_id, /):
        now = trio.current_time()
        if task_id not in self.readings:
            self.readings[task_id] = now, self.start_up
            return Usage(0.0, 1, 1)
        then, seconds = self.readings[task_id]
        self.readings[task_id] = now, seconds + (now - then) * self.cpus
        return Usage(self.readings[task_id][1], 1, 1)


@asynccontextmanager
async def swarm_with_web(managers=1, executor=None, **keywords):
    options = {"executor": lambda name: executor} if executor else {"images": {"web": idle}}
    async with LocalSwarm(managers, 0, virtual_time=True, heartbeat_period=5, **options) as swarm:
        cluster = await swarm.leader()
        yield swarm, cluster, await cluster.services.create("web", image="web", **keywords)


async def replicas(service):
    return (await service.refresh()).spec.mode.replicas


def doubles(load):
    return load.replicas * 2


@pytest.mark.long
async def test_one_of_several_autoscalers_decides_and_logs_its_decisions(caplog):
    caplog.set_level(logging.INFO, "pyswarm")
    async with swarm_with_web(3) as (swarm, _, web), AsyncExitStack() as stack:
        for cluster in swarm.managers:
            await stack.enter_async_context(cluster.autoscale("web", doubles, max=99, cooldown=0))
            await swarm.advance(1)
        await swarm.advance(35)
        assert await replicas(web) == 4
    assert caplog.text.count("autoscale.scaled") == 2


async def test_the_cooldown_survives_a_handover():
    async with swarm_with_web(2) as (swarm, _, web):
        first, second = (
            m.autoscale("web", doubles, max=99, cooldown=5, every=0.75) for m in swarm.managers
        )
        async with first:
            await swarm.advance(1)
        async with second:
            await swarm.advance(4.5)
            assert await replicas(web) == 2
            await swarm.advance(1)
            assert await replicas(web) == 4


async def test_a_former_holder_cannot_scale():
    async with swarm_with_web() as (swarm, cluster, web):

        async def loses_its_lock(load):
            await cluster.locks.release("autoscale/web")
            return 5

        async with cluster.autoscale("web", loses_its_lock, max=9, every=1):
            await swarm.advance(1.5)
        assert await replicas(web) == 1


@pytest.mark.long
async def test_an_autoscaler_follows_a_service_that_is_created_again(caplog):
    async with swarm_with_web() as (swarm, cluster, web):
        other = await cluster.services.create("web2", image="web")
        async with cluster.autoscale(web, lambda load: 4, max=9) as scaler:
            await web.remove()
            await swarm.advance(70)
            assert (await cluster.health()).is_healthy
            web = await cluster.services.create("web", image="web")
            await swarm.advance(35)
        assert (await replicas(web), await replicas(other), scaler.service.id) == (4, 1, web.id)
    assert caplog.text.count("autoscale.waiting") == 1


@pytest.mark.long
async def test_run_returns_when_the_service_is_removed():
    async with swarm_with_web() as (swarm, cluster, web):
        async with cluster.autoscale(web, doubles, max=9) as scaler:
            pass
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scaler.run)
            await swarm.advance(20)
            assert await replicas(web) == 2
            await web.remove()


@pytest.mark.parametrize("every", [15, 900])
@pytest.mark.long
async def test_a_rule_that_keeps_failing_is_a_health_problem(every, caplog):
    queue = {}
    async with swarm_with_web() as (swarm, cluster, web):
        scaling = cluster.autoscale(web, lambda load: queue["length"], max=9, every=every)
        async with scaling:
            await swarm.advance(every + 130)
            (problem,) = (await cluster.health()).problems
            assert problem.message.startswith("autoscaler web: its function keeps failing")
            queue["length"] = 1
            await swarm.advance(130)
            assert (await cluster.health()).is_healthy
    assert caplog.text.count("Traceback") == 1


@pytest.mark.long
async def test_tasks_that_cannot_be_measured_are_not_taken_for_idle():
    async with swarm_with_web(replicas=3) as (swarm, cluster, web):
        async with cluster.autoscale(web, max=9) as scaler:
            await swarm.advance(150)
        assert await replicas(web) == 3
        assert "no task reports its CPU usage" in scaler.last


@pytest.mark.long
async def test_a_service_with_a_pending_task_shrinks_and_grows_again_at_once():
    executor = Metered(0.0)
    async with swarm_with_web(1, executor, replicas=3, max_replicas_per_node=2) as started:
        swarm, cluster, web = started
        async with cluster.autoscale(web, max=9):
            await swarm.advance(70)
            assert await replicas(web) == 3
            await swarm.advance(40)
            assert await replicas(web) == 1
            executor.cpus = 1.0
            await swarm.advance(15)
            assert await replicas(web) == 2


@pytest.mark.parametrize("order", ["start-first", "stop-first"])
@pytest.mark.long
async def test_an_update_with_busy_starts_does_not_change_the_replicas(order):
    keywords = {"replicas": 3, "update_order": order, "update_delay": 20}
    async with swarm_with_web(1, Metered(0.7, start_up=10), **keywords) as (swarm, cluster, web):
        await swarm.advance(1)
        async with cluster.autoscale(web, max=9) as scaler:
            await swarm.advance(50)
            await web.update(force=True)
            await swarm.advance(150)
        assert scaler.last == "nothing has changed yet"


@pytest.mark.long
async def test_scaling_by_cpu_to_zero_warns():
    async with swarm_with_web() as (_, cluster, web):
        with pytest.warns(UserWarning, match="can stay at 0 replicas"):
            async with cluster.autoscale(web, by_cpu(0.5), min=0, max=2):
                pass


async def test_a_rule_that_waits_for_unmeasured_tasks_is_logged_once(caplog):
    def by_usage(load):
        return None if load.cpu is None else 2

    async with (
        swarm_with_web() as (swarm, cluster, web),
        cluster.autoscale(web, by_usage, max=9, every=1),
    ):
        await swarm.advance(5)
    assert caplog.text.count("no task reports its usage") == 1


# -- several blocks


async def test_one_block_grows_a_service_and_another_shrinks_it(caplog):
    def grow(load):
        return max(needed, load.replicas)

    def shrink(load):
        return min(needed, load.replicas)

    async with (
        swarm_with_web(replicas=2) as (swarm, cluster, web),
        cluster.autoscale(web, shrink, max=9, every=1, cooldown=3),
        cluster.with_timeout(9).autoscale(web, grow, max=9, every=1, cooldown=0),
    ):
        for needed in (4, 1, 4, 1):
            await swarm.advance(4)
            assert await replicas(web) == needed
    assert "autoscale.contradicted" not in caplog.text


async def test_blocks_that_contradict_each_other_log_a_warning_each(caplog):
    async with (
        swarm_with_web() as (swarm, cluster, web),
        cluster.autoscale(web, lambda load: 2, max=9, every=1, cooldown=0),
        cluster.autoscale(web, lambda load: 3, max=9, every=1.3, cooldown=0),
    ):
        await swarm.advance(6)
    assert caplog.text.count("autoscale.contradicted") == 2


async def test_each_block_decides_in_one_replica():
    callers = set()

    def rule_of(cluster, block):
        return lambda load: callers.add((block, cluster.node_id))

    async with swarm_with_web(2) as (swarm, _, _), AsyncExitStack() as stack:
        for cluster in swarm.managers:
            for block in range(3):
                scaling = cluster.autoscale("web", rule_of(cluster, block), max=9, every=1)
                await stack.enter_async_context(scaling)
        await swarm.advance(3)
    assert sorted(block for block, _ in callers) == [0, 1, 2]


@pytest.mark.parametrize("shrink_max", [8, 9], ids=["distinct blocks", "like blocks"])
async def test_each_rule_runs_in_one_replica_whatever_the_order_of_the_blocks(shrink_max):
    callers = set()

    def block(cluster, name):
        def rule(load):
            callers.add((name, cluster.node_id))

        return cluster.autoscale("web", rule, max=9 if name == "grow" else shrink_max, every=1)

    async with swarm_with_web(2) as (swarm, _, _), AsyncExitStack() as stack:
        one, other = swarm.managers
        for cluster, name in [(one, "grow"), (other, "shrink"), (other, "grow"), (one, "shrink")]:
            await stack.enter_async_context(block(cluster, name))
            await swarm.advance(1.5)
        callers.clear()
        await swarm.advance(3)
        assert sorted(name for name, _ in callers) == ["grow", "shrink"]


async def test_a_first_block_decides_while_its_rule_fails_as_anothers_further_block():
    def share(workers):
        return lambda load: 3 // workers

    async with swarm_with_web(2) as (swarm, _, web), AsyncExitStack() as stack:
        one, other = swarm.managers
        for cluster, rule in [(one, share(1)), (other, lambda load: None), (other, share(0))]:
            await stack.enter_async_context(cluster.autoscale("web", rule, max=9, every=1))
            await swarm.advance(0.2)
        await swarm.advance(4)
        assert await replicas(web) == 3


async def test_a_block_scales_inside_the_programs_own_singleton_of_the_same_name():
    async def scale(lease):
        async with lease.cluster.autoscale("web", lambda load: 3, max=9, every=1):
            await trio.sleep_forever()

    async with swarm_with_web() as (swarm, cluster, web), cluster.singleton("autoscale/web", scale):
        await swarm.advance(3)
        assert await replicas(web) == 3


# -- rules that hang


def answers_after(seconds, count):
    async def rule(load):
        with trio.CancelScope(shield=True):  # like a thread, it cannot be cancelled
            await trio.sleep(seconds)
        return count

    return rule


async def problems(cluster):
    return [one.message.partition(" in process")[0] for one in (await cluster.health()).problems]


@pytest.mark.long
async def test_another_replica_takes_over_from_a_rule_that_hangs():
    async with swarm_with_web(2) as (swarm, cluster, web):
        first, second = swarm.managers
        async with first.autoscale("web", answers_after(200, 9), max=9, cooldown=0):
            await swarm.advance(1)
            async with second.autoscale("web", lambda load: 3, max=9, cooldown=999):
                await swarm.advance(180)
                assert await replicas(web) == 3
                assert await problems(cluster) == ["autoscaler web: its rule hangs"]
                await swarm.advance(45)
                assert await replicas(web) == 3, "the late answer is discarded"
                assert await problems(cluster) == []


@pytest.mark.long
async def test_the_slow_rule_of_a_single_replica_is_reported_and_still_takes_effect():
    async with (
        swarm_with_web() as (swarm, cluster, web),
        cluster.autoscale(web, answers_after(200, 3), max=9),
    ):
        await swarm.advance(150)
        assert await problems(cluster) == ["autoscaler web: its rule hangs"]
        assert "cancelled" not in (await cluster.health()).problems[0].message
        await swarm.advance(75)
        assert await replicas(web) == 3
        assert await problems(cluster) == []


@pytest.mark.long
async def test_a_rule_that_is_slow_in_every_replica_takes_effect():
    async with swarm_with_web(2) as (swarm, _, web), AsyncExitStack() as stack:
        for cluster in swarm.managers:
            await stack.enter_async_context(cluster.autoscale("web", answers_after(150, 3), max=9))
        await swarm.advance(470)
        assert await replicas(web) == 3

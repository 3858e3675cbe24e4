"""What a leader adds to the scheduler: removed services, stored preemptions and the sweep."""

from contextlib import asynccontextmanager

import trio

from pyswarm import CallableExecutor
from pyswarm.testing import LocalSwarm


async def work(task):
    await trio.sleep_forever()


@asynccontextmanager
async def one_node(cpus, **options):
    def executor(name):
        return CallableExecutor({"work": work}, hostname=name, cpus=cpus)

    async with LocalSwarm(1, 0, executor=executor, virtual_time=True, **options) as swarm:
        yield swarm


async def create(swarm, name, **keys):
    cluster = await swarm.leader()
    service = await cluster.services.create(name, image="work", reserve_cpu=1, **keys)
    await swarm.advance(0.2)
    return service


async def test_removing_a_waiting_job_preempts_nothing():
    async with one_node(2) as swarm:
        train = await create(swarm, "train", replicas=2, priority=-1)
        waiting = await create(swarm, "waiting", mode="replicated-job", replicas=70, priority=-5)
        await waiting.remove()
        await swarm.advance(1)
        assert len(await train.tasks()) == len(await train.running()) == 2


async def test_a_victim_and_its_successor_say_who_preempted_them():
    async with one_node(1) as swarm:
        cluster, low = await swarm.leader(), await create(swarm, "low")
        await create(swarm, "high", priority=1)
        notes = [(await cluster.explain(task)).note for task in await low.tasks()]
        assert notes == ["its slot was preempted by high"] * 2


async def test_a_new_leader_continues_the_back_off_of_a_preempted_slot():
    async with one_node(1) as swarm:
        low = await create(swarm, "low")
        for delay in (0, 0, 0, 0, 1, 2, 4, 8):
            await swarm.advance(delay + 0.2)
            assert await low.running()
            await (await create(swarm, "high", priority=1)).remove()
        cluster = await swarm.restart(await swarm.crash("node-1"))
        low = await cluster.services.get("low")
        await swarm.advance(5)
        assert "waiting after repeated preemptions" in str(await low.explain())
        await swarm.advance(16)
        assert await low.running()


async def test_a_slot_that_runs_between_its_preemptions_never_backs_off():
    async with one_node(1) as swarm:
        low = await create(swarm, "low")
        for _ in range(6):
            await swarm.advance(2.5)
            await (await create(swarm, "high", priority=1)).remove()
            await swarm.advance(0.3)
            assert await low.running()


async def test_a_sweep_starts_a_task_that_no_change_has_woken_and_an_idle_swarm_does_not_sweep():
    allowed = set()

    def is_allowed(node, group):  # reading the load keeps its answers out of the caches
        return node.active_tasks < 9 and group.service_name in allowed

    async with one_node(2, filters=[is_allowed]) as swarm:
        first, second = await create(swarm, "first"), await create(swarm, "second")
        allowed.add("first")
        await swarm.advance(31)
        assert await first.running()
        await swarm.advance(31)
        allowed.add("second")
        await swarm.advance(61)
        assert not await second.running()

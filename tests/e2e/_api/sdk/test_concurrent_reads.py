"""However many reads pause beside writes, they keep only a few versions of the store."""

import gc
from dataclasses import dataclass
from functools import partial
from weakref import WeakSet

import pytest
import trio

from pyswarm._api.sdk.pacer import COPIES_MAX, VERSIONS_MAX
from pyswarm._base import steps
from pyswarm._core.store.view import View
from pyswarm.scheduler import Scheduler
from pyswarm.testing import LocalSwarm
from support.swarms import one_node

pytestmark = pytest.mark.virtual_time


@dataclass(frozen=True)
class Order:
    number: int


async def list_objects(cluster, service):
    assert len(await cluster.objects(Order).list(label={"shop": "a"})) == 40


async def check_health(cluster, service):
    assert len((await cluster.health()).problems) >= 1


async def wait(cluster, service):
    def look(view):
        return (yield from steps.select(bool, view.tasks()))

    assert await cluster._store_backend.wait_in_steps(look)


@pytest.mark.parametrize("read", [list_objects, check_health, wait])
async def test_paused_reads_beside_writes_share_a_few_versions(read, monkeypatch):
    versions, most = {}, 0
    enter, leave = View.__enter__, View.__exit__

    def opened(view):
        nonlocal most
        versions[id(view)] = view.version
        most = max(most, len(set(versions.values())))
        return enter(view)

    def closed(view, *error):
        del versions[id(view)]
        leave(view, *error)

    async with one_node() as cluster:
        orders = cluster.objects(Order)
        for number in range(40):
            await orders.create(f"order-{number}", Order(number), labels={"shop": "a"})
        service = await cluster.services.create(
            "web", image="web", replicas=40, constraints=["node.labels.zone==none"]
        )
        await read(cluster, service)

        async def pause(self):
            await trio.sleep(1)

        monkeypatch.setattr("pyswarm._api.sdk.pacer.Pacer.pause", pause)
        monkeypatch.setattr(steps, "STEP_OBJECTS", 10)
        monkeypatch.setattr(View, "__enter__", opened)
        monkeypatch.setattr(View, "__exit__", closed)
        async with trio.open_nursery() as nursery:
            for number in range(20):
                await service.scale(41 + number)
                nursery.start_soon(read, cluster, service)
                await trio.sleep(0.01)
        monkeypatch.undo()
    assert VERSIONS_MAX <= most <= VERSIONS_MAX + 1  # the first step of a read needs one more
    assert not versions


async def test_a_hundred_waits_keep_only_a_few_schedulers_without_the_collector(monkeypatch):
    explained, most, load = WeakSet(), 0, Scheduler.warm

    def counted(scheduler, now):
        nonlocal most
        explained.add(scheduler.state.waiting)
        most = max(most, len(explained))
        return load(scheduler, now)

    async with one_node() as cluster:
        service = await cluster.services.create(
            "web", image="web", replicas=20, constraints=["node.labels.zone==none"]
        )
        monkeypatch.setattr(steps, "STEP_OBJECTS", 10)
        monkeypatch.setattr(Scheduler, "warm", counted)
        gc.disable()
        try:
            async with trio.open_nursery() as nursery:
                for _ in range(100):
                    nursery.start_soon(partial(service.wait_converged, check=False))
        finally:
            gc.enable()
    assert 0 < most <= 2 * COPIES_MAX


@pytest.mark.long
async def test_following_a_large_update_takes_few_steps():
    async def serve(task):
        await trio.sleep_forever()

    async def count_steps(replicas):
        async with LocalSwarm(1, 0, images={"web": serve}, virtual_time=True) as swarm:
            create = swarm.managers[0].services.create
            web = await create("web", image="web", replicas=replicas, update_delay=0.001)
            await web.wait_converged()
            await web.update(env={"A": "1"})
            seen = [step async for step in web.update_progress()]
        assert seen[-1].done == replicas
        return len(seen)

    assert await count_steps(100) < 2 * await count_steps(25)


async def test_the_outcome_of_a_large_update_is_at_most_five_seconds_late(monkeypatch):
    async def serve(task):
        await trio.sleep_forever()

    monkeypatch.setattr("pyswarm._api.sdk.workloads.update_status.PAUSE_PER_SLOT_S", 60.0)
    async with LocalSwarm(1, 0, images={"work": serve}, virtual_time=True) as swarm:
        job = await swarm.managers[0].services.create(
            "job", image="work", mode="replicated-job", replicas=25, max_concurrent=25
        )
        began = trio.current_time()
        async for step in job.update_progress():
            if not step.is_last:
                await job.cancel()
        assert trio.current_time() - began == pytest.approx(5, abs=0.1)


async def test_the_end_of_a_job_is_reported_promptly_however_many_slots_have_not_begun():
    async def serve(task):
        await trio.sleep_forever()

    async with LocalSwarm(1, 0, images={"work": serve}, virtual_time=True) as swarm:
        job = await swarm.managers[0].services.create(
            "job", image="work", mode="replicated-job", replicas=100_000, max_concurrent=2
        )
        with trio.fail_after(2):
            async for step in job.update_progress():
                if not step.is_last:
                    await job.cancel()
    assert str(step) == "the job was cancelled"

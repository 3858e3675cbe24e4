"""A what-if plan predicts the state to which the swarm would converge."""

import runpy
from pathlib import Path

import pytest
import trio

from pyswarm import AddService, CallableExecutor, ChangeService, Cluster, Remove, service_spec
from pyswarm.testing import LocalSwarm
from pyswarm.testing.placement import assert_placed


async def idle(task):
    await trio.sleep_forever()


async def test_stopped_tasks_free_their_room_and_updates_are_followed():
    def spec(name, cpu, **more):
        return service_spec(name, image="idle", replicas=4, reserve_cpu=cpu, **more)

    executor = CallableExecutor({"idle": idle}, cpus=4)
    async with Cluster.init(executor=executor) as cluster:
        await (await cluster.services.create(spec("low", 0.5))).wait_converged(timeout=30)
        swapped = await cluster.plan([Remove("low"), AddService(spec("high", 1))])
        assert (len(swapped.stopped), swapped.unmet, swapped.missing) == (4, (), {})

        updated = await cluster.plan(ChangeService(spec("low", 1, update_delay="1h")))
        assert len(updated.stopped) == len(updated.placement.assignments) == 4
        assert_placed(updated, "low", 4)

        stuck = await cluster.plan(ChangeService(spec("low", 1.5, update_order="start-first")))
        assert len(stuck.stopped) == len(stuck.unmet) == 1
        assert "low: the update is stuck after 1 of 4 tasks" in str(stuck)
        with pytest.raises(AssertionError, match="stuck"):
            assert_placed(stuck, "low", 4)


async def test_a_stack_update_may_use_the_room_of_the_task_that_it_stops(tmp_path):
    file = tmp_path / "stack.yml"
    text = "services: {web: {image: idle, deploy: {resources: {reservations: {cpus: '%d'}}}}}"
    async with Cluster.init(executor=CallableExecutor({"idle": idle}, cpus=4)) as cluster:
        file.write_text(text % 3)
        await cluster.stacks.deploy("shop", file)
        for cpus, starts in ((4, 1), (5, 0)):
            file.write_text(text % cpus)
            (change,) = (await cluster.stacks.diff("shop", file)).changes
            assert (len(change.starts), len(change.waits)) == (starts, 1 - starts)


async def test_only_the_unfinished_tasks_of_a_job_would_stop():
    async def work(task):
        if task.slot == 0:
            await trio.sleep_forever()

    async with LocalSwarm(1, 1, images={"work": work}, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        job = await cluster.services.create("job", image="work", mode="replicated-job", replicas=3)
        await swarm.advance(5)
        (task,) = await job.running()
        assert [one.id for one in (await cluster.plan(remove="job")).stopped] == [task.id]
        assert "job.0 would move from" in str(await cluster.plan(drain=task.node_id))


@pytest.mark.long
def test_the_production_example_passes():
    example = runpy.run_path(str(Path(__file__).parents[5] / "examples" / "test_production.py"))
    tests = [test for name, test in example.items() if name.startswith("test_")]
    fleet = example["production"]("1.4")
    assert len(tests) == 6
    for test in tests:
        test(fleet)

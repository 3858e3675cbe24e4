"""Results, logs and measurements are complete, however many tasks a node has."""

from __future__ import annotations

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from operator import sub

import pytest
import trio

from pyswarm import CallableExecutor, ResourceExhausted, TaskLost, Unavailable
from pyswarm._api.sdk.workloads import jobs
from pyswarm._core.agent.executor import Usage
from pyswarm._core.node.coordination import work_records
from pyswarm._runtime import log_places, usage
from pyswarm.testing import LocalSwarm
from support.limits import lower

ON_WORKER = {"constraints": ["node.role==worker"]}


class Executor(CallableExecutor):
    """Its tasks log one line and wait for ``may_end``. Like an engine, it can be slow or down."""

    def __init__(self):
        super().__init__({"work": self._work, "idle": self._idle}, own_thread=False)
        self.started, self.may_end, self.is_down = [], trio.Event(), False
        self.measured, self.unmeasurable = Counter(), set()

    async def _work(self, task):
        self.started.append(task.id)
        task.log("begun")
        await self.may_end.wait()
        task.log("done")

    async def _idle(self, task):
        task.log("begun")
        await trio.sleep_forever()

    def logs(self, task_id, **options):
        if self.is_down:
            raise Unavailable("the engine is down")
        return super().logs(task_id, **options)

    async def stats(self, task_id):
        self.measured[task_id] += 1
        await trio.sleep(1)
        return Usage(cpu_seconds=0 if task_id in self.unmeasurable else trio.current_time())


@asynccontextmanager
async def manager_and_worker():
    executors = {}
    options = {"executor": lambda name: executors.setdefault(name, Executor())}
    async with LocalSwarm(1, 1, virtual_time=True, seed=1, **options) as swarm:
        yield swarm, swarm["node-1"], executors["node-2"]


def events(caplog, name):
    return [record.fields for record in caplog.records if getattr(record, "event", "") == name]


@pytest.mark.parametrize(
    ("runs", "places"), [(20, 4), pytest.param(2000, 4096, marks=pytest.mark.release)]
)
async def test_runs_that_end_together_beside_followers_run_once(runs, places, monkeypatch):
    lower(monkeypatch, log_places.REMOTE_FOLLOWERS, places)
    lower(monkeypatch, log_places.READS, min(places // 2, log_places.READS.maximum))
    outputs = []

    async def run():
        outputs.append((await cluster.run(["x"], image="work", retries=1, **ON_WORKER)).stdout)

    async with manager_and_worker() as (swarm, cluster, worker), AsyncExitStack() as stack:
        web = await cluster.services.create("web", image="idle", **ON_WORKER)
        await web.wait_converged()
        with pytest.raises(ResourceExhausted, match="follows for others"):
            for _ in range(places + 1):
                await anext(await stack.enter_async_context(web.logs(follow=True)))
        async with trio.open_nursery() as nursery:
            for _ in range(runs):
                nursery.start_soon(run)
            while len(worker.started) < runs:
                await swarm.advance(1)
            worker.may_end.set()
            ended_at = trio.current_time()
        assert trio.current_time() - ended_at < 5
    assert outputs == ["begun\ndone\n"] * runs and len(worker.started) == runs


@pytest.mark.parametrize("seconds", [60, float("inf")])
async def test_a_completed_job_on_a_node_that_is_up_does_not_run_again(seconds):
    async def repair():
        await trio.sleep(seconds)
        worker.is_down = False

    async with manager_and_worker() as (_, cluster, worker), trio.open_nursery() as nursery:
        worker.may_end.set()
        worker.is_down = True
        nursery.start_soon(repair)
        try:
            done = await cluster.run(["x"], image="work", retries=3, **ON_WORKER)
            assert (seconds, done.stdout) == (60, "begun\ndone\n")
        except Unavailable as error:
            assert seconds > 60 and not isinstance(error, TaskLost)
            assert error.details["exit_code"] == 0
        nursery.cancel_scope.cancel()
    assert len(worker.started) == 1


@pytest.mark.parametrize("tasks", [30, pytest.param(5000, marks=pytest.mark.release)])
async def test_all_lines_of_a_large_job_arrive_without_a_pause(tasks, monkeypatch):
    lower(monkeypatch, log_places.REMOTE_FOLLOWERS, 2)  # an ended task needs no such place
    async with manager_and_worker() as (_, cluster, worker):
        worker.may_end.set()
        options = {"mode": "replicated-job", "replicas": tasks, "max_concurrent": 100}
        job = await cluster.services.create("job", image="work", **options, **ON_WORKER)
        await job.wait_converged(check=True)
        times = [trio.current_time() async for _ in job.logs()]
        assert len(times) == 2 * tasks and max(map(sub, times[1:], times)) < 1
        async with job.logs(follow=True) as lines:
            assert len({(await anext(lines)).task_id for _ in range(2 * tasks)}) == tasks
        assert not (await cluster.status()).limits_reached


async def test_a_follower_of_a_service_misses_no_line_while_a_node_fails_to_answer():
    async with manager_and_worker() as (_, cluster, worker):
        web = await cluster.services.create("web", image="work", **ON_WORKER)
        await web.wait_converged()
        worker.is_down = True
        async with web.logs(follow=True) as lines:
            with trio.move_on_after(10):
                await anext(lines)
            worker.is_down = False
            with trio.fail_after(10):
                assert (await anext(lines)).text == "begun"


async def test_a_follower_gets_the_logs_that_wait_behind_that_of_a_deleted_task(monkeypatch):
    monkeypatch.setattr("pyswarm._api.sdk.workloads.logs.READS_PER_NODE", 1)
    async with manager_and_worker() as (swarm, cluster, worker):
        worker.may_end.set()
        web = await cluster.services.create("web", image="work", restart_delay=1, **ON_WORKER)
        await swarm.advance(10)
        worker.is_down = True
        async with web.logs(follow=True) as lines:
            begun = {task.id for task in await web.tasks()}
            while begun <= {task.id for task in await web.tasks()}:
                with trio.move_on_after(0.5):
                    await anext(lines)
            await web.update(restart_delay=3600)
            await swarm.advance(5)
            worker.is_down = False
            missing = begun & {task.id for task in await web.tasks()} & {*worker.started}
            assert len(missing) > 1
            with trio.fail_after(30):
                while missing:
                    missing.discard((await anext(lines)).task_id)


async def test_a_limit_is_counted_each_time_and_logged_once_a_minute(monkeypatch, caplog):
    lower(monkeypatch, limit := log_places.REMOTE_FOLLOWERS, 0)
    async with manager_and_worker() as (swarm, cluster, _):
        web = await cluster.services.create("web", image="idle", **ON_WORKER)
        await web.wait_converged()
        for _ in range(10):
            with pytest.raises(ResourceExhausted):
                await anext(web.logs(follow=True))
            await swarm.advance(10)
        assert (await swarm["node-2"].status()).limits_reached == {limit.quantity: 10}
        assert (await cluster.health()).problems == ()
    assert [fields["limit"] for fields in events(caplog, "limit.reached")] == [limit.quantity] * 2


async def test_a_slow_engine_is_asked_about_every_task_and_once_for_overlapping_callers(
    monkeypatch,
):
    async with manager_and_worker() as (_, cluster, worker):
        web = await cluster.services.create("web", image="idle", replicas=20, **ON_WORKER)
        await web.wait_converged()
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(web.usage)
        assert list(worker.measured.values()) == [1] * 20
        lower(monkeypatch, usage.MEASURED, usage.MEASURED_MIN)
        assert len(await web.usage()) == 20


@pytest.mark.parametrize(("unmeasurable", "is_held_back"), [(0, False), (3, True)])
async def test_an_autoscaler_says_when_unmeasured_tasks_prevent_a_change(
    unmeasurable, is_held_back, caplog
):
    async with manager_and_worker() as (swarm, cluster, worker):
        web = await cluster.services.create("web", image="idle", replicas=5, **ON_WORKER)
        await web.wait_converged()
        worker.unmeasurable = {task.id for task in (await web.running())[:unmeasurable]}
        async with cluster.autoscale(web, min=1, max=8, every=5):
            await swarm.advance(40)
        assert (len(await web.running()) == 5) is is_held_back
    waits = events(caplog, "autoscale.waiting")
    assert [(one["unmeasured"], one["running"]) for one in waits] == [(3, 5)] * is_held_back


async def test_health_names_failing_singletons_even_if_more_fail_than_it_can_record(monkeypatch):
    async def fail(lease):
        raise RuntimeError("it always fails")

    lower(monkeypatch, work_records.RECORDS, 3)
    async with manager_and_worker() as (swarm, cluster, _), AsyncExitStack() as stack:
        for number in range(9):
            await stack.enter_async_context(cluster.singleton(f"failing-{number}", fail))
        await swarm.advance(40)
        assert len((await cluster.health()).problems) == 3


async def test_a_burst_of_runs_reaches_the_leader_in_small_groups(monkeypatch):
    monkeypatch.setattr(jobs, "STARTS_MAX", 3)
    async with manager_and_worker() as (swarm, cluster, worker), trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(partial(cluster.run, ["x"], image="work", **ON_WORKER))
        await swarm.advance(5)
        by_commit = Counter(lock.version for lock in await cluster.locks.list())
        assert by_commit.total() == len(worker.started) == 10 and max(by_commit.values()) <= 3
        worker.may_end.set()


async def test_runs_that_wait_for_a_registry_hold_up_neither_others_nor_each_other(monkeypatch):
    class SilentRegistry:
        async def resolve(self, image, auth=""):
            if "idle" in str(image):
                await trio.sleep(10)
            raise Unavailable("the registry does not answer")

    monkeypatch.setattr(jobs, "STARTS_MAX", 2)
    async with manager_and_worker() as (swarm, cluster, worker), trio.open_nursery() as nursery:
        cluster.services.resolve_images(SilentRegistry())
        for _ in range(8):
            nursery.start_soon(partial(cluster.run, ["x"], image="idle", **ON_WORKER))
        await swarm.advance(0.1)
        worker.may_end.set()
        await cluster.run(["x"], image="work", timeout=2, **ON_WORKER)
        await swarm.advance(15)
        assert len(await cluster.services.list()) == 8
        nursery.cancel_scope.cancel()

"""Maps, the stream of a job's ends, and the retry of failed indexes, in virtual time."""

from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count

import pytest
import trio

from pyswarm import (
    CallableExecutor,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    RemoteError,
    ServiceHandle,
)
from pyswarm._api.sdk.workloads import services
from pyswarm._core.node.queries import completions
from pyswarm.testing import LocalSwarm

calls = []
broken = set()


@dataclass(frozen=True)
class Point:
    x: int
    tags: frozenset[str] = frozenset()


async def double(n: int) -> int:
    calls.append(n)
    await trio.sleep(abs(n))
    if n in broken:
        raise ValueError(f"{n} is broken")
    return 2 * n


def mirror(point: Point, task) -> Point:
    return Point(-point.x, frozenset({str(task.slot)}))


async def linger(seconds: int) -> None:
    with trio.CancelScope(shield=True):
        await trio.sleep(seconds)
    calls.append(seconds)


async def shout(size: int) -> str:
    if size < 0:
        raise ValueError("é" * 100_000)
    return "x" * size


@asynccontextmanager
async def running(managers=1, workers=0):
    calls.clear()
    broken.clear()
    functions = {f"{__name__}:{f.__name__}": f for f in (double, mirror, linger, shout)}
    options = {"virtual_time": True, "executor": lambda name: CallableExecutor(functions, cpus=4)}
    async with LocalSwarm(managers, workers, **options) as swarm:
        yield swarm, await swarm.leader()


async def ends(job, *cls):
    return [one async for one in job.as_completed(*cls)]


async def test_results_arrive_as_they_complete_and_reading_consumes_nothing():
    async with running() as (_, cluster):
        job = await cluster.map("m", double, iter([3, 1, 2]))
        assert await ends(job) == [(1, 2), (2, 4), (0, 6)]
        assert await ends(await cluster.services.get("m"), int) == [(1, 2), (2, 4), (0, 6)]
        assert await job.results() == {0: 6, 1: 2, 2: 4}
        assert await ends(await cluster.map("none", double, [])) == []


async def test_hints_convert_items_and_results_and_a_function_may_take_its_task():
    async with running() as (_, cluster):
        job = await cluster.map("m", mirror, [Point(5), Point(6)])
        expected = {0: Point(-5, frozenset("0")), 1: Point(-6, frozenset("1"))}
        assert dict(await ends(job)) == await job.results() == expected


@pytest.mark.parametrize("retries", [0, 2])
async def test_a_failed_index_has_its_traceback_and_only_it_is_retried(retries):
    async with running() as (_, cluster):
        broken.add(2)
        job = await cluster.map("m", double, [1, 2], retries=retries)
        (_, result), (index, error) = await ends(job)
        assert (result, index, type(error)) == (2, 1, RemoteError)
        assert (error.remote_type, error.remote_message) == ("ValueError", "2 is broken")
        assert "in double" in error.remote_traceback
        assert sorted(calls) == [1, *[2] * (1 + retries)]
        assert sum(bool(task.packed_result) for task in await job.tasks()) == 2
        assert (await cluster.health()).is_healthy
        await job.retry_failed()
        assert isinstance(dict(await ends(job))[1], RemoteError)
        broken.clear()
        await job.retry_failed()
        assert dict(await ends(job)) == {0: 2, 1: 4}
        assert sorted(calls) == [1, *[2] * (2 * (1 + retries) + 1)]


async def test_a_long_traceback_is_cut_and_a_large_result_names_its_limit():
    async with running() as (_, cluster):
        found = dict(await ends(await cluster.map("m", shout, [-1, 5000, 5])))
        assert found[0].remote_message.startswith("éé") and found[2] == "xxxxx"
        assert "result_limit is 4096; raise it" in str(found[1])


async def test_a_cancelled_map_yields_every_index_and_can_be_continued():
    async with running() as (_, cluster):
        job = await cluster.map("m", double, [1, 50, 60, 70], max_concurrent=2)
        async with job.as_completed() as stream:
            assert await anext(stream) == (0, 2)
            await job.cancel()
            rest = {index: str(error) async for index, error in stream}
        assert rest.keys() == {1, 2, 3} and all("was cancelled" in text for text in rest.values())
        await job.retry_failed()
        await trio.sleep(5)
        await job.cancel()
        await job.retry_failed()  # while the tasks are stopping
        assert dict(await ends(job)) == {0: 2, 1: 100, 2: 120, 3: 140}
        assert calls.count(1) == 1


async def test_the_name_identifies_the_results():
    points = [Point(1, frozenset("abcdefgh"))]
    async with running() as (_, cluster):
        job = await cluster.map("m", mirror, points)
        await ends(job)
        again = await cluster.map("m", mirror, [Point(1, frozenset("hgfedcba"))], env={"A": "b"})
        assert again == job and again.job_status == job.job_status and await again.results()
        for function, items, difference in (
            (mirror, [Point(2)], "other items"),
            (double, [1], "fun"),
        ):
            with pytest.raises(FailedPrecondition, match=difference):
                await cluster.map("m", function, items)
        with pytest.raises(FailedPrecondition, match="other code"):
            await cluster.map("m", mirror, points, code=[__file__])
        with pytest.raises(InvalidArgument, match="one replica for each of its items"):
            await job.scale(2)
        (items,) = await cluster.secrets.list()
        with pytest.raises(InvalidArgument, match="would no longer get its items"):
            await cluster.secrets.rotate(items.name, b"other")
        await job.update(result_limit="16k")
        assert await (await cluster.map("m", mirror, points)).results()


@pytest.mark.parametrize("change", [{"secrets": []}, {"function": double}])
async def test_a_map_cannot_lose_its_items(change):
    async with running() as (_, cluster):
        job = await cluster.map("m", double, [1], max_concurrent=0)
        with pytest.raises(InvalidArgument, match="would no longer get its items"):
            await job.update(**change)


async def test_the_release_of_a_lease_waits_for_its_map():
    async with running() as (_, cluster):
        async with cluster.lock("sweep") as lease:
            await cluster.map("m", linger, [5], owner=lease)
            await trio.sleep(1)
        assert calls == [5]


@pytest.mark.parametrize("has_owner", [False, True])
async def test_the_items_go_with_the_job(has_owner):
    async with running() as (_, cluster):
        owner = await cluster.objects(Point).create("p", Point(1))
        job = await cluster.map("m", double, [100], owner=owner if has_owner else None)
        async with job.as_completed() as stream:
            await (owner if has_owner else job).remove()
            with pytest.raises(NotFound):
                await anext(stream)
        await trio.sleep(1)
        assert await cluster.secrets.list() == []


@pytest.mark.parametrize(
    ("items", "options", "message"),
    [
        ("abc", {}, "pass a list"),
        ({1, 2}, {}, "pass a list"),
        ({1: 2}, {}, "pass a list"),
        ([1, "two"], {}, "item 1"),
        (count(), {}, "500,?000"),
        ([1], {"replicas": 2}, "sets replicas itself"),
        ([1], {"retries": -1}, "retries"),
    ],
)
async def test_bad_arguments_are_refused_before_anything_is_stored(items, options, message):
    async with running() as (_, cluster):
        with pytest.raises(InvalidArgument, match=message):
            await cluster.map("m", double, items, **options)
        assert not await cluster.services.list() and not await cluster.secrets.list()


async def test_a_stream_reports_a_job_that_cannot_begin_but_waits_behind_other_jobs():
    async with running() as (_, cluster):
        with pytest.raises(FailedPrecondition, match=r"cannot begin.*insufficient resources"):
            await ends(await cluster.map("large", double, [1], reserve_cpu=99))
        await cluster.map("first", double, [600], reserve_cpu=4)
        assert await ends(await cluster.map("second", double, [1])) == [(0, 2)]


async def test_a_map_and_its_stream_outlast_the_leader_and_a_worker():
    async with running(3, 1) as (swarm, leader):
        reader = next(one for one in swarm.managers if one.node_id != leader.node_id)
        job, seen = await reader.map("m", double, range(1, 41)), []
        async for index, result in job.as_completed():
            seen.append((index, result))
            if len(seen) == 3:
                await swarm.crash(leader)
                await swarm.crash(swarm.workers[0])
        assert sorted(seen) == [(index, 2 * index + 2) for index in range(40)]


async def test_a_stream_looks_only_at_the_slots_that_change(monkeypatch):
    looks, end_of = [], completions._end_of
    monkeypatch.setattr(completions, "_end_of", lambda *args: looks.append(1) or end_of(*args))
    async with running() as (_, cluster):
        assert len(await ends(await cluster.map("m", double, [1] * 100, max_concurrent=1))) == 100
        assert len(looks) < 8 * 100


async def test_many_failed_indexes_are_retried_in_several_commits(monkeypatch):
    monkeypatch.setattr(services, "RETRIES_PER_REQUEST", 2)
    async with running() as (_, cluster):
        broken.add(1)
        job = await cluster.map("m", double, [1] * 5)
        await ends(job)
        broken.clear()
        await job.retry_failed()
        assert dict(await ends(job)) == dict.fromkeys(range(5), 2)
        assert len({task.created_at for task in await job.tasks()}) == 3


async def test_only_a_job_is_retried_and_only_results_are_streamed():
    async with running() as (_, cluster):
        web: ServiceHandle = await cluster.services.create("web", image="web", replicas=0)
        with pytest.raises(InvalidArgument, match="is not a job"):
            await web.retry_failed()
        with pytest.raises(FailedPrecondition, match="keeps no results"):
            await ends(web)

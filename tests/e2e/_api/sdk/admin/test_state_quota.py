"""A full swarm refuses to grow, and does everything else."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from functools import partial

import pytest
import trio
from prometheus_client import CollectorRegistry

import pyswarm
from pyswarm import Cluster, InvalidArgument, ResourceExhausted
from support.held_objects import Member
from support.state_quota import Report, fill, small_swarm
from support.swarms import executor

MIB = 2**20


def stack_file(directory, names):
    path = directory / f"{names}.yml"
    path.write_text("services:\n" + "".join(f"  {name}: {{image: sleeper}}\n" for name in names))
    return path


async def quota_problems(cluster):
    health = await cluster.health()
    assert health.is_ready
    return [problem.severity for problem in health.problems if problem.code == "state-quota"]


async def test_every_kind_of_growth_is_refused_and_leaves_nothing(tmp_path):
    async with small_swarm() as (_, cluster):
        web = await cluster.services.create("web", image="sleeper")
        await fill(cluster)
        reports, size = cluster.objects(Report), (await cluster.status()).state_bytes
        for grow in (
            lambda: reports.create("new", Report()),
            lambda: reports.apply("r0", Report("x" * 110_000)),
            lambda: cluster.configs.create("new", b"x"),
            lambda: cluster.secrets.create("new", b"x"),
            lambda: cluster.networks.create("new"),
            lambda: cluster.services.create("new", image="sleeper"),
            lambda: cluster.stacks.deploy("new", stack_file(tmp_path, "a")),
            lambda: cluster.plan(scale={"web": 3}),
            lambda: web.scale(3),
            lambda: web.update(env={"DATA": "x" * 2000}),
        ):
            with pytest.raises(ResourceExhausted, match=r"quota of 1\.0 MiB") as refused:
                await grow()
            assert refused.value.details["maximum"] == MIB
        assert (await cluster.status()).state_bytes == size <= MIB


async def test_concurrent_writers_do_not_exceed_the_quota_together():
    async def write(number):
        with suppress(ResourceExhausted):
            await cluster.objects(Report).create(f"r{number}", Report("x" * 30_000))

    async with small_swarm() as (_, cluster):
        async with trio.open_nursery() as nursery:
            for number in range(60):
                nursery.start_soon(write, number)
        assert MIB - 32_000 < (await cluster.status()).state_bytes <= MIB


async def test_replicas_count_before_their_tasks_exist():
    async with small_swarm() as (_, cluster):
        with pytest.raises(ResourceExhausted):
            await cluster.services.create("huge", image="sleeper", replicas=100_000)
        with pytest.raises(ResourceExhausted):  # the service fits, but not with its tasks
            await cluster.services.create("large", image="sleeper", replicas=600)


async def test_every_part_of_a_spec_counts():
    text = "x" * 100_000
    async with small_swarm() as (_, cluster):
        service = partial(cluster.services.create, image="sleeper", replicas=0)
        for create in (
            partial(service, healthcheck=text),
            partial(service, workdir=f"/{text}"),
            partial(service, env={"TEXT": "\N{EURO SIGN}" * 34_000}),
            partial(cluster.networks.create, driver_options={"text": text}),
        ):
            before = (await cluster.status()).state_bytes
            created = await create("large")
            assert (await cluster.status()).state_bytes - before >= len(text)
            await created.remove()
            assert (await cluster.status()).state_bytes == before


async def test_a_swarm_above_its_quota_can_be_cleaned_up(tmp_path):
    async with small_swarm() as (_, cluster):
        await cluster.update(state_quota="2MiB")
        web = await cluster.services.create("web", image="sleeper", replicas=3, env={"A": "x" * 99})
        stack = await cluster.stacks.deploy("shop", stack_file(tmp_path, "abc"))
        await fill(cluster)
        await cluster.update(state_quota=MIB)
        reports = cluster.objects(Report)
        await reports.apply("r0", Report("y" * 100_000))
        await reports.apply("r1", Report("smaller"))
        await web.update(image="finisher")
        await web.update(force=True)
        await web.scale(1)
        await web.scale(0)
        await cluster.stacks.deploy("shop", stack_file(tmp_path, "a"))
        await stack.remove()
        old = await reports.get("r2")
        async with cluster.transaction() as tx:
            tx.objects(Report).create("in-its-place", Report("x" * 100_000))
            tx.objects(Report).remove(old)
        await cluster.credentials.create("cleaner", grants=pyswarm.Grants(write=["Report"]))
        with pytest.raises(ResourceExhausted):
            await reports.create("new", Report())
        for report in await reports.list():
            await report.remove()
        await reports.create("new", Report())  # there is no alarm to reset


async def test_locks_and_controllers_work_in_a_full_swarm():
    finalized = []

    async def reconcile(report, *_):
        return {"summary": "x" * 2000}

    async def finalize(report, *_):
        finalized.append(report.name)

    async with small_swarm() as (swarm, cluster):
        reports = cluster.objects(Report)
        async with reports.hold("member", Report()) as member:
            await fill(cluster)
            async with cluster.lock("clean-up", ttl=5):
                await swarm.advance(20)
            assert member.is_held
        async with cluster.controller(Report, reconcile, finalize=finalize):
            await swarm.advance(5)
            assert all(report.status for report in await reports.list())
            assert (await cluster.status()).state_bytes > MIB
            await (await reports.get("r0")).remove()
            await swarm.advance(5)
        assert finalized == ["r0"]


async def test_a_full_swarm_elects_leaders_admits_nodes_and_replaces_tasks():
    async with small_swarm(3) as (swarm, cluster):
        web = await cluster.services.create("web", image="sleeper", replicas=3)
        await web.wait_converged()
        await fill(cluster)
        crashed = await swarm.crash(await swarm.leader())
        await swarm.join("new")
        await swarm.advance(40)
        cluster = await swarm.leader()
        assert len(await cluster.tasks.running()) == 3
        await swarm.restart(crashed)
        await swarm.advance(10)
        assert len({(await node.status()).state_bytes for node in swarm.managers}) == 1
        with pytest.raises(ResourceExhausted):
            await cluster.objects(Report).create("new", Report())
        await cluster.update(state_quota="2MiB")
        await cluster.objects(Report).create("new", Report())


async def test_a_full_swarm_restarts_and_is_restored_with_its_quota(tmp_path):
    async with Cluster.init(state_dir=tmp_path / "first", executor=executor()) as cluster:
        assert (await cluster.swarm()).state_quota == 512 * MIB
        await cluster.update(state_quota="1MiB")
        await fill(cluster)
        await cluster.update(task_history_retention_limit=3)  # other settings keep the quota
        size = (await cluster.status()).state_bytes
        await cluster.backup(tmp_path / "backup")
    await trio.to_thread.run_sync(pyswarm.restore, tmp_path / "backup", tmp_path / "restored")
    for name in "first", "restored":
        async with Cluster.open(tmp_path / name, executor=executor()) as cluster:
            with pytest.raises(ResourceExhausted):
                await cluster.objects(Report).create("new", Report())
            assert (await cluster.status()).state_bytes == size


async def test_health_and_metrics_warn_before_the_quota_is_reached():
    async with small_swarm() as (_, cluster):
        registry, reports = CollectorRegistry(), cluster.objects(Report)
        registry.register(cluster.collector())
        await reports.create("most", Report("x" * int(0.78 * MIB)))
        assert await quota_problems(cluster) == []
        more = await reports.create("more", Report("x" * int(0.02 * MIB)))
        assert await quota_problems(cluster) == ["warning"]
        labels = {"code": "state-quota", "severity": "warning"}
        assert registry.get_sample_value("pyswarm_problems", labels) == 1
        assert registry.get_sample_value("pyswarm_state_quota_bytes") == MIB
        assert 0.8 * MIB < registry.get_sample_value("pyswarm_state_bytes") < 0.82 * MIB
        await fill(cluster)
        assert await quota_problems(cluster) == ["error"]
        await more.remove()
        assert await quota_problems(cluster) == ["warning"]


async def test_an_invalid_quota_changes_nothing():
    async with small_swarm() as (_, cluster):
        for quota in 0, -1, 512, "512", "lots", "", None, True, 2**70:
            with pytest.raises(InvalidArgument):
                await cluster.update(state_quota=quota, task_history_retention_limit=1)
        swarm = await cluster.swarm()
        assert (swarm.state_quota, swarm.spec.task_history_retention_limit) == (MIB, 5)


async def test_held_objects_and_finalizers_share_a_limited_reserve(monkeypatch):
    monkeypatch.setattr("pyswarm._core.node.turns.quota.RESERVE_MIN_BYTES", 0)
    monkeypatch.setattr("pyswarm._core.node.turns.quota.RESERVE_SHARE", 40_000 / MIB)
    created, text = [], "x" * 5000

    async def reconcile(job, cluster):
        return None

    async def finalize(job, cluster):
        with suppress(ResourceExhausted):
            for number in range(10):
                created.append(await cluster.objects(Report).create(f"f{number}", Report(text)))

    async with small_swarm() as (swarm, cluster), AsyncExitStack() as stack:
        job = await cluster.objects(Member).create("job", Member())
        await stack.enter_async_context(cluster.controller(Member, reconcile, finalize=finalize))
        await fill(cluster)
        holds = (cluster.objects(Report).hold(f"h{number}", Report(text)) for number in range(4))
        with pytest.raises(ResourceExhausted):
            for hold in holds:
                await stack.enter_async_context(hold)
        await job.remove()
        await swarm.advance(1)
        assert 2 <= len(created) <= 4

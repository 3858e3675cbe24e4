"""A controller can decline ownership, and nothing is removed that is shared or was saved."""

import gc
from collections import Counter
from dataclasses import dataclass

import pytest
import trio

from pyswarm import InvalidArgument, LeaseLost
from support.format_versions import found_swarms_in
from support.job_swarms import job_swarm

pytestmark = pytest.mark.computes

SERVER = {"image": "work", "env": {"SECONDS": "9000"}}


@dataclass(frozen=True)
class Tenant:
    shares: bool = True


@dataclass(frozen=True)
class Team:
    pass


@dataclass(frozen=True)
class Invoice:
    cents: int = 1


def logged(caplog, event: str) -> list[dict]:
    return [record.fields for record in caplog.records if getattr(record, "event", "") == event]


async def create_everything(cluster, name: str) -> None:
    await cluster.services.apply(name, **SERVER)
    await cluster.objects(Invoice).apply(name, Invoice())
    await cluster.with_timeout(10).secrets.create(name, "x")
    async with cluster.lock("billing") as lease:
        await lease.cluster.configs.create(name, "x")
    async with cluster.transaction() as tx:
        tx.networks.create(name)


async def names_in(cluster) -> Counter:
    collections = (cluster.services, cluster.secrets, cluster.configs, cluster.networks)
    found = [
        one.name for each in (*collections, cluster.objects(Invoice)) for one in await each.list()
    ]
    return Counter(name for name in found if name in ("kept", "owned"))


@pytest.mark.parametrize("format", [12, 13])
async def test_what_a_finalizer_creates_is_kept_except_for_its_jobs(monkeypatch, format):
    found_swarms_in(monkeypatch, format)

    async def reconcile(tenant, cluster):
        await create_everything(cluster, "owned")

    async def finalize(tenant, cluster):
        await create_everything(cluster, "kept")
        await (await cluster.services.get("owned")).scale(0)
        await cluster.services.apply("scratch", **SERVER, owner=tenant)
        backup = await cluster.services.apply("backup", image="work", mode="replicated-job")
        await backup.wait_converged()

    async with job_swarm() as jobs, jobs.cluster.controller(Tenant, reconcile, finalize=finalize):
        tenant = await jobs.cluster.objects(Tenant).create("shop", Tenant())
        await jobs.advance(1)
        await tenant.remove()
        await jobs.advance(60)
        assert await names_in(jobs.cluster) == {"kept": 5}
        assert [one.name for one in await jobs.cluster.services.list()] == ["kept"]
        assert jobs.finished("backup") == [0]
        assert (await jobs.cluster.swarm()).format == format


async def test_what_another_kind_modifies_with_a_default_is_shared():
    async def reconcile(one, cluster):
        await cluster.objects(Invoice).modify("total", lambda old: old, default=Invoice())

    async with job_swarm() as jobs, jobs.cluster.controller(Tenant, reconcile):
        tenant = await jobs.cluster.objects(Tenant).create("shop", Tenant())
        await jobs.advance(1)
        async with jobs.cluster.controller(Team, reconcile):
            await jobs.cluster.objects(Team).create("sales", Team())
            await jobs.advance(1)
        await tenant.remove()
        await jobs.advance(60)
        assert len(await jobs.cluster.objects(Invoice).list()) == 1


async def test_a_finalizer_keeps_a_record_that_it_writes_but_not_a_part_that_it_shuts_down():
    async def reconcile_team(team, cluster):
        for name in "final", "draft":
            await cluster.objects(Invoice).apply(name, Invoice())
        await cluster.objects(Tenant).apply("part", Tenant())

    async def finalize(team, cluster):
        await cluster.objects(Invoice).apply("final", Invoice(120))
        await cluster.objects(Tenant).apply("part", Tenant(shares=False))
        async with cluster.transaction() as tx:
            tx.objects(Invoice).update(await cluster.objects(Invoice).get("draft"))

    async def reconcile_tenant(tenant, cluster):
        await cluster.services.apply("site", **SERVER)

    async with job_swarm() as jobs:
        cluster = jobs.cluster
        async with (
            cluster.controller(Team, reconcile_team, finalize=finalize),
            cluster.controller(Tenant, reconcile_tenant),
        ):
            team = await cluster.objects(Team).create("sales", Team())
            await jobs.advance(5)
            await team.remove()
            await jobs.advance(5)
        assert [one.spec for one in await cluster.objects(Invoice).list()] == [Invoice(120)]
        assert await cluster.objects(Tenant).list() == await cluster.services.list() == []


async def test_what_a_late_reconcile_creates_goes_with_its_object():
    async def reconcile(tenant, cluster):
        with trio.CancelScope(shield=True):
            await jobs.cluster.objects(Tenant).remove(tenant.name)
            await cluster.services.create("late", **SERVER)

    async def finalize(tenant, cluster):
        await cluster.services.get("late")

    async with job_swarm() as jobs, jobs.cluster.controller(Tenant, reconcile, finalize=finalize):
        await jobs.cluster.objects(Tenant).create("shop", Tenant())
        await jobs.advance(5)
        assert await jobs.cluster.objects(Tenant).list() == await jobs.cluster.services.list() == []


async def test_a_view_without_an_owner_keeps_its_fence_and_timeout():
    views = []

    async def reconcile(tenant, cluster):
        views.append(cluster.with_timeout(5).without_owner())
        views.append(cluster.without_owner().with_timeout(5))

    async with job_swarm() as jobs:
        assert jobs.cluster.without_owner()._backend is jobs.cluster._backend
        async with jobs.cluster.controller(Tenant, reconcile) as controller:
            await jobs.cluster.objects(Tenant).create("shop", Tenant())
            await jobs.advance(1)
            gc.collect()
            controller._active._lease._refuse_writes()  # the leader does not know that yet
            for view in views[:2]:
                assert view._backend.timeout == 5
                with pytest.raises(LeaseLost):
                    await view.secrets.create("late", "x")


@pytest.mark.parametrize("thing", ["service", "object", "stack"])
@pytest.mark.parametrize("first_kind", [Tenant, Team])
async def test_what_several_objects_apply_outlives_them(thing, first_kind, tmp_path):
    calls = Counter()
    path = tmp_path / "stack.yml"
    path.write_text("services: {proxy: {image: work, environment: {SECONDS: '9000'}}}")

    async def reconcile(obj, cluster):
        calls[obj.name] += 1
        if not getattr(obj.spec, "shares", True):
            return
        if thing == "service":
            await cluster.services.apply("proxy", **SERVER)
        elif thing == "object":
            await cluster.objects(Invoice).apply("proxy", Invoice())
        else:
            await cluster.stacks.deploy("front", path)

    async with job_swarm() as jobs:
        cluster = jobs.cluster
        things = cluster.objects(Invoice) if thing == "object" else cluster.services
        async with cluster.controller(Tenant, reconcile), cluster.controller(Team, reconcile):
            first = await cluster.objects(first_kind).create("one", first_kind())
            await jobs.advance(5)
            (shared,) = await things.list()
            second = await cluster.objects(Tenant).create("two", Tenant())
            await jobs.advance(5)
            for removed in first, second:
                await removed.remove()
                await jobs.advance(30)
                assert await things.list() == [shared]
            assert calls["two"] == 1


async def test_an_update_shares_only_within_a_kind():
    async def reconcile(obj, cluster):
        ledgers = cluster.objects(Invoice)
        if obj.name == "first":
            for name in "Tenant", "Team":
                await ledgers.apply(name, Invoice())
        else:
            await (await ledgers.get(obj.kind)).update(Invoice(2))

    async with job_swarm() as jobs:
        cluster = jobs.cluster
        async with cluster.controller(Tenant, reconcile), cluster.controller(Team, reconcile):
            first = await cluster.objects(Tenant).create("first", Tenant())
            await jobs.advance(1)
            await cluster.objects(Tenant).create("second", Tenant())
            await cluster.objects(Team).create("manager", Team())
            await jobs.advance(1)
            await first.remove()
            await jobs.advance(1)
        assert [one.name for one in await cluster.objects(Invoice).list()] == ["Tenant"]


async def test_objects_that_deploy_into_one_stack_keep_their_own_services(tmp_path):
    async def reconcile(tenant, cluster):
        path = tmp_path / f"{tenant.name}.yml"
        path.write_text(f"services: {{{tenant.name}: {{image: work}}}}")
        await cluster.stacks.deploy("sites", path)

    async with job_swarm() as jobs, jobs.cluster.controller(Tenant, reconcile):
        for name in "ab":
            await jobs.cluster.objects(Tenant).create(name, Tenant())
            await jobs.advance(1)
        await jobs.cluster.objects(Tenant).remove("a")
        await jobs.advance(1)
        assert [one.name for one in await jobs.cluster.services.list()] == ["sites_b"]


async def test_a_shared_service_returns_before_the_move_and_is_kept_after_it(monkeypatch):
    async def reconcile(tenant, cluster):
        await cluster.services.apply("proxy", **SERVER)

    found_swarms_in(monkeypatch, 12)
    async with job_swarm() as jobs, jobs.cluster.controller(Tenant, reconcile):
        tenants = jobs.cluster.objects(Tenant)
        for name in "abc":
            await tenants.create(name, Tenant())
            await jobs.advance(1)
        await tenants.remove("a")
        await jobs.advance(10)
        assert (await jobs.cluster.services.get("proxy")).owner
        assert (await jobs.cluster.swarm()).format == 12
        await jobs.advance("16m")
        assert (await jobs.cluster.swarm()).format == 13
        assert not (await jobs.cluster.services.get("proxy")).owner


async def test_a_shared_service_stays_if_its_owner_is_removed_during_the_call():
    async def reconcile(tenant, cluster):
        await cluster.services.apply("proxy", **SERVER)
        if tenant.name == "two" and (first := await tenants.get("one", default=None)):
            await first.remove()
            await jobs.advance(1)

    async with job_swarm() as jobs, jobs.cluster.controller(Tenant, reconcile):
        tenants = jobs.cluster.objects(Tenant)
        for name in ("one", "two"):
            await tenants.create(name, Tenant())
            await jobs.advance(5)
        assert len(await jobs.cluster.services.list()) == 1


async def test_objects_that_disagree_on_a_shared_service_do_not_loop():
    calls = Counter()

    async def reconcile(tenant, cluster):
        calls[tenant.name] += 1
        await cluster.services.apply("proxy", **SERVER, labels={"for": tenant.name})

    async with job_swarm() as jobs, jobs.cluster.controller(Tenant, reconcile):
        for name in ("one", "two"):
            await jobs.cluster.objects(Tenant).create(name, Tenant())
            await jobs.advance(30)
        assert calls["two"] == 1


async def test_what_is_shared_within_a_family_goes_with_that_family():
    async def reconcile_team(team, cluster):
        await cluster.services.apply("of-team", **SERVER)
        for name in "ab":
            await cluster.objects(Tenant).apply(name, Tenant())

    async def reconcile_tenant(tenant, cluster):
        await cluster.objects(Tenant).apply(tenant.name, tenant.spec)
        await cluster.services.apply("of-team", **SERVER)
        await cluster.services.apply("of-both", **SERVER)
        await cluster.without_owner().services.apply("kept", **SERVER)

    async with job_swarm() as jobs:
        cluster = jobs.cluster
        async with (
            cluster.controller(Team, reconcile_team),
            cluster.controller(Tenant, reconcile_tenant),
        ):
            team = await cluster.objects(Team).create("sales", Team())
            await jobs.advance(5)
            assert (await cluster.services.get("of-both")).owner == team.id
            await team.remove()
            await jobs.advance(5)
        assert [service.name for service in await cluster.services.list()] == ["kept"]


async def test_a_job_of_an_object_cannot_expire_but_one_of_a_lease_can():
    async with job_swarm() as jobs:
        tenant = await jobs.cluster.objects(Tenant).create("shop", Tenant())
        with pytest.raises(InvalidArgument, match="its controller would run it again"):
            await jobs.submit(owner=tenant, remove_after="1m")
        job = await jobs.submit(owner=tenant)
        with pytest.raises(InvalidArgument, match="its controller would run it again"):
            await job.update(remove_after="1m")
        async with jobs.cluster.lock("export") as lease:
            await jobs.submit("leased", owner=lease, remove_after="1s")
            await jobs.advance(30)
            assert [service.name for service in await jobs.cluster.services.list()] == ["job"]


@pytest.mark.parametrize("managers", [pytest.param(2, marks=pytest.mark.long), 3])
async def test_background_work_stands_by_when_its_node_is_demoted(managers, caplog):
    async def reconcile(tenant, cluster):
        while True:
            await cluster.services.list()
            await trio.sleep(0.05)

    async with job_swarm(managers, seed=1) as jobs:
        leader = await jobs.swarm.leader()
        cluster = next(other for other in jobs.swarm.managers if other is not leader)
        await cluster.services.create("site", **SERVER)
        await cluster.objects(Tenant).create("a", Tenant())
        async with (
            cluster.controller(Tenant, reconcile) as controller,
            cluster.autoscale("site", lambda load: 1, max=2, every=0.1),
        ):
            await jobs.advance(1)
            assert controller.is_active
            await (await leader.nodes.get(cluster.node_id)).demote()
            await jobs.advance(2)
            assert not controller.is_active
        assert not logged(caplog, "singleton.failed") and not logged(caplog, "autoscale.failed")

"""A manager slows a limited caller down, without costing it a lease or charging it for others."""

from functools import partial

import pytest
import trio

from pyswarm import Grants, ResourceExhausted
from pyswarm._api.control import guard, pacing, permissions, server
from support.credentials import Flag, Report, limited_to, manager, manager_and_task
from support.held_objects import Mailbox

pytestmark = pytest.mark.long


async def fill(cluster, prefix, count):
    async with cluster.transaction() as tx:
        for number in range(count):
            tx.objects(Report).create(f"{prefix}-{number}", Report())


async def seconds_for(call, times):
    began = trio.current_time()
    for _ in range(times):
        await call()
    return trio.current_time() - began


@pytest.fixture
def costly_objects(monkeypatch):
    """Make a few objects cost as much as many, which keeps the tests quick."""
    for module in guard, permissions:
        monkeypatch.setattr(module, "OBJECT_S", 1000 * pacing.OBJECT_S)


@pytest.mark.usefixtures("costly_objects")
async def test_the_objects_of_other_tenants_cost_nothing():
    async with manager_and_task() as (_, cluster, limited):
        reports = limited.objects(Report)

        async def use():
            async with reports.hold("eu-held", Report()), reports.cache() as cache:
                await cache.sync()
                assert [*cache] == [one.name for one in await reports.list()] == ["eu-held"]
                assert await limited.object_kinds() == ["Report"]

        await fill(cluster, "us", 200)  # looking at them would cost 10 s
        assert await seconds_for(use, 2) < 1


@pytest.mark.usefixtures("costly_objects")
async def test_a_filter_or_page_costs_only_what_it_selects():
    async with manager_and_task() as (_, cluster, limited):
        reports = limited.objects(Report)

        async def use():
            async with reports.watch(name="eu-7"), reports.cache(label="on") as cache:
                assert len(cache) == len(await reports.list(prefix="eu-o")) == 1
                assert len(await reports.list(limit=2, after="eu-3")) == 2

        await fill(cluster, "eu", 200)
        await reports.create("eu-on", Report(), labels={"on": "1"})
        assert await seconds_for(use, 2) < 1


@pytest.mark.usefixtures("costly_objects")
async def test_the_changes_of_other_tenants_delay_no_call():
    async def read_events():
        async for _ in limited.events():
            pass

    async with manager_and_task() as (swarm, cluster, limited), trio.open_nursery() as nursery:
        nursery.start_soon(read_events)
        async with limited.objects(Report).cache() as cache:
            await fill(cluster, "us", 200)
            await swarm.advance("100ms")
            assert await seconds_for(limited.objects(Flag).list, 2) < 1
            assert await seconds_for(cache.sync, 1) < 1
        nursery.cancel_scope.cancel()


async def test_searching_the_locks_of_other_tenants_is_paced_apart(monkeypatch):
    costly = permissions._count(5.0, "lock")
    listing = permissions.Permission(show=permissions._seen_locks, search_cost=costly)
    monkeypatch.setitem(permissions.METHODS, "locks.list", listing)
    async with manager_and_task() as (_, cluster, limited), cluster.lock("other"):
        assert await seconds_for(limited.locks.list, 3) > 5
        assert await seconds_for(limited.objects(Flag).list, 2) < 1


async def test_a_tenant_gets_its_objects_once_and_in_order_of_creation():
    grants = Grants(read={Report: ["eu-*", "eu-b*", "ada"], "REPORT": "us"})
    async with manager() as cluster, limited_to(cluster, grants) as limited:
        await (await cluster.objects(Mailbox, kind="Report").create("a", Mailbox())).remove()
        everything, reports = cluster.objects(Report), limited.objects(Report)
        for name in "eu-z", "us", "Ada", "adam", "eu", "eu-b":
            await everything.create(name, Report())
        assert [one.name for one in await reports.list()] == ["eu-z", "Ada", "eu-b"]
        await (await everything.get("eu-z")).remove()
        async with cluster.transaction() as tx:
            for name in "EU-Z", "eu-é", "eu-a", "eu.":
                tx.objects(Report).create(name, Report())
        await everything.apply("Ada", Report(1))
        names = [one.name for one in await reports.list()]
        assert names == ["Ada", "eu-b", "EU-Z", "eu-é", "eu-a"]


async def flood_with_lists(limited, monkeypatch):
    monkeypatch.setattr(permissions, "OBJECT_S", 1.0)
    return [limited.objects(Report).list] * 8


async def flood_with_calls(limited, monkeypatch):
    monkeypatch.setattr(guard, "CALL_S", 0.05)
    return [limited.objects(Flag).list] * 160


async def flood_with_uploads(limited, monkeypatch):
    monkeypatch.setattr(guard, "DECODED_BYTE_S", 1 / 100_000)
    monkeypatch.setattr(guard, "BACKLOG_BYTES_MAX", 700_000)
    create, large = limited.objects(Report).create, Report(text="x" * 20_000)
    return [partial(create, f"eu-large-{number}", large) for number in range(38)]


async def flood_with_downloads(limited, monkeypatch):
    await limited.objects(Report).create("eu-large", Report(text="x" * 100_000))
    monkeypatch.setattr(guard, "COPIED_BYTE_S", 1 / 100_000)
    return [partial(limited.objects(Report).get, "eu-large")] * 9


@pytest.mark.parametrize(
    "flood", [flood_with_lists, flood_with_calls, flood_with_uploads, flood_with_downloads]
)
async def test_a_caller_that_is_slowed_down_keeps_and_releases_its_locks(flood, monkeypatch):
    async with manager_and_task() as (swarm, cluster, limited):
        await fill(cluster, "eu", 1)
        calls, began = await flood(limited, monkeypatch), trio.current_time()
        async with trio.open_nursery() as nursery:
            async with limited.lock("reports/x", ttl=2):
                for call in calls:
                    nursery.start_soon(call)
                await swarm.advance("3s")
                leaving_at = trio.current_time()
            assert trio.current_time() - leaving_at < 0.5 and await cluster.locks.list() == []
        assert trio.current_time() - began > 5
        assert abs(limited.now() - cluster.now()) < 0.5


async def test_a_renewal_passes_the_calls_that_its_client_has_not_sent_yet(monkeypatch):
    async with manager_and_task() as (_, _, limited):
        calls = await flood_with_uploads(limited, monkeypatch)
        monkeypatch.setattr(guard, "BACKLOG_BYTES_MAX", 0)
        async with limited.lock("reports/x", ttl=4), trio.open_nursery() as nursery:
            for call in calls:
                nursery.start_soon(call)


async def test_a_release_does_not_pass_a_write_that_was_cancelled_before_it(monkeypatch):
    async with manager_and_task() as (swarm, cluster, limited):
        calls = await flood_with_calls(limited, monkeypatch)
        async with trio.open_nursery() as nursery:
            async with limited.lock("reports/x"), trio.open_nursery() as writing:
                for call in calls[:100]:
                    nursery.start_soon(call)
                await swarm.advance("100ms")
                writing.start_soon(limited.objects(Report).create, "eu-late", Report())
                await swarm.advance("100ms")
                for call in calls[100:]:
                    nursery.start_soon(call)
                await swarm.advance("100ms")
                writing.cancel_scope.cancel()
            assert await cluster.objects(Report).list() == await cluster.locks.list() == []
        assert await cluster.objects(Report).list() == []


async def test_a_caller_at_its_limit_of_calls_keeps_its_locks(monkeypatch):
    monkeypatch.setattr(server, "CALLS_MAX", 4)
    async with manager_and_task() as (swarm, _, limited):
        report = await limited.objects(Report).create("eu-1", Report())
        async with limited.lock("reports/x", ttl=2), trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(report.wait_for, lambda current: False)
            await swarm.advance("5s")
            began = trio.current_time()
            with pytest.raises(ResourceExhausted, match="limit of 4 waits"):
                await report.wait_for(lambda current: True)
            assert 30 <= trio.current_time() - began <= 60
            nursery.cancel_scope.cancel()


async def test_a_flood_of_renewals_is_slowed_down(monkeypatch):
    monkeypatch.setattr(guard, "CALL_S", 0.5)
    async with manager_and_task() as (_, _, limited):
        await limited.locks._acquire("0" * 24, "reports/x", 60.0, 1, False)
        assert await seconds_for(partial(limited.locks._renew, "0" * 24), 20) > 7

"""Objects and controllers while several releases of an application run."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

import pytest
import trio

import pyswarm
from pyswarm import FailedPrecondition, InvalidArgument, UndecodableObject
from pyswarm._api.sdk.object_requests import object_problems
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.long


@dataclass
class Database:
    size_mb: int = 1024


def upgrade(stored, version):
    return {"size_gb": 1024 // (1024 * 1024 // stored["size_mb"])}


@pyswarm.kind("Database", version=2, upgrade=upgrade)
@dataclass
class Postgres:
    size_gb: int
    zone: str = ""


@asynccontextmanager
async def one_node(**options):
    async with LocalSwarm(1, 0, virtual_time=True, heartbeat_period=30, **options) as swarm:
        yield swarm, await swarm.leader()


async def nothing(obj, cluster):
    pass


async def names(objects):
    return [one.name for one in await objects.list()]


async def test_versions_are_enforced_for_each_object_and_every_kind_of_write():
    async with one_node() as (_, cluster):
        old, new = cluster.objects(Database), cluster.objects(Postgres)
        for name, size in ("a", 2048), ("b", 2048), ("broken", 0):
            await old.create(name, Database(size))
        a, b, broken = await new.list()
        assert (a.spec, a.class_version) == (Postgres(2), 1)
        with pytest.raises(UndecodableObject, match="ZeroDivisionError"):
            _ = broken.spec
        await new.apply("a", Postgres(2))
        await b.update(labels={"team": "shop"})
        assert [one.class_version for one in await old.list()] == [2, 2, 1]
        with pytest.raises(UndecodableObject, match=r"version 2.*version 1"):
            await old.apply("a", Database())
        handle = await old.get("a")
        with pytest.raises(UndecodableObject):  # the request of an earlier release of pyswarm
            await old._requests._update(handle.id, handle.generation, b"{}", {})
        async with cluster.transaction() as tx:
            tx.objects(Postgres).create("c", Postgres(1))
            tx.objects(Database).update(handle, labels={"team": "shop"})
        assert [(await new.get(name)).spec for name in "ac"] == [Postgres(2), Postgres(1)]


async def test_the_newest_controller_is_the_active_one():
    async with one_node() as (swarm, cluster), cluster.controller(Database, nothing) as first:
        async with cluster.controller(Database, nothing) as second:
            await swarm.advance(1)
            assert first.is_active
            async with cluster.controller(Postgres, nothing) as newest:
                await swarm.advance(1)
                assert [one.is_active for one in (first, second, newest)] == [0, 0, 1]
                db = await cluster.objects(Postgres).create("orders", Postgres(1))
        await swarm.advance(1)
        await db.refresh()
        assert first.is_active
        assert "stored as version 2" in db.error


@pytest.mark.parametrize("newer", [Database, Postgres], ids=["same-version", "later-version"])
@pytest.mark.parametrize("older_starts", ["before", "beside", "after"])
async def test_an_older_release_never_skips_the_finalizer(older_starts, newer):
    finalized = []

    async def finalize(db, cluster):
        finalized.append(db.name)

    async with one_node() as (swarm, cluster):
        older = cluster.controller(Database, nothing, ttl=60)
        databases = cluster.objects(Database)
        early, late = [await databases.create(name, Database()) for name in ("early", "late")]

        async def start_older(moment):
            if older_starts == moment:
                await older.start()

        async with cluster.controller(Database, nothing):
            await swarm.advance(1)
        await start_older("before")
        async with cluster.controller(newer, nothing, finalize=finalize):
            await swarm.advance(1)
            await start_older("beside")
        await start_older("after")
        await early.remove()
        await swarm.advance(90)
        await late.remove()
        await (await databases.create("unclaimed", Database())).remove()
        await swarm.advance(1)
        assert await names(databases) == ["early", "late"]
        async with cluster.controller(newer, nothing, finalize=finalize):
            await swarm.advance(1)
        assert (sorted(finalized), await names(databases)) == (["early", "late"], [])
        await older.aclose()


@pytest.mark.parametrize(
    ("cls", "finalize"), [(Database, nothing), (Postgres, None)], ids=["finalize", "later-version"]
)
async def test_health_says_how_to_complete_a_rollback(cls, finalize):
    async with one_node() as (swarm, cluster), cluster.controller(Database, nothing, ttl=600):
        async with cluster.controller(Database, nothing, finalize=nothing):
            db = await cluster.objects(Database).create("orders", Database())
        await db.remove()
        await swarm.advance("11m")
        problem, controller = (await cluster.health()).problems
        assert (problem.code, controller.code) == ("object-stuck", "work-failing")
        assert "Database orders has been waiting for its finalizer for 11 min" in problem.message
        assert "pass a `finalize` function" in problem.message
        assert "object rm --force" in problem.message
        async with cluster.controller(cls, nothing, finalize=finalize):
            await swarm.advance(1)
        assert await names(cluster.objects(Database)) == []


async def test_a_controller_that_knows_no_ranks_cannot_skip_a_waiting_finalizer():
    async with one_node() as (swarm, cluster), cluster.lock("controller/Database") as lease:
        db = await cluster.objects(Database).create("orders", Database())
        async with cluster.controller(Database, nothing, finalize=nothing):
            await swarm.advance(1)
            requests = lease.cluster.objects(Database)._requests  # as in earlier releases
            await requests._set_finalizer("Database", False)
            await db.remove()
            with pytest.raises(FailedPrecondition, match="newer controller"):
                await requests._remove(db.id, True)
            assert await names(cluster.objects(Database)) == ["orders"]


@pytest.mark.parametrize("overlaps", [False, True])
async def test_a_later_release_can_drop_the_finalizer(overlaps):
    async with one_node() as (swarm, cluster):
        db = await cluster.objects(Database).create("orders", Database())
        earlier = cluster.controller(Database, nothing, finalize=nothing)
        await earlier.start()
        await swarm.advance(1)
        if not overlaps:
            await earlier.aclose()
        async with cluster.controller(Database, nothing):
            await earlier.aclose()
            await db.remove()
            await swarm.advance(1)
            assert await names(cluster.objects(Database)) == ["orders"] * overlaps
            await swarm.advance(60)
            assert await names(cluster.objects(Database)) == []


@dataclass
class Tenant:
    pass


@dataclass
class Project:
    pass


@pytest.mark.parametrize("finalizes_projects", [False, True])
async def test_possessions_outlive_finalizers_at_any_depth(finalizes_projects):
    may_end, seen = trio.Event(), []

    async def tenant(one, cluster):
        if not await cluster.configs.list(name="login"):
            await cluster.configs.create("login", b"x")
        await cluster.services.apply("proxy", image="idle", replicas=0)
        await cluster.objects(Project).apply("shop", Project())

    async def project(one, cluster):
        await cluster.objects(Database).apply("orders", Database())

    async def left(cluster):
        return await names(cluster.configs) + await names(cluster.services)

    async def close(db, cluster):
        await may_end.wait()
        seen.append(await left(cluster))

    async with (
        one_node() as (swarm, cluster),
        cluster.controller(Tenant, tenant),
        cluster.controller(Project, project, finalize=nothing if finalizes_projects else None),
        cluster.controller(Database, nothing, finalize=close),
    ):
        shop = await cluster.objects(Tenant).create("shop", Tenant())
        await swarm.advance(1)
        await shop.remove()
        await swarm.advance(5)
        may_end.set()
        await swarm.advance(1)
        assert seen == [["login", "proxy"]]
        assert await left(cluster) == await cluster.object_kinds() == []


async def test_only_objects_that_are_stuck_for_long_are_problems():
    async def reconcile(db, cluster):
        if db.name == "hangs":
            await trio.sleep_forever()
        if not db.spec.size_mb:
            raise ValueError(f"no size at {cluster.now()}")

    async with one_node() as (swarm, cluster), cluster.controller(Database, reconcile, ttl=120):
        databases = cluster.objects(Database)
        for name, size in ("fails", 0), ("hangs", 1), ("works", 1):
            await databases.create(name, Database(size))
        await swarm.advance("9m")
        assert await object_problems(cluster._backend) == []
        await swarm.advance("2m")
        fails, hangs = await object_problems(cluster._backend)
        assert fails.startswith("Database fails has been failing for 1")
        assert hangs.startswith("Database hangs has had a call")
        await databases.apply("fails", Database(1))
        await swarm.advance(1)
        assert await object_problems(cluster._backend) == [hangs]


# -- admission


def never_shrinks(spec, request):
    if request.old and spec.size_gb < request.old.size_gb:
        raise InvalidArgument(f"{request.name} cannot shrink")
    if len(request.view.objects(Postgres).keys() | {request.name}) > 2:
        raise InvalidArgument("too many databases")


def default_zone(spec, request):
    return replace(spec, zone=spec.zone or request.labels.get("zone", "a"))


ADMISSION = [pyswarm.admit(Postgres, default_zone), pyswarm.admit(Postgres, never_shrinks)]


async def test_admission_completes_and_refuses_objects_from_every_writer():
    services = []
    admission = [lambda spec, request: services.append(spec.name), *ADMISSION]

    async def shrink(tenant, cluster):
        await cluster.objects(Postgres).apply("a", Postgres(1))

    async with one_node(admission=admission) as (swarm, cluster):
        databases = cluster.objects(Postgres)
        a = await databases.create("a", Postgres(2))
        assert a.spec == Postgres(2, "a")
        assert (await databases.apply("a", Postgres(2))).generation == 1
        await cluster.objects(Database).create("b", Database(), labels={"zone": "b"})
        assert (await databases.get("b")).spec == Postgres(1, "b")
        with pytest.raises(InvalidArgument, match="too many"):
            await databases.create("c", Postgres(1))
        with pytest.raises(InvalidArgument, match="a cannot shrink"):
            async with cluster.transaction() as tx:
                tx.services.create("web", image="web", replicas=0)
                tx.objects(Postgres).update(a, Postgres(1))
        assert (services, await cluster.services.list()) == (["web"], [])
        async with cluster.controller(Tenant, shrink):
            tenant = await cluster.objects(Tenant).create("shop", Tenant())
            await swarm.advance(1)
        await tenant.refresh()
        assert "a cannot shrink" in tenant.error


async def test_a_missing_admission_function_stops_only_its_own_kind():
    async with one_node(admission=ADMISSION[1:]) as (swarm, cluster):
        await swarm.advance(1)
        cluster = await swarm.restart(await swarm.stop(cluster), admission=[])
        await swarm.advance(5)
        with pytest.raises(FailedPrecondition, match="lacks admission:never_shrinks@Database"):
            await cluster.objects(Postgres).create("a", Postgres(1))
        await cluster.objects(Tenant).create("shop", Tenant())
        await cluster.services.create("web", image="web", replicas=0)
        await cluster.remove_plugin("admission:never_shrinks@Database")
        await cluster.objects(Postgres).create("a", Postgres(1))

"""A service ends with its owner, and ``remove(wait=True)`` returns when its tasks have ended."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
import trio

from pyswarm import Cluster, Grants
from pyswarm._api.web.details import service_details
from pyswarm.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    LeaseLost,
    NotFound,
    PermissionDenied,
)
from pyswarm.testing import LocalSwarm
from support.credentials import limited_to, manager
from support.swarms import IMAGES, until


@dataclass
class Notebook:
    user: str


async def slow_to_stop(task) -> None:
    try:
        await trio.sleep_forever()
    finally:
        with trio.CancelScope(shield=True):
            await trio.sleep(8)


def local_swarm(managers: int = 1, workers: int = 0) -> LocalSwarm:
    return LocalSwarm(managers, workers, images={**IMAGES, "slow": slow_to_stop}, virtual_time=True)


async def names(cluster: Cluster) -> list[str]:
    return sorted(service.name for service in await cluster.services.list())


@pytest.mark.parametrize("method", ["create", "apply"])
async def test_a_service_ends_with_its_lease_or_its_object(method: str) -> None:
    async with local_swarm() as swarm:
        cluster = swarm["node-1"]
        make = getattr(cluster.services, method)
        notebook = await cluster.objects(Notebook).create("ada", Notebook("ada"))
        async with cluster.lock("dask") as lease:
            leased = await make("leased", image="sleeper", owner=lease)
            owned = await make("owned", image="sleeper", owner=notebook)
            await make("free", image="sleeper", owner=None)
            await leased.update(env={"A": "1"})
            await leased.rollback()
            for service, owner in ((leased, "lock dask"), (owned, "Notebook/ada")):
                settings = dict((await service_details(cluster, service.id, ()))["settings"])
                assert settings["Owner"] == [owner]
        assert await names(cluster) == ["free", "owned"]
        await notebook.remove()
        assert await names(cluster) == ["free"]


@pytest.mark.parametrize("kind", ["secrets", "configs", "networks"])
async def test_a_dependency_ends_with_its_owner_once_it_is_unused(kind: str) -> None:
    async with local_swarm() as swarm:
        cluster = swarm["node-1"]
        collection, data = getattr(cluster, kind), [] if kind == "networks" else ["1"]
        before = await collection.list()
        notebook = await cluster.objects(Notebook).create("ada", Notebook("ada"))
        await collection.create("unused", *data, owner=notebook)
        async with cluster.lock("work") as lease:
            used = await collection.create("used", *data, owner=lease)
            web = await cluster.services.create("web", image="sleeper", **{kind: [used]})
        await notebook.remove()
        for owner, error in ((lease, NotFound), (notebook, NotFound), ("work", InvalidArgument)):
            with pytest.raises(error):
                await collection.create("late", *data, owner=owner)
        assert [one for one in await collection.list() if one not in before] == [used]
        if data:
            await collection.rotate("used", "2")
            await collection.rotate("used", "3")
        await web.remove(wait=True)
        await swarm.advance(1)
        assert await collection.list() == before


async def test_the_service_of_a_killed_leader_is_removed_by_its_successor() -> None:
    async with local_swarm(3) as swarm, trio.open_nursery() as nursery:
        leader = await swarm.leader()

        async def own(task_status) -> None:
            with pytest.raises(LeaseLost):
                async with leader.lock("dask", ttl=10) as lease:
                    await leader.services.create("work", image="sleeper", owner=lease)
                    task_status.started()
                    await trio.sleep_forever()

        await nursery.start(own)
        await swarm.crash(leader)
        successor = await swarm.leader()
        assert await names(successor) == ["work"]
        await swarm.advance(30)
        assert await names(successor) == []


async def test_apply_updates_its_own_service_and_takes_over_no_other() -> None:
    async with local_swarm() as swarm:
        cluster = swarm["node-1"]
        free = await cluster.services.create("free", image="sleeper")
        async with cluster.lock("a") as first, cluster.lock("b") as second:
            created = await cluster.services.apply("web", image="sleeper", owner=first)
            updated = await cluster.services.apply("web", image="reader", owner=first)
            assert (updated.id, updated.spec.task.container.image) == (created.id, "reader")
            await updated.rollback()
            await cluster.services.apply("web", image="reader", owner=first)
            assert (await cluster.services.apply("web", image="sleeper")).owner == created.owner
            for name in ("web", "free"):
                with pytest.raises(FailedPrecondition, match="does not belong to this owner"):
                    await cluster.services.apply(name, image="failer", owner=second)
        assert await names(cluster) == ["free"] and await free.refresh() == free.value


async def test_the_next_holder_of_a_lock_gets_a_new_service() -> None:
    async with local_swarm(3) as swarm, trio.open_nursery() as nursery:
        ids = set()

        async def work(cluster: Cluster) -> None:
            async with cluster.lock("dask") as lease:
                ids.add((await cluster.services.apply("work", image="sleeper", owner=lease)).id)

        for cluster in swarm.managers:
            nursery.start_soon(work, cluster)
        await until(lambda: len(ids) == 3)


async def test_an_explicit_owner_replaces_the_owner_of_a_controller() -> None:
    async with local_swarm() as swarm, swarm["node-1"].lock("session") as lease:
        cluster = swarm["node-1"]

        async def reconcile(notebook, cluster) -> None:
            await cluster.services.apply("leased", image="sleeper", owner=lease)
            await cluster.services.apply("usual", image="sleeper")

        async with cluster.controller(Notebook, reconcile):
            notebook = await cluster.objects(Notebook).create("ada", Notebook("ada"))
            await swarm.advance(1)
            assert await names(cluster) == ["leased", "usual"]
            await notebook.remove()
        assert await names(cluster) == ["leased"]


async def test_an_invalid_or_ended_owner_creates_nothing() -> None:
    async with local_swarm() as swarm:
        cluster = swarm["node-1"]
        async with cluster.lock("dask") as lease:
            with pytest.raises(InvalidArgument, match="a lease or the handle of an object"):
                await cluster.services.create("web", image="sleeper", owner="dask")
        notebook = await cluster.objects(Notebook).create("ada", Notebook("ada"))
        await notebook.remove()
        for make in (cluster.services.create, cluster.services.apply):
            for owner in (lease, notebook):
                with pytest.raises(NotFound, match="would own service web"):
                    await make("web", image="sleeper", owner=owner)
        leases = []

        async def work(partition, lease) -> None:
            leases.append(lease)
            await trio.sleep_forever()

        async with cluster.partitions("shards", 1, work):
            await until(lambda: bool(leases))
            with pytest.raises(InvalidArgument, match="partition"):
                await cluster.services.create("web", image="sleeper", owner=leases[0])
        assert await names(cluster) == []


async def test_a_credential_can_neither_change_nor_end_a_service() -> None:
    grants = Grants(write=[Notebook], locks=["mine"], monitor=True)
    async with manager() as cluster, limited_to(cluster, grants) as limited:
        notebook = await limited.objects(Notebook).create("ada", Notebook("ada"))
        await cluster.services.create("web", image="sleeper", owner=notebook)
        web = await limited.services.get("web")
        async with limited.lock("mine") as lease, cluster.lock("hidden") as hidden:
            for call in (
                lambda: limited.services.create("other", image="sleeper", owner=lease),
                lambda: web.scale(0, remove=["web.1"]),
                lambda: web.remove(wait=True),
                notebook.remove,
            ):
                with pytest.raises(PermissionDenied):
                    await call()
            other = await cluster.services.create("other", image="sleeper", owner=hidden)
            assert "hidden" not in repr(await service_details(limited, other.id, ()))
        async with limited.objects(Notebook).hold("held", Notebook("grace")) as held:
            with pytest.raises(PermissionDenied, match="cannot own service"):
                await cluster.services.create("held", image="sleeper", owner=held)
        assert await names(cluster) == ["web"]


async def test_remove_waits_for_the_tasks_and_can_be_repeated_after_a_timeout() -> None:
    async with local_swarm(3) as swarm:
        leader = await swarm.leader()
        cluster = next(one for one in swarm.managers if one is not leader)
        web = await cluster.services.create("web", image="slow", replicas=3)
        await web.wait_converged()
        with pytest.raises(InvalidArgument, match="timeout requires wait=True"):
            await web.remove(timeout=1)
        with pytest.raises(InvalidArgument):
            await web.remove(wait=True, timeout="soon")
        assert await names(cluster) == ["web"]
        with pytest.raises(DeadlineExceeded, match="tasks of service web did not end within 2 s"):
            await web.remove(wait=True, timeout="2s")
        assert await names(cluster) == [] and len(await cluster.tasks.list()) == 3
        await web.remove(wait=True)
        assert await cluster.tasks.list() == []
        await web.remove(wait=True)  # the tasks may end just before a call is repeated
        with pytest.raises(NotFound):
            await web.remove()


async def test_remove_outlasts_the_leader_and_does_not_wait_for_its_lost_node() -> None:
    async with local_swarm(3) as swarm, trio.open_nursery() as nursery:
        leader = await swarm.leader()
        lost, cluster = leader.node_id, next(one for one in swarm.managers if one is not leader)
        web = await cluster.services.create("web", image="slow", replicas=3)
        await web.wait_converged()

        async def crash_soon() -> None:
            await trio.sleep(1)
            await swarm.crash(leader)

        nursery.start_soon(crash_soon)
        await web.remove(wait=True, timeout=120)
        assert [task.node_id for task in await cluster.tasks.list()] == [lost]


@pytest.mark.parametrize(
    "options",
    [
        {"image": "finisher", "mode": "replicated-job"},
        {"image": "failer"},
        {"image": "sleeper", "constraints": ["node.labels.missing==1"]},
        {"image": "slow", "mode": "global"},
        {"image": "sleeper", "replicas": 0},
    ],
)
async def test_remove_waits_for_any_kind_of_service(options) -> None:
    async with local_swarm() as swarm:
        service = await swarm["node-1"].services.create("web", **options)
        await swarm.advance(7)
        await service.remove(wait=True, timeout=20)
        assert await swarm["node-1"].tasks.list() == []

"""``cluster.resolve``: names stay right while services and managers come and go."""

from __future__ import annotations

import pytest

from pyswarm import Cluster, MemoryNetwork, blocking
from pyswarm.errors import NotFound, Unavailable
from pyswarm.storage import MemoryDirectory
from pyswarm.testing import LocalSwarm
from support.swarms import executor, one_node, until


async def addresses(cluster: Cluster, name: str) -> tuple[str, ...]:
    return (await cluster.resolve(name)).addresses


async def test_service_and_task_names_resolve() -> None:
    async with one_node() as cluster:
        await cluster.networks.create("back")
        db = await cluster.services.create("db", image="sleeper", replicas=2, networks=["back"])
        await db.wait_converged()
        found = await cluster.resolve("DB")
        assert repr(found) == f"<db: {found.address} (not reachable from here)>"  # no mesh
        assert await addresses(cluster, "db.back") == found.addresses
        tasks = await addresses(cluster, "tasks.db")
        assert len(tasks) == 2
        own = await cluster.resolve("tasks.db")
        assert repr(own) == f"<tasks.db: {', '.join(own.addresses)}>"
        each = [await addresses(cluster, task.name) for task in await db.running()]
        assert sorted(each) == sorted([(one,) for one in tasks])
        await cluster.services.create("web", image="sleeper", ports=["8080:80"])
        with pytest.raises(NotFound, match="called dbb, did you mean db"):
            await cluster.resolve("dbb")
        with pytest.raises(NotFound, match="web is on no network") as error:
            await cluster.resolve("web")
        assert "8080 is open on every node" in error.value.hint


async def test_names_resolve_to_no_old_task_after_an_update() -> None:
    """The update is start-first, so old and new tasks run side by side for a while."""
    async with one_node() as cluster:
        await cluster.networks.create("back")
        web = await cluster.services.create(
            "web",
            image="sleeper",
            replicas=3,
            networks=["back"],
            endpoint_mode="dnsrr",
            update={"order": "start-first", "parallelism": 1, "monitor": 0.01},
        )
        await web.wait_converged()
        before = await addresses(cluster, "web")
        await web.update(env_add={"V": "2"})
        await web.wait_converged()

        async def is_new() -> bool:
            now = await addresses(cluster, "web")
            return len(now) == 3 and not set(now) & set(before)

        await until(is_new)
        await web.scale(0)
        await until(lambda: has_none(cluster, "web"))
        with pytest.raises(Unavailable, match="no task of web is running"):
            _ = (await cluster.resolve("web")).address
        await web.remove()
        with pytest.raises(NotFound):
            await cluster.resolve("web")


async def has_none(cluster: Cluster, name: str) -> bool:
    return not await addresses(cluster, name)


async def test_names_resolve_after_force_new_cluster() -> None:
    network, state = MemoryNetwork(), MemoryDirectory()
    async with one_node(network=network, state_dir=state) as cluster:
        await cluster.networks.create("back")
        db = await cluster.services.create(
            "db", image="sleeper", networks=["back"], restart={"delay": 0}
        )
        await db.wait_converged()
        before = await cluster.resolve("db")
        (stopped,) = await db.running()
    async with Cluster.open(
        state, network=network, executor=executor(), force_new_cluster=True
    ) as cluster:
        await cluster.wait_ready()
        db = await cluster.services.get("db")

        async def is_replaced() -> bool:  # the old task counts as running until the node reports
            return any(task.id != stopped.id for task in await db.running())

        await until(is_replaced)
        assert len(await addresses(cluster, "tasks.db")) == 1
        assert await cluster.resolve("db") == before


def test_blocking_api_resolves_names() -> None:
    with blocking.Cluster.init(executor=executor()) as cluster:
        cluster.networks.create("back")
        service = cluster.services.create("db", image="sleeper", networks=["back"])
        service.wait_converged()
        assert cluster.resolve("db").address.startswith("127.")


async def test_a_worker_resolves_the_names_on_its_networks() -> None:
    async with LocalSwarm(managers=1, workers=1, executor=lambda name: executor()) as swarm:
        (manager,), (worker,) = swarm.managers, swarm.workers
        await manager.networks.create("back")
        service = await manager.services.create(
            "db", image="sleeper", replicas=2, networks=["back"]
        )
        await service.wait_converged(timeout=20)
        assert (await worker.resolve("db")).addresses == (await manager.resolve("db")).addresses
        with pytest.raises(NotFound, match="did you mean db"):
            await worker.resolve("dbb")


async def test_without_the_mesh_only_a_nodes_own_tasks_are_reachable() -> None:
    async with LocalSwarm(managers=1, workers=1, executor=lambda name: executor()) as swarm:
        (manager,), (worker,) = swarm.managers, swarm.workers
        await manager.networks.create("back")
        db = await manager.services.create("db", image="sleeper", mode="global", networks=["back"])
        tasks = (await db.wait_converged(timeout=20)).tasks

        async def worker_knows_both() -> bool:
            return len(await addresses(worker, "tasks.db")) == 2

        await until(worker_knows_both)
        for cluster in (manager, worker):
            assert not (await cluster.resolve("db")).is_reachable
            assert not (await cluster.resolve("tasks.db")).is_reachable
            for task in tasks:
                found = await cluster.resolve(task.name)
                assert found.is_reachable == (task.node_id == cluster.node_id)

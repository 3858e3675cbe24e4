import asyncio

import pytest
from failover_operator import Database, reconcile

from pyswarm import Cluster, Service
from pyswarm.testing import LocalSwarm


async def check_every_commit(cluster: Cluster) -> None:
    """Replay the stored history of the services, and count the primaries after each commit."""
    latest = max(service.version for service in await cluster.services.list())
    labels = {}
    async for event in cluster.events(after=0, kinds=["service"]):
        labels[event.name] = event.new.spec.labels if isinstance(event.new, Service) else {}
        if event.is_last:  # of its commit
            primaries = [name for name in labels if "primary" in labels[name]]
            assert len(primaries) <= 1, f"version {event.version} has the primaries {primaries}"
            if event.version == latest:
                break


@pytest.mark.swarm_faults(seeds=100, loop="asyncio")
async def test_at_most_one_primary() -> None:
    async with LocalSwarm(3, 0, images={"db": lambda task: asyncio.Event().wait()}) as swarm:
        await swarm.run_on_managers(
            lambda cluster: cluster.controller(Database, reconcile, watches={"node": None})
        )
        await (await swarm.leader()).objects(Database).create("db", Database(list(swarm.names)))
        await swarm.advance("45s")  # crashes, partitions, lost messages and full disks
        await swarm.advance("15s", faults=False)

        cluster = await swarm.leader()
        await check_every_commit(cluster)
        (primary,) = await cluster.services.list(label="primary=db")
        assert (await cluster.objects(Database).get("db")).status == {"primary": primary.name}

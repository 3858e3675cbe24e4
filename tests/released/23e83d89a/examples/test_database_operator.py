import asyncio

import pytest
from database_operator import Database, reconcile

from pyswarm.testing import LocalSwarm


@pytest.mark.swarm_faults(seeds=3, loop="asyncio")
async def test_the_operator_follows_changes_under_faults() -> None:
    async with LocalSwarm(images={"postgres": lambda task: asyncio.Event().wait()}) as swarm:
        await swarm.run_on_managers(lambda cluster: cluster.controller(Database, reconcile))
        for spec in Database("16", replicas=2), Database("17", replicas=3):
            await (await swarm.leader()).objects(Database).apply("orders", spec)
            await swarm.advance("1m")  # crashes, partitions, lost messages and full disks
        await swarm.advance("1m", faults=False)
        cluster = await swarm.leader()
        assert (await cluster.objects(Database).get("orders")).status == {"running": 3}
        running = await (await cluster.services.get("db-orders")).running()
        assert [t.spec.container and t.spec.container.image for t in running] == ["postgres:17"] * 3

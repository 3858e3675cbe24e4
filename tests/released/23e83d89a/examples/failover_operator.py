"""A failover operator: when the node of a database's primary is lost, a replica is promoted."""

import asyncio
from dataclasses import dataclass

from pyswarm import Cluster, LocalSwarm, NodeState, ObjectHandle, ServiceHandle


@dataclass(frozen=True)
class Database:
    hosts: list[str]


async def member(db: ObjectHandle[Database], host: str, cluster: Cluster) -> ServiceHandle:
    name, place = f"{db.name}-{host}", [f"node.hostname=={host}"]
    found = [one for one in await cluster.services.list(name=name) if one.name == name]
    return found[0] if found else await cluster.services.create(name, image="db", constraints=place)


async def reconcile(db: ObjectHandle[Database], cluster: Cluster) -> dict[str, str | None]:
    alive = {node.name for node in await cluster.nodes.list() if node.state != NodeState.DOWN}
    members = await asyncio.gather(*(member(db, h, cluster) for h in db.spec.hosts if h in alive))
    primary = next(iter(await cluster.services.list(label=f"primary={db.name}")), None)
    if not members or primary in members:
        return {"primary": primary.name if primary else None}
    async with cluster.transaction() as tx:  # one commit, so that there are never two primaries
        tx.services.update(members[0], label_add={"primary": db.name}, env_add="PRIMARY=1")
        if primary is not None:
            tx.services.update(primary, label_rm="primary", env_rm="PRIMARY")
    return {"primary": members[0].name}


async def main() -> None:
    async with LocalSwarm(1, 2, images={"db": lambda task: task.wait_stop(None)}) as swarm:
        cluster = await swarm.leader()
        await cluster.objects(Database).create("orders", Database(["node-2", "node-3"]))
        async with cluster.controller(Database, reconcile, timeout="1m", watches={"node": None}):
            async for db in cluster.objects(Database).watch(name="orders"):
                if db.status:
                    print("the primary is", db.status["primary"])
                    if db.status["primary"] == "orders-node-3":
                        break
                    await swarm.crash("node-2")


if __name__ == "__main__":
    asyncio.run(main())

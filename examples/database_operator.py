"""A database operator: each Database object gets a password and a service, and a last backup."""

import asyncio
import secrets
from contextlib import suppress
from dataclasses import dataclass

from pyswarm import AlreadyExists, CallableExecutor, Cluster, ObjectHandle


@dataclass(frozen=True)
class Database:
    version: str
    replicas: int = 1


async def reconcile(db: ObjectHandle[Database], cluster: Cluster) -> dict[str, int]:
    password = f"db-{db.name}-password"
    with suppress(AlreadyExists):
        await cluster.secrets.create(password, secrets.token_hex())
    service = await cluster.services.apply(
        f"db-{db.name}",
        image=f"postgres:{db.spec.version}",
        replicas=db.spec.replicas,
        secrets=[password],
        env={"POSTGRES_PASSWORD_FILE": f"/run/secrets/{password}"},
    )
    return {"running": len(await service.running())}


async def take_last_backup(db: ObjectHandle[Database], cluster: Cluster) -> None:
    job = await cluster.services.apply(f"backup-{db.name}", image="backup", mode="replicated-job")
    await job.wait_converged(timeout=600)


async def main() -> None:
    # Functions stand in for the images. With ContainerExecutor(), the tasks are containers.
    images = {"postgres": lambda task: task.wait_stop(None), "backup": lambda _: print("backed up")}
    async with (
        Cluster.init(executor=CallableExecutor(images)) as cluster,
        cluster.controller(Database, reconcile, finalize=take_last_backup),
    ):
        await cluster.objects(Database).create("orders", Database("16", replicas=2))
        async for db in cluster.objects(Database).watch():
            if db.action == "remove":
                break
            if db.status == {"running": 2} and not db.pending_delete:
                print(db.name, db.status)
                await db.remove()
        services, secrets = await cluster.services.list(), await cluster.secrets.list()
        print(f"{len(services)} services and {len(secrets)} secrets are left")


if __name__ == "__main__":
    asyncio.run(main())

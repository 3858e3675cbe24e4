"""The example's database operator goes through a second release and its rollback, under faults."""

import runpy
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio

import pyswarm
from pyswarm.testing import LocalSwarm, check_releases

pytestmark = pytest.mark.release

OPERATOR = runpy.run_path(str(Path(__file__).parents[5] / "examples" / "database_operator.py"))
Database, reconcile = OPERATOR["Database"], OPERATOR["reconcile"]


@pyswarm.kind(
    "Database",
    version=2,
    upgrade=lambda old, _: {"major": int(old["version"]), "standbys": old["replicas"] - 1},
    downgrade=lambda new: {"version": str(new["major"]), "replicas": new["standbys"] + 1},
)
@dataclass(frozen=True)
class Postgres:
    major: int
    standbys: int = 0

    version = property(lambda self: str(self.major))
    replicas = property(lambda self: self.standbys + 1)


@pytest.mark.swarm_faults(seeds=3)
async def test_the_operator_survives_a_release_and_its_rollback():
    check_releases(Database, Postgres, [(Database("16", 2), Postgres(16, 1))])
    upgraded, backups, passwords = set(), [], {}

    async def postgres(task):
        passwords[key := object()] = list(task.secrets.values())
        try:
            await trio.sleep_forever()
        finally:
            del passwords[key]

    async def backup(task):
        backups.append(task.service_name)

    async def application(cluster):
        if (await cluster.status()).hostname in upgraded:
            block = cluster.controller(Postgres, reconcile, finalize=OPERATOR["take_last_backup"])
        else:
            block = cluster.controller(Database, reconcile)
        async with block:
            await trio.sleep_forever()

    async def deploy(name, *, is_new):
        (upgraded.add if is_new else upgraded.discard)(name)
        await swarm.restart(await swarm.stop(name))
        await swarm.advance(5, faults=False)

    async def objects(cls):
        return (await swarm.leader()).objects(cls)

    images = {"postgres": postgres, "backup": backup}
    async with LocalSwarm(3, 0, images=images) as swarm:
        first, *others = map(swarm.name_of, swarm.managers)
        await swarm.run_on_managers(application)
        for name in "orders", "drafts", "scratch":
            await (await objects(Database)).create(name, Database("16"))
        await swarm.advance(20)

        await deploy(first, is_new=True)
        await (await (await objects(Database)).get("drafts")).remove()
        await (await objects(Postgres)).apply("orders", Postgres(17, standbys=1))
        await swarm.advance(20)
        for name in others:
            await deploy(name, is_new=True)
        await swarm.advance(30, faults=False)
        await (await swarm.leader()).secrets.rotate("db-orders-password", "fresh", timeout=300)
        await swarm.advance(20)
        assert set(backups) == {"backup-drafts"}

        for name in first, *others:
            await deploy(name, is_new=False)
        await swarm.advance(20)
        await swarm.advance(90, faults=False)
        await (await (await objects(Database)).get("scratch")).remove()
        await swarm.advance(10, faults=False)
        scratch = await (await objects(Database)).get("scratch")
        assert "lacks the finalizer of another release" in scratch.error
        await scratch.remove(force=True)
        await swarm.advance(10, faults=False)

        [orders] = await (await objects(Database)).list()
        assert (orders.spec, orders.status, orders.error) == (Database("17", 2), {"running": 2}, "")
        assert list(passwords.values()) == [[b"fresh"]] * 2
        [secret] = await (await swarm.leader()).secrets.list()
        assert (secret.name, secret.owner) == ("db-orders-password_v2", orders.id)

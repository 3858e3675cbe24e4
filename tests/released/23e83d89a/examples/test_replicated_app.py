"""Tests ``replicated_app.py`` through HTTP, on three replicas in virtual time, under faults."""

import asyncio
import importlib.util
from contextlib import asynccontextmanager, nullcontext, suppress
from itertools import count
from types import SimpleNamespace

import anyio
import httpx
import pytest

from pyswarm import Cluster, SwarmError
from pyswarm.testing import LocalSwarm


@asynccontextmanager
async def replica(cluster: Cluster, clients: dict[str, httpx.AsyncClient]):
    """Run a copy of the application, in which ``Cluster.form`` gives the node of the test."""
    spec = importlib.util.find_spec("replicated_app")
    assert spec is not None and spec.loader is not None
    spec.loader.exec_module(module := importlib.util.module_from_spec(spec))
    vars(module)["Cluster"] = SimpleNamespace(form=lambda *_, **__: nullcontext(cluster))
    transport = httpx.ASGITransport(module.app)  # it does not run the lifespan
    async with module.lifespan(module.app):
        clients[cluster.node_id] = httpx.AsyncClient(transport=transport, base_url="http://app")
        yield


@pytest.mark.swarm_faults(seeds=10, loop="asyncio")
async def test_every_replica_has_every_acknowledged_setting(monkeypatch) -> None:
    monkeypatch.setenv("PEERS", "unused")
    monkeypatch.setenv("SECRET", "unused")
    clients, acknowledged = {}, {}

    async def change_settings() -> None:
        for number in count():
            await asyncio.sleep(1)
            client, setting = list(clients.values())[number % len(clients)], {"value": str(number)}
            with suppress(SwarmError), anyio.move_on_after(3):  # it may be down or cut off
                response = await client.put(f"/settings/key-{number}", json=setting)
                assert response.status_code == 200
                acknowledged[f"key-{number}"] = setting

    async with LocalSwarm(managers=3, workers=0) as swarm:
        await swarm.run_on_managers(lambda cluster: replica(cluster, clients))
        writer = asyncio.create_task(change_settings())
        await swarm.advance("1m")  # crashes, partitions, lost messages and full disks
        await swarm.advance("10s", faults=False)
        assert writer.cancel()  # it has not failed

        assert acknowledged and len(clients) == 3
        for client in clients.values():
            stored = (await client.get("/settings")).json()
            assert acknowledged.items() <= stored.items()

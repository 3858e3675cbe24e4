"""What follows a swarm in the background raises or logs a warning when it stops for good."""

from contextlib import suppress
from dataclasses import dataclass

import pytest
import trio

from pyswarm import Cluster, Grants, PermissionDenied, SwarmError
from support.object_caches import Flag, virtual
from support.swarms import until


@dataclass(frozen=True)
class Tenant:
    plan: str


async def idle(*_):
    await trio.sleep_forever()


READS = (
    *(lambda cache: cache["a"], lambda cache: cache.get("b"), lambda cache: "a" in cache),
    *(lambda cache: cache.status("a"), lambda cache: cache.snapshot(), len, list, dict),
)


async def test_every_read_of_a_cache_raises_once_its_credential_is_removed():
    async with Cluster.init(listen_addr="127.0.0.1:0") as cluster:
        await cluster.objects(Tenant).create("a", Tenant("free"))
        secret = await cluster.credentials.create("shop", Grants(read=[Tenant]))
        async with Cluster.connect(f"pyswarm://{cluster.addr}", secret=secret) as shop:
            async with shop.objects(Tenant).cache() as tenants:
                await cluster.credentials.remove("shop")
                await until(lambda: "stopped" in repr(tenants))
                for read in READS:
                    with pytest.raises(PermissionDenied, match="credential shop was removed"):
                        read(tenants)
            assert tenants["a"] == Tenant("free")


async def test_a_cache_keeps_serving_after_the_program_has_closed_its_cluster():
    async with Cluster.init() as cluster:
        await cluster.objects(Tenant).create("a", Tenant("free"))
        tenants = await cluster.objects(Tenant).cache().start()
    await until(lambda: tenants.stale_since is not None)
    assert tenants["a"] == Tenant("free")
    await tenants.aclose()


async def test_a_started_cache_raises_after_its_node_has_failed(monkeypatch):
    cluster = await Cluster.init().start()
    tenants = await cluster.objects(Tenant).cache().start()
    monkeypatch.setattr(type(cluster._backend.node.machine), "step", lambda *_: 1 / 0)
    with suppress(SwarmError):
        await cluster.configs.create("trigger", b"1")
    await until(lambda: "stopped" in repr(tenants))
    with pytest.raises(SwarmError, match="can no longer be updated"):
        tenants.get("a")
    with suppress(Exception):
        await cluster.aclose()


@pytest.mark.virtual_time
async def test_each_follower_warns_once_when_its_node_leaves(caplog):
    async with virtual() as (_, cluster, flags):
        web = await cluster.services.create("web", image="sleeper", replicas=0)
        async with (
            flags.cache() as cache,
            cluster.singleton("one", idle),
            cluster.partitions("shares", 2, idle),
            cluster.controller(Flag, idle),
            cluster.autoscale(web, lambda load: 0, min=0, max=1),
        ):
            await trio.sleep(5)
            await cluster.leave(force=True)
            await trio.sleep(120)
            with pytest.raises(SwarmError, match="can no longer be updated"):
                cache.get("a")
    stopped = [line for line in caplog.messages if ".stopped" in line.split()[0]]
    for name in "=one", "=shares", "=controller/Flag", "/web":
        assert sum(name in line for line in stopped) == 1, stopped

"""What follows a swarm in the background raises or logs a warning when it stops for good."""

from dataclasses import dataclass

import pytest
import trio

from pyswarm import Cluster, Grants
from support.object_caches import Flag, virtual
from support.swarms import until


@dataclass
class Tenant:
    plan: str


async def idle(*_):
    await trio.sleep_forever()


async def test_a_cache_warns_when_its_credential_is_removed(caplog):
    async with Cluster.init(listen_addr="127.0.0.1:0") as cluster:
        secret = await cluster.credentials.create("shop", Grants(read=[Tenant]))
        async with Cluster.connect(f"pyswarm://{cluster.addr}", secret=secret) as shop:
            async with shop.objects(Tenant).cache():
                pass
            assert "cache.stopped" not in caplog.text
            async with shop.objects(Tenant).cache():
                await cluster.credentials.remove("shop")

                async def has_warned():
                    return "cache.stopped" in caplog.text

                await until(has_warned)
    assert "credential shop was removed" in caplog.text


@pytest.mark.virtual_time
async def test_each_follower_warns_once_when_its_node_leaves(caplog):
    async with virtual() as (_, cluster, flags):
        web = await cluster.services.create("web", image="sleeper", replicas=0)
        async with (
            flags.cache(),
            cluster.singleton("one", idle),
            cluster.partitions("shares", 2, idle),
            cluster.controller(Flag, idle),
            cluster.autoscale(web, lambda load: 0, min=0, max=1),
        ):
            await trio.sleep(5)
            await cluster.leave(force=True)
            await trio.sleep(120)
    stopped = [line for line in caplog.messages if ".stopped" in line.split()[0]]
    for name in "kind=Flag", "=one", "=shares", "=controller/Flag", "/web":
        assert sum(name in line for line in stopped) == 1, stopped

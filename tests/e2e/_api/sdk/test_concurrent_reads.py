"""However many reads pause beside writes, they keep only a few versions of the store."""

from dataclasses import dataclass

import pytest
import trio

from pyswarm._api.sdk.pacer import VERSIONS_MAX
from pyswarm._base import steps
from pyswarm._core.store.view import View
from support.swarms import one_node

pytestmark = pytest.mark.virtual_time


@dataclass(frozen=True)
class Order:
    number: int


async def list_objects(cluster, service):
    assert len(await cluster.objects(Order).list(label={"shop": "a"})) == 40


async def check_health(cluster, service):
    assert len((await cluster.health()).problems) >= 1


async def wait(cluster, service):
    def look(view):
        return (yield from steps.select(bool, view.tasks()))

    assert await cluster._store_backend.wait_in_steps(look)


@pytest.mark.parametrize("read", [list_objects, check_health, wait])
async def test_paused_reads_beside_writes_share_a_few_versions(read, monkeypatch):
    versions, most = {}, 0
    enter, leave = View.__enter__, View.__exit__

    def opened(view):
        nonlocal most
        versions[id(view)] = view.version
        most = max(most, len(set(versions.values())))
        return enter(view)

    def closed(view, *error):
        del versions[id(view)]
        leave(view, *error)

    async with one_node() as cluster:
        orders = cluster.objects(Order)
        for number in range(40):
            await orders.create(f"order-{number}", Order(number), labels={"shop": "a"})
        service = await cluster.services.create(
            "web", image="web", replicas=40, constraints=["node.labels.zone==none"]
        )
        await read(cluster, service)

        async def pause(self):
            await trio.sleep(1)

        monkeypatch.setattr("pyswarm._api.sdk.pacer.Pacer.pause", pause)
        monkeypatch.setattr(steps, "STEP_OBJECTS", 10)
        monkeypatch.setattr(View, "__enter__", opened)
        monkeypatch.setattr(View, "__exit__", closed)
        async with trio.open_nursery() as nursery:
            for number in range(20):
                await service.scale(41 + number)
                nursery.start_soon(read, cluster, service)
                await trio.sleep(0.01)
        monkeypatch.undo()
    assert VERSIONS_MAX <= most <= VERSIONS_MAX + 1  # the first step of a read needs one more
    assert not versions

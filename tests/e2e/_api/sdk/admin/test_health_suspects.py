"""``health()`` reads only what has changed or is in trouble, and finds what a full scan finds."""

import random
from contextlib import suppress
from dataclasses import dataclass

import pytest
import trio

from pyswarm import NotFound
from pyswarm._api.sdk.admin import health_checks
from pyswarm.testing import LocalSwarm
from support.swarms import IMAGES


@dataclass
class Order:
    is_valid: bool = True


async def reconcile(order, *_):
    if not order.spec.is_valid:
        raise ValueError("invalid order")


async def compare_with_full_scan(cluster):
    """Return the codes of the problems, or none if the swarm changed between the two readings."""
    status = await cluster.status()
    expected = health_checks.assess(status, await health_checks.listed_contents(cluster, status))
    found = await cluster.health()
    if (await cluster.status()).version != status.version:
        return []
    assert sorted(map(str, found.problems)) == sorted(map(str, expected.problems))
    return [problem.code for problem in found.problems]


@pytest.mark.long
@pytest.mark.seeds("seed", range(1))
async def test_health_finds_what_a_full_scan_finds(seed):
    rng, codes, controller = random.Random(seed), set(), trio.CancelScope()

    async def control(scope):
        with scope:
            async with cluster.controller(Order, reconcile):
                await trio.sleep_forever()

    async def change_something():
        nonlocal controller
        name = rng.choice("abc")
        match rng.randrange(8):
            case 0 | 1:
                options = rng.choice(({}, {}, {"constraints": ["node.labels.gpu==yes"]}))
                image = rng.choice(("sleeper", "sleeper", "failer"))
                await cluster.services.apply(name, image=image, restart_delay=40, **options)
            case 2:
                await (await cluster.services.get(name)).remove()
            case 3 | 4:
                await cluster.objects(Order).apply(name, Order(rng.random() < 0.5))
            case 5:
                await (await cluster.objects(Order).get(name)).remove()
            case 6:
                controller.cancel()
                if rng.random() < 0.6:
                    nursery.start_soon(control, controller := trio.CancelScope())
            case 7:
                await (swarm.crash("node-2") if swarm.workers else swarm.restart("node-2"))

    options = {"images": IMAGES, "virtual_time": True, "seed": seed, "heartbeat_period": 5}
    async with LocalSwarm(1, 1, **options) as swarm, trio.open_nursery() as nursery:
        cluster = await swarm.leader()
        for _ in range(50):
            with suppress(NotFound):
                await change_something()
            for pause in 0, rng.choice((1, 1, 35, 70)):
                await trio.sleep(pause)
                codes.update(await compare_with_full_scan(cluster))
        nursery.cancel_scope.cancel()
    assert {"service", "node-down"} <= codes


async def test_health_does_not_read_again_what_has_not_changed(monkeypatch):
    async with LocalSwarm(1, 0, images=IMAGES, virtual_time=True) as swarm:
        cluster, read = await swarm.leader(), []
        for name in "abc":
            await cluster.objects(Order).create(name, Order())
            web = await cluster.services.create(name, image="sleeper")
            await web.wait_converged()
        await cluster.health()
        summarize = health_checks.summarize
        monkeypatch.setattr(
            health_checks,
            "summarize",
            lambda service, *more: read.append(service.spec.name) or summarize(service, *more),
        )
        monkeypatch.setattr(
            health_checks, "stuck_objects", lambda objects, _: read.extend(objects) or ()
        )
        await web.scale(2)
        await web.wait_converged()
        for _ in range(3):
            assert (await cluster.health()).is_healthy
            await trio.sleep(1)
        assert read == ["c"]
        blocked = await cluster.services.create("d", image="sleeper", constraints=["node.id==x"])
        await blocked.wait_converged(check=False)
        for _ in range(3):
            assert not (await cluster.health()).is_healthy
            await trio.sleep(1)
        assert read == ["c", "d"]

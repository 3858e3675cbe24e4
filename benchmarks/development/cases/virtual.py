"""Swarms of several nodes, and work that takes time: a ``LocalSwarm`` in virtual time."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial

import trio

from development.cases.timing import FACTOR, FLAT, Cases, timed
from pyswarm import CallableExecutor
from pyswarm.testing import LocalSwarm

SUBJECT = "virtual time"
JOB = {"image": "brief", "mode": "replicated-job"}

cases = Cases()


@dataclass(frozen=True)
class Item:
    size: int


async def serve(task):
    await trio.sleep_forever()


async def brief(task):
    await trio.sleep(0.1 + task.slot % 7 / 100)


def swarm(workers, cpus=4, **options):
    def executor(_):
        return CallableExecutor({"serve": serve, "brief": brief}, cpus=cpus)

    return LocalSwarm(1, workers, virtual_time=True, executor=executor, **options)


def case(name, size, work=FACTOR, *, workers=3, **options):
    """Add an async function of the leader and the size as a row."""

    async def main(function, n):
        async with swarm(workers, **options) as running:
            await function(await running.leader(), n)

    return lambda function: cases.add(SUBJECT, name, size, work)(partial(trio.run, main, function))


async def converged(cluster, name, **keywords):
    service = await cluster.services.create(name, **{"image": "serve", **keywords})
    await service.wait_converged()
    return service


async def start_swarm(n):
    with timed():
        async with swarm(n):
            pass


cases.add(SUBJECT, "start and stop n workers", 3)(partial(trio.run, start_swarm))


async def run_job(keywords, cluster, n):
    with timed():
        await converged(cluster, "a", replicas=n, **JOB, **keywords)


def has_licence(node, group):
    return len(group.cluster.tasks_of("a", stopping=True)) < 4


ZONES = {f"node-{number}": {"zone": "a"} for number in range(1, 5)}

for name, options, keywords in (
    ("max_concurrent", {}, {"max_concurrent": 4}),
    ("room", {}, {"reserve_cpu": 4}),
    ("max_replicas_per_node", {}, {"max_replicas_per_node": 1}),
    ("max_replicas_per", {}, {"max_replicas_per": {"zone": 4}}),
    ("a custom limit", {"filters": [has_licence]}, {}),
):
    case(f"a job's queue waits for {name}", 40, **options)(partial(run_job, keywords))


@case("n jobs of several sizes wait for room", 15)
async def queue_jobs(cluster, n):
    with timed():
        sizes = (3 + i % 10 / 10 for i in range(n))
        jobs = [await cluster.services.create(reserve_cpu=cpus, **JOB) for cpus in sizes]
        for job in jobs:
            await job.wait_converged()


@case("preempt n tasks", 15, cpus=1000)
async def preempt(cluster, n):
    keywords = {"replicas": 4 * -(-n // 4), "reserve_cpu": 1000 // -(-n // 4)}
    await converged(cluster, "low", **keywords)
    with timed():
        await converged(cluster, "high", priority=10, **keywords)


@case("an idle minute beside n tasks", 50, FLAT)
async def idle(cluster, n):
    await converged(cluster, "a", replicas=n)
    with timed():
        await trio.sleep(60)


async def update(keywords, cluster, n):
    service = await converged(cluster, "a", replicas=n, update_monitor=0.001, **keywords)
    with timed():
        await service.update(env={"A": "2"})
        await service.wait_converged()


for name, keywords in {
    "one at a time": {},
    "start-first": {"update_order": "start-first"},
    "in sticky slots": {"sticky": True},
    "within a budget": {"update_parallelism": 0, "max_unavailable": 2},
}.items():
    case(f"update n tasks {name}", 15)(partial(update, keywords))


@case("follow an update of n tasks", 15)
async def follow_update(cluster, n):
    service = await converged(cluster, "a", replicas=n, update_monitor=0.001)
    with timed():
        await service.update(env={"A": "2"})
        async for _ in service.update_progress():
            pass


@case("drain a quarter of n tasks within a budget", 40)
async def drain(cluster, n):
    await converged(cluster, "a", replicas=n, max_unavailable=2)
    node, *_ = await cluster.nodes.list(role="worker")
    with timed():
        async with node.maintenance():
            pass


@case("n objects expire", 100, workers=0)
async def expire(cluster, n):
    for i in range(n):
        await cluster.objects(Item).create(f"i{i}", Item(i), ttl=60)
    with timed():
        await trio.sleep(90)


@case("hold n objects for a minute", 15, workers=0)
async def hold_objects(cluster, n):
    with timed():
        async with AsyncExitStack() as held:
            for i in range(n):
                await held.enter_async_context(cluster.objects(Item).hold(f"i{i}", Item(i)))
            await trio.sleep(60)


@case("n callers take one lock", 20, workers=0)
async def contend_for_lock(cluster, n):
    async def take():
        async with cluster.lock("a", ttl=600):
            await trio.sleep(0.01)

    with timed():
        async with trio.open_nursery() as nursery:
            for _ in range(n):
                nursery.start_soon(take)


@case("n callers modify one object", 20, workers=0)
async def contend_for_object(cluster, n):
    modify = partial(cluster.objects(Item).modify, default=Item(0))
    with timed():
        async with trio.open_nursery() as nursery:
            for _ in range(n):
                nursery.start_soon(modify, "a", lambda item: Item(item.size + 1))


@case("a write beside n caches of other prefixes", 20, FLAT, workers=0)
async def write_beside_caches(cluster, n):
    async with AsyncExitStack() as caches:
        for i in range(n):
            await caches.enter_async_context(cluster.objects(Item).cache(prefix=f"p{i}-"))
        with timed():
            for i in range(50):
                await cluster.objects(Item).apply("a", Item(i))


@case("a controller settles n objects", 50, workers=0)
async def control(cluster, n):
    started = [trio.Event() for _ in range(n)]
    for i in range(n):
        await cluster.objects(Item).create(f"i{i}", Item(i))

    async def reconcile(item, cluster):
        started[item.spec.size].set()

    with timed():
        async with cluster.controller(Item, reconcile):
            for event in started:
                await event.wait()


@case("start n partitions", 20, workers=0)
async def partition(cluster, n):
    started = [trio.Event() for _ in range(n)]

    async def work(number, lease):
        started[number].set()
        await trio.sleep_forever()

    with timed():
        async with cluster.partitions("a", n, work):
            for event in started:
                await event.wait()

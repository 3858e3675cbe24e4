"""How the cost of a call grows with the objects and the waiting callers that it does not concern.

Each figure is the CPU time of the whole process, at a usual size and at ten times that. ``ratio``
compares the two. Garbage collection is off.

- Reads: a client of ``pyswarm://`` selects one object by name, or ten by a label, a prefix or a
  page. The manager runs in the same process. Each figure is the best of five, which leaves out the
  building of an index.
- Commits: one manager runs in virtual time. One of the waiters of a lock renews its place, or an
  object is updated while caches of other prefixes are open.
"""

from __future__ import annotations

import gc
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from time import process_time

import attrs
import trio

import harness
from harness import Row, row
from harness.processes import free_ports
from pyswarm import CallableExecutor, Cluster, Objects, new_secret
from pyswarm.testing import LocalSwarm

FACTOR = 10
BATCH = 1000  # objects in one transaction
COMMITS = 100
WRITES = 2500  # enough to include the periodic reports of idle watches
RENEWAL_S = 0.125  # a quarter of the ttl


@attrs.frozen
class Tenant:
    text: str


@attrs.frozen
class Counter:
    value: int


async def watch_name(tenants: Objects[Tenant]) -> None:
    async with tenants.watch(name="5/50") as changes:
        assert (await anext(changes)).name == "5/50"


async def cache_label(tenants: Objects[Tenant]) -> None:
    async with tenants.cache(label="shard=5") as selected:
        assert len(selected) == 10


async def list_label(tenants: Objects[Tenant]) -> None:
    assert len(await tenants.list(label="shard=5")) == 10


async def list_prefix(tenants: Objects[Tenant]) -> None:
    assert len(await tenants.list(prefix="5/")) == 10


async def list_page(tenants: Objects[Tenant]) -> None:
    assert len(await tenants.list(after="5/50", limit=10)) == 10


READS = {
    "watch(name=)": watch_name,
    "cache(label=)": cache_label,
    "list(label=)": list_label,
    "list(prefix=)": list_prefix,
    "list(after=, limit=)": list_page,
}


async def cpu_time(function: Callable[..., Awaitable[object]], *args: object) -> float:
    began = process_time()
    await function(*args)
    return process_time() - began


async def reads(objects: int) -> dict[str, float]:
    addr, secret = f"127.0.0.1:{free_ports(1)[0]}", new_secret()
    options = {"listen_addr": addr, "executor": CallableExecutor()}
    async with (
        Cluster.form(None, peers=[addr], secret=secret, **options) as node,
        Cluster.connect(f"pyswarm://{addr}", secret=secret) as client,
    ):
        for first in range(0, objects, BATCH):
            async with node.transaction() as tx:
                batch = tx.objects(Tenant)
                for number in range(first, min(first + BATCH, objects)):
                    shard = str(number // 10)
                    batch.create(f"{shard}/{number}", Tenant("x" * 200), labels={"shard": shard})
        await trio.sleep(1)  # lets a snapshot finish
        tenants = client.objects(Tenant)
        return {
            what: min([await cpu_time(read, tenants) for _ in range(5)])
            for what, read in READS.items()
        }


async def renewal(waiters: int) -> dict[str, float]:
    async with LocalSwarm(1, 0, virtual_time=True) as swarm, trio.open_nursery() as nursery:
        cluster = await swarm.leader()

        async def wait(ttl: float) -> None:
            async with cluster.lock("migrate", ttl=ttl):
                await trio.sleep_forever()

        for _ in range(waiters - 1):
            nursery.start_soon(wait, 3600.0)
        nursery.start_soon(wait, 4 * RENEWAL_S)  # only this one renews meanwhile
        await trio.sleep(RENEWAL_S / 2)
        assert len(await cluster.locks.list()) == waiters
        took = await cpu_time(trio.sleep, RENEWAL_S * COMMITS)
        nursery.cancel_scope.cancel()
    return {"a renewal": took / COMMITS}


async def unrelated_write(caches: int) -> dict[str, float]:
    async with LocalSwarm(1, 0, virtual_time=True) as swarm, AsyncExitStack() as stack:
        cluster = await swarm.leader()
        counter = await cluster.objects(Counter).create("visits", Counter(0))
        for number in range(caches):
            await stack.enter_async_context(cluster.objects(Counter).cache(prefix=f"{number}/"))
        took = [await cpu_time(counter.update, Counter(n + 1)) for n in range(WRITES)]
    return {"a write": sum(took) / WRITES}


def measure(objects: int = 2000, waiters: int = 100, caches: int = 20) -> Iterator[Row]:
    gc.disable()
    for run, size, what_grows in (
        (reads, objects, "objects"),
        (renewal, waiters, "waiters"),
        (unrelated_write, caches, "idle caches"),
    ):
        usual, larger = trio.run(run, size), trio.run(run, FACTOR * size)
        for what, seconds in larger.items():
            details = {"usual_ms": usual[what] * 1e3, "ratio": seconds / usual[what]}
            yield row(what, seconds * 1e3, "ms", f"{FACTOR * size} {what_grows}", **details)


if __name__ == "__main__":
    harness.main(measure)

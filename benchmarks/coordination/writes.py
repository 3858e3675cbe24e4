"""Writes, reads and locks of an application beside etcd, and the work that a write takes.

Each replica is a process with a state directory and mutual TLS, and has a caller under asyncio.
Each member of etcd has a process that calls it through aetcd (the extra ``bench``). etcd uses
mutual TLS for peers and clients, unless ``--plain-etcd`` is given.

- ``write``: ``ObjectHandle.update`` with 256 bytes, beside a put. Each call in flight has its own
  object or key.
- ``apply`` and ``applies``: the same with ``Objects.apply``. In ``contended``, 16 callers apply one
  name.
- ``read``: a linearizable ``Objects.get``, beside a get.
- ``lock``: acquire and release a lock that nobody else wants.

``--delay-ms`` delays the packets between the members of both systems in each direction, but not
those between a client and its member of etcd. It needs root and the command ``ip``.

The systems take turns, and the columns are those of the ``cluster`` benchmark. Those figures need
an idle machine. The Python calls and the messages hardly depend on the load. They are lower
quartiles, of all replicas together in one process. ``--rounds 0`` measures only these. A row says
so if the machine was too busy to finish an operation between two heartbeats.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack
from itertools import count, product
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

import harness
from coordination.cluster import PAYLOAD, SYSTEMS, Operations, compare, running, serve
from coordination.locks import Setting, node
from harness import Row, row
from harness.delay import delayed_network
from harness.processes import answer, in_new_process
from pyswarm import Cluster
from pyswarm._runtime.tls import TlsEndpoint
from pyswarm.raft.leadership import tick_leader

INFLIGHT, CONTENDERS = 64, 16
WORKLOADS = {
    "write": ("write", 1),
    "lock": ("lock", 1),
    "read": ("read", 1),
    "writes": ("write", INFLIGHT),
    "apply": ("apply call", 1),
    "applies": ("apply call", INFLIGHT),
    "contended": ("contended apply call", CONTENDERS),
}
APPLY, CONTENDED = WORKLOADS["apply"][0], WORKLOADS["contended"][0]
SAMPLES = {1: 15, CONTENDERS: 3, INFLIGHT: 3}
"""How often the calls are counted, by the number of operations in flight."""
SETTLE_S = 0.005  # an operation has ended on all replicas after this long without a call


def taking_turns(
    items: list[Any], operation: Callable[[Any], Awaitable[object]]
) -> Callable[[], Awaitable[None]]:
    """Return a function that applies ``operation`` to an item that no other call is using."""
    free = deque(items)

    async def call() -> None:
        item = free.popleft()
        await operation(item)
        free.append(item)

    return call


async def operations_of(cluster: Cluster) -> Operations:
    settings, numbers = cluster.objects(Setting), count()
    names = [f"{cluster.node_id}-{number}" for number in range(INFLIGHT)]
    handles = await asyncio.gather(*(settings.create(name, Setting("")) for name in names))

    def write(handle: Any) -> Awaitable[None]:
        return handle.update(Setting(f"{next(numbers):0{len(PAYLOAD)}}"))

    def apply(name: str = cluster.node_id) -> Awaitable[object]:
        return settings.apply(f"applied-{name}", Setting(f"{next(numbers):0{len(PAYLOAD)}}"))

    async def lock() -> None:
        async with cluster.lock("lock"):
            pass

    reads = taking_turns(names, settings.get)
    applies = {APPLY: taking_turns(names, apply), CONTENDED: apply}
    return {"write": taking_turns(handles, write), "read": reads, "lock": lock, **applies}


def replica(state_dir: str, *join: str) -> None:
    async def run() -> None:
        async with node(state_dir, *join) as cluster:
            operations = await operations_of(cluster)
            answer([cluster.addr, await cluster.join_token("manager")])
            await serve(operations)

    asyncio.run(run())


def etcd_client(port: int, certificates: str = "") -> None:
    import aetcd
    import grpc

    if certificates:  # aetcd has no option for TLS
        cert, key = (Path(certificates, name).read_bytes() for name in ("cert.pem", "key.pem"))
        credentials = grpc.ssl_channel_credentials(cert, key, cert)
        aetcd.rpc.insecure_channel = lambda target, options=None: grpc.aio.secure_channel(
            target, credentials, options
        )

    async def run() -> None:
        async with aetcd.Client("127.0.0.1", port) as client:
            keys = [b"%d-%d" % (port, number) for number in range(INFLIGHT)]
            await asyncio.gather(*(client.put(key, PAYLOAD) for key in keys))

            async def lock() -> None:
                async with client.lock(b"lock", ttl=10):
                    pass

            writes = taking_turns(keys, lambda key: client.put(key, PAYLOAD))
            reads = taking_turns(keys, client.get)
            applies = {APPLY: writes, CONTENDED: lambda: client.put(keys[0], PAYLOAD)}
            await serve({"write": writes, "read": reads, "lock": lock, **applies})

    asyncio.run(run())


# -- Python calls and messages


class Sample(NamedTuple):
    calls: float
    messages: float
    has_heartbeats: bool


class Tally:
    """Counts the Python calls of the threads that use :meth:`trace` as their trace function."""

    def __init__(self) -> None:
        self.calls: Counter[object] = Counter()

    def trace(self, frame: FrameType, event: str, arg: object) -> None:
        self.calls[frame.f_code] += 1

    async def sample(self, operation: Callable[[], Awaitable[object]], inflight: int) -> Sample:
        calls, before = self.calls, 0
        calls.clear()
        if inflight == 1:
            await operation()
        else:
            await asyncio.gather(*(operation() for _ in range(inflight)))
        while before < (total := sum(list(calls.values()))):
            before = total
            time.sleep(SETTLE_S)  # noqa: ASYNC251  (the loop's own calls would be counted)
        messages = calls[TlsEndpoint.send.__code__]
        return Sample(total / inflight, messages / inflight, tick_leader.__code__ in calls)


async def count_in(directory: str, voters: int, workloads: list[str]) -> list[Row]:
    tally, rows = Tally(), []
    async with AsyncExitStack() as stack:
        clusters = [await stack.enter_async_context(node(f"{directory}/0"))]
        join = clusters[0].addr, await clusters[0].join_token("manager")
        for number in range(1, voters):
            clusters.append(await stack.enter_async_context(node(f"{directory}/{number}", *join)))
        operations = {
            place: await operations_of(cluster)
            for place, cluster in zip(("the leader", "a follower"), clusters, strict=False)
        }
        for cluster in clusters:
            cluster._backend.loop.ask(lambda: sys.settrace(tally.trace))
        sys.settrace(tally.trace)
        stack.callback(sys.settrace, None)
        for workload, place in product(workloads, operations):
            name, inflight = WORKLOADS[workload]
            operation = operations[place][name]
            samples = [await tally.sample(operation, inflight) for _ in range(SAMPLES[inflight])]
            samples = [one for one in samples if not one.has_heartbeats] or samples
            is_disturbed = inflight == 1 and samples[0].has_heartbeats
            calls, messages, _ = sorted(samples)[len(samples) // 4]  # timers only add work
            what = f"{name} on {place}, {inflight} in flight"
            if is_disturbed:
                what += ", with heartbeats"
            heading = f"the work of all {voters} replicas for one operation"
            rows.append(row(what, round(calls), "calls", heading, messages=messages))
    return rows


def count_work(voters: int, workloads: list[str]) -> list[Row]:
    """Return the Python calls and the messages of each workload, on the leader and a follower."""
    # A node moves its syncs to another thread while they are slow, so its disk is in memory.
    with tempfile.TemporaryDirectory(prefix="pyswarm-writes-", dir="/dev/shm") as directory:
        return asyncio.run(count_in(directory, voters, workloads))


def measure(
    systems: tuple[str, ...] = SYSTEMS[:2],
    workloads: tuple[str, ...] = tuple(WORKLOADS),
    voters: int = 3,
    delay_ms: float = 0.0,
    plain_etcd: bool = False,
    seconds: float = 0.3,
    rounds: int = 5,
) -> Iterator[Row]:
    if voters < 2:
        raise harness.Unavailable("it needs a follower, and so at least two voters")
    if "asyncio" in systems:
        yield from in_new_process(count_work, voters, workloads)
    if not rounds:
        return
    programs, etcd_tls = {"etcd": etcd_client, "asyncio": replica}, "none" if plain_etcd else "all"
    with ExitStack() as stack:
        delay_port = stack.enter_context(delayed_network(delay_ms / 1000)) if delay_ms else None
        started = {
            name: stack.enter_context(running(name, programs[name], voters, etcd_tls))
            for name in systems
        }
        for system in started.values() if delay_port else ():
            for port in system.peer_ports:
                delay_port(port)
        for name, inflight in map(WORKLOADS.__getitem__, workloads):
            heading = f"{name}s, {inflight} in flight, {voters} voters, {delay_ms:g} ms each way"
            yield from compare(started, heading, (name, inflight, seconds), rounds)


if __name__ == "__main__":
    harness.main(measure, systems=SYSTEMS[:2], workloads=WORKLOADS)

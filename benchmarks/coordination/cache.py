"""The cost of reading and filling ``objects.cache()``, and the delay of a change.

Reads and the filling are measured on one manager under asyncio. Filling decodes every spec, so it
is compared both with ``list()`` alone and with a list whose specs are read.

For the delay, three replicas run as processes on loopback, with state directories. Each in turn
writes the time into an object, and the other two note when it enters their caches.

With ``wrk`` installed, three replicas also run ``examples/replicated_app.py`` under uvicorn. Its
route for three settings is compared with a route that returns the same answer from a constant.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import statistics
import sys
import tempfile
import time
import timeit
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import harness
from harness import Row, row
from harness.processes import Child, answer, free_ports
from harness.traffic import ask
from pyswarm import CallableExecutor, Cluster, blocking, new_secret

BATCH = 100  # the objects that one transaction creates


@dataclass(frozen=True)
class Flag:
    value: float


@dataclass(frozen=True)
class Access:
    admins: list[str]


@dataclass(frozen=True)
class Stamp:
    written_at: float

    def __post_init__(self) -> None:
        """Note the delay. A cache decodes a spec just before it shows it."""
        delays.append(time.monotonic() - self.written_at)


delays: list[float] = []


def read_ratio(
    cache: Mapping[str, object], statement: str, reads: int = 100_000
) -> tuple[float, str]:
    """Return the cost of a statement on the cache, relative to a dict, and both times."""
    timers = [timeit.Timer(statement, globals={"m": one}) for one in (cache, dict(cache.items()))]
    rounds = [[timer.timeit(reads) * 1e9 / reads for timer in timers] for _ in range(15)]
    cached, plain = map(min, zip(*rounds, strict=True))
    return cached / plain, f"{cached:.0f} ns, dict {plain:.0f} ns"


async def read_and_fill(objects: int) -> list[Row]:
    async with Cluster.init(executor=CallableExecutor()) as cluster:
        flags = cluster.objects(Flag)
        for first in range(0, objects, BATCH):
            async with cluster.transaction() as tx:
                for number in range(first, first + BATCH):
                    tx.objects(Flag).create(f"flag-{number}", Flag(1.0))
        rounds = []
        for _ in range(3):
            began = time.perf_counter()
            handles = await flags.list()
            listed = time.perf_counter()
            specs = {one.name: one.spec for one in handles}
            decoded = time.perf_counter()
            async with flags.cache() as cache:
                rounds.append((listed - began, decoded - began, time.perf_counter() - decoded))
            assert cache == specs
    listing, decoding, filling = map(min, zip(*rounds, strict=True))
    work = f"{objects} objects in {filling:.2f} s"
    rows = [
        row("fill / list with specs", filling / decoding, "x", f"{work}, list {decoding:.2f} s"),
        row("fill / list alone", filling / listing, "x", f"{work}, list {listing:.2f} s"),
    ]
    for statement in ("m['flag-1']", "m.get('flag-1')", "m.get('absent')", "'absent' in m"):
        ratio, times = read_ratio(cache, statement)
        rows.append(row(f"{statement} / dict", ratio, "x", times))
    return rows


def mutable_read() -> Row:
    with blocking.Cluster.init(executor=CallableExecutor()) as cluster:
        cluster.objects(Access).create("shop", Access(["ada", "grace", "linus"]))
        with cluster.objects(Access).cache() as cache:
            ratio, times = read_ratio(cache, "m['shop']", 1000)
    return row("m['shop'] / dict, a spec with a list", ratio, "x", times)


def blocking_read() -> Row:
    with blocking.Cluster.init(executor=CallableExecutor()) as cluster:
        cluster.objects(Flag).create("flag-1", Flag(1.0))
        with cluster.objects(Flag).cache() as cache:
            ratio, times = read_ratio(cache, "m['flag-1']")
    return row("m['flag-1'] / dict, blocking API", ratio, "x", times)


def replica(state_dir: str, addr: str, peers: list[str], secret: str) -> None:
    """Answer each line with the median time of that many writes, or for 0 with the median delay."""

    async def run() -> None:
        form = Cluster.form(
            state_dir, peers=peers, secret=secret, listen_addr=addr, executor=CallableExecutor()
        )
        async with form as cluster, cluster.objects(Stamp).cache() as cache:
            stamp = await cluster.objects(Stamp).create(addr, Stamp(0.0))
            answer(None)
            while line := await asyncio.to_thread(sys.stdin.readline):
                times = []
                for _ in range(json.loads(line)):
                    await stamp.update(Stamp(began := time.monotonic()))
                    times.append(time.monotonic() - began)
                    await asyncio.sleep(0.01)  # so that no later write announces this one
                await cache.sync()
                answer(statistics.median(times or delays or [0]))
                delays.clear()

    asyncio.run(run())


def visibility(writes: int) -> Iterator[Row]:
    peers, secret = [f"127.0.0.1:{port}" for port in free_ports(3)], new_secret()
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        replicas = [
            stack.enter_context(Child(replica, f"{folder}/{addr}", addr, peers, secret))
            for addr in peers
        ]
        for child in replicas:
            child.read()
        for number, writer in enumerate(replicas, 1):
            write = writer.ask(writes)
            delay = max(child.ask(0) for child in replicas if child is not writer)
            work = f"the later of the others after {delay * 1e3:.2f} ms, write {write * 1e3:.2f} ms"
            yield row(f"visible / write, from replica {number}", delay / write, "x", work)


def serve(port: int, addr: str, peers: list[str], secret: str, folder: str) -> None:
    """Run the example with three settings and a constant route."""
    import uvicorn

    os.chdir(tempfile.mkdtemp(dir=folder))
    os.environ.update(PEERS=",".join(peers), ADDR=addr, SECRET=secret, FIRST_DEPLOYMENT="1")
    sys.path.append(str(Path(__file__).parents[2] / "examples"))
    import replicated_app as example

    constant = {name: example.Setting("on") for name in ("colour", "greeting", "mode")}

    async def route() -> object:
        return constant

    route.__annotations__["return"] = dict[str, example.Setting]
    example.app.get("/constant")(route)
    routes = example.app.router.routes
    routes.insert(-1, routes.pop())  # a later route would pay for one more comparison

    async def run() -> None:
        server = uvicorn.Server(uvicorn.Config(example.app, port=port, log_level="warning"))
        serving = asyncio.create_task(server.serve())
        while not server.started:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        for name, setting in constant.items():
            await example.change(name, setting)
        answer(None)
        await serving

    example.print = lambda *_, **__: None  # standard output carries the answers
    asyncio.run(run())


def requests(seconds: float) -> Row:
    ports, secret = free_ports(6), new_secret()
    peers = [f"127.0.0.1:{port}" for port in ports[3:]]
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        servers = [
            stack.enter_context(Child(serve, port, addr, peers, secret, folder))
            for port, addr in zip(ports, peers, strict=False)
        ]
        for child in servers:
            child.read()
        urls = [f"http://127.0.0.1:{ports[0]}/{path}" for path in ("settings", "constant")]
        rounds = [[ask(url, 1, 16)[0] for url in urls] for _ in range(int(seconds))]
    cached, constant = map(statistics.median, zip(*rounds, strict=True))
    work = f"{cached:.0f} and {constant:.0f} requests per second, 16 connections"
    return row("settings / constant route", 100 * cached / constant, "%", work)


def measure(objects: int = 100_000, writes: int = 200, seconds: float = 8.0) -> Iterator[Row]:
    yield from asyncio.run(read_and_fill(objects))
    yield blocking_read()
    yield mutable_read()
    yield from visibility(writes)
    if shutil.which("wrk"):
        yield requests(seconds)


if __name__ == "__main__":
    harness.main(measure)

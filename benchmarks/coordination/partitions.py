"""The idle cost of ``cluster.partitions``, and the time in which a change settles.

Three replicas run as processes on loopback, with state directories. The members are asyncio
processes that use ``Cluster.connect``. The idle cost of partitions is the CPU time of all
processes, less that of the same processes before they enter the block. A change has settled when
the last partition that moves has started at its new owner.

The replicas also compress their watch history about every 15 s and compare their states every 30 s,
so a window shorter than the default gives an uneven result.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from math import ceil
from pathlib import Path
from typing import Any

import harness
from harness import Row, row
from harness.processes import Child, answer, cpu_seconds, free_ports
from pyswarm import CallableExecutor, Cluster, Lease, new_secret

RENEWAL_S = 2.5  # with the default ttl


def replica(directory: str, peers: list[str], number: int, secret: str) -> None:
    async def main() -> None:
        options = {"peers": peers, "secret": secret, "listen_addr": peers[number]}
        async with Cluster.form(f"{directory}/{number}", executor=CallableExecutor(), **options):
            answer("ready")
            await asyncio.to_thread(sys.stdin.read)

    asyncio.run(main())


def member(journal: str, url: str, secret: str, number: int, count: int) -> None:
    async def main() -> None:
        stop = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)

        async def consume(partition: int, lease: Lease) -> None:
            lines.write(f"{partition} {number} {time.monotonic()}\n")
            await asyncio.Event().wait()

        async with Cluster.connect(url, secret=secret) as cluster:
            block = cluster.partitions("orders", count, consume)  # its imports are not timed
            answer("connected")
            await asyncio.to_thread(sys.stdin.readline)
            answer(time.monotonic())
            async with block:
                await stop.wait()

    with open(journal, "a", buffering=1) as lines:
        asyncio.run(main())


def settled_at(journal: Path, count: int, members: range) -> float:
    """Wait until these members have even shares, and return when the last function started."""
    while True:
        time.sleep(0.2)
        rows = [line.split() for line in journal.read_text().split("\n")[:-1]]
        shares = Counter({partition: int(owner) for partition, owner, _ in rows}.values())
        sizes = [shares[number] for number in members]
        if sum(sizes) == count and max(sizes) - min(sizes) <= 1:
            return max(float(at) for *_, at in rows)


def measure(count: int = 1024, members: int = 20, seconds: float = 30.0) -> Iterator[Row]:
    seconds = ceil(seconds / RENEWAL_S) * RENEWAL_S  # all leases renew at the same moments
    peers, secret = [f"127.0.0.1:{port}" for port in free_ports(3)], new_secret()
    url, work = f"pyswarm://{','.join(peers)}", f"{count} partitions on {members} processes"
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        (journal := Path(directory, "journal")).touch()

        def idle_percent() -> list[float]:
            before = [cpu_seconds(one.pid) for one in processes]
            time.sleep(seconds)
            after = [cpu_seconds(one.pid) for one in processes]
            return [100 * (end - start) / seconds for start, end in zip(before, after, strict=True)]

        def start(*arguments: Any) -> None:
            processes.append(stack.enter_context(Child(*arguments)))

        processes: list[Child] = []
        for number in range(3):
            start(replica, directory, peers, number, secret)
        for node in processes:
            node.read()
        for number in range(members):
            start(member, str(journal), url, secret, number, count)
            processes[-1].read()
        children, connected = processes[3:], idle_percent()
        for number, child in enumerate(children, 1):
            began = child.ask("enter")
            took = settled_at(journal, count, range(number)) - began
        yield row("a process joins", took, "s", work)
        idle = idle_percent()
        for what, part in (("the replicas", slice(3)), ("all members", slice(3, None))):
            yield row(f"idle CPU of {what} without partitions", sum(connected[part]), "%", work)
            yield row(f"idle CPU of {what} with partitions", sum(idle[part]), "%", work)
        yield row("idle cost of partitions", sum(idle) - sum(connected), "%", work)
        began = time.monotonic()
        os.kill(children[0].pid, signal.SIGTERM)
        yield row(
            "a process stops", settled_at(journal, count, range(1, members)) - began, "s", work
        )


if __name__ == "__main__":
    harness.main(measure)

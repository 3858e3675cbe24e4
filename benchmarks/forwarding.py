"""The mesh's way to forward bytes beside others: no ``splice``, more of it, more processes.

    python benchmarks/forwarding.py [--seconds 2] [--rounds 5] [--json]

Each way is a proxy made of the mesh's loop and relays, before one nginx. ``wrk`` asks for a page of
a few bytes over 32 connections, and for a large file over two. The ways take turns in one run, and
the figures are medians. CPU time is that of the proxy's processes.

Needs Linux, ``wrk`` and ``nginx-light``.
"""

from __future__ import annotations

import argparse
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

import trio
from mesh import BULK_BYTES, COMMON, LOCAL, WEB, answering, ask, configure, free_port
from raft_processes import cpu_seconds

from pyswarm.dataplane.mesh.loop import IN, PollLoop
from pyswarm.dataplane.mesh.relay import Relay, Side
from pyswarm.dataplane.mesh.sockets import connect, send_at_once

CORES = len(os.sched_getaffinity(0))
WAYS = {
    "the mesh's way": ("own", 1),
    "no splice": ("copy", 1),
    "splice for all sizes": ("splice", 1),
    f"{CORES} processes": ("own", CORES),
}
COLUMNS = ("requests/s", "us/request", "MiB/s", "us/MiB")


def proxy(kind: str, port: int, target: int) -> None:
    """Forward ``port`` to ``target`` for ever; the kernel shares the port among processes."""

    def splice_all(side: Side, event: int) -> None:
        if event != IN or not side.splice():
            side.handle(event)

    loop = PollLoop("proxy")
    if kind == "splice":
        Side.ready = splice_all  # type: ignore[assignment, method-assign]
    elif kind == "copy":
        loop.pipe = None
    listener = socket.create_server((LOCAL, port), reuse_port=True)

    def accept(_: int) -> None:
        client, _ = listener.accept()
        client.setblocking(False)
        send_at_once(client)

        def join(task: socket.socket | None) -> None:
            assert task is not None
            Relay(Side(loop, client), Side(loop, task), lambda _: None)

        connect(loop, (LOCAL, target), join)

    loop.watch(listener.fileno(), IN, accept)
    loop.start()
    print("ready", flush=True)
    threading.Event().wait()


@contextmanager
def running(*command: object) -> Iterator[subprocess.Popen[bytes]]:
    """A process, until the block ends."""
    with subprocess.Popen([str(one) for one in command], stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.terminate()


def turn(port: int, pids: list[int], seconds: int) -> tuple[float, ...]:
    """The figures of :data:`COLUMNS`, once."""
    start = sum(map(cpu_seconds, pids))
    rate, _, _ = ask(f"http://{LOCAL}:{port}/", seconds, 32)
    between = sum(map(cpu_seconds, pids))
    mebibytes = ask(f"http://{LOCAL}:{port}/bulk", seconds, 2)[2] / 2**20
    end = sum(map(cpu_seconds, pids))
    us = 1e6 / seconds
    return rate, (between - start) * us / rate, mebibytes, (end - between) * us / mebibytes


def measure(folder: Path, seconds: int, rounds: int) -> dict[str, dict[str, float]]:
    """The figures of each way."""
    (folder / "bulk").write_bytes(bytes(BULK_BYTES))
    target, proxies = free_port(), {}
    with ExitStack() as stack:
        web = configure(folder, "web", COMMON + WEB, port=target)
        stack.enter_context(running("nginx", "-c", web))
        trio.run(answering, LOCAL, target)
        for way, (kind, count) in WAYS.items():
            port = free_port()
            command = (sys.executable, __file__, "--proxy", kind, port, target)
            processes = [stack.enter_context(running(*command)) for _ in range(count)]
            assert all(one.stdout and one.stdout.readline() for one in processes)
            proxies[way] = port, [one.pid for one in processes]
        turns = [{way: turn(*proxies[way], seconds) for way in WAYS} for _ in range(rounds)]
    return {
        way: {name: median(one[way][at] for one in turns) for at, name in enumerate(COLUMNS)}
        for way in WAYS
    }


def main() -> None:
    """Measure, and print the rows."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--proxy", nargs=3, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.proxy:
        proxy(given.proxy[0], *map(int, given.proxy[1:]))
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        rows = measure(Path(name), given.seconds, given.rounds)
    if given.json:
        json.dump(rows, sys.stdout, indent=1)
        return
    print(f"{'':24}" + "".join(f"{name:>12}" for name in COLUMNS))
    for way, row in rows.items():
        print(f"{way:24}" + "".join(f"{value:12.1f}" for value in row.values()))


if __name__ == "__main__":
    main()

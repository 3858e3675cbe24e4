"""The routing mesh's relay with and without splice, and in several processes.

Each variant is a proxy made of the mesh's loop and relays, in front of one nginx. ``wrk`` requests
a small page over 32 connections, and a large file over two. The variants take turns, and the
figures are medians. CPU time is that of the proxy's processes.

Needs Linux, ``wrk`` and ``nginx-light``.
"""

from __future__ import annotations

import os
import socket
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

import trio

import harness
from harness import Row, row
from harness.processes import command, cpu_seconds
from harness.traffic import BULK_BYTES, COMMON, LOCAL, WEB, answering, ask, configure, free_port
from pyswarm._io.dataplane.mesh.loop import IN, PollLoop
from pyswarm._io.dataplane.mesh.relay import Relay, RelayEnd
from pyswarm._io.dataplane.mesh.sockets import connect, disable_buffering

CORES = len(os.sched_getaffinity(0))
WAYS = {
    "the mesh's way": ("own", 1),
    "no splice": ("copy", 1),
    "splice for all sizes": ("splice", 1),
    f"{CORES} processes": ("own", CORES),
}
COLUMNS = ("value", "cpu_us_per_request", "mib_per_s", "cpu_us_per_mib")


def proxy(kind: str, port: int, target: int) -> None:
    """Forward ``port`` to ``target`` for ever; the kernel shares the port among processes."""

    def splice_all(side: RelayEnd, event: int) -> None:
        if event != IN or not side.splice():
            side.handle(event)

    loop = PollLoop("proxy")
    if kind == "splice":
        RelayEnd.ready = splice_all  # type: ignore[assignment, method-assign]
    elif kind == "copy":
        loop.pipe = None
    listener = socket.create_server((LOCAL, port), reuse_port=True)

    def accept(_: int) -> None:
        client, _ = listener.accept()
        client.setblocking(False)
        disable_buffering(client)

        def join(task: socket.socket | None) -> None:
            assert task is not None
            Relay(RelayEnd(loop, client), RelayEnd(loop, task), lambda _: None)

        connect(loop, (LOCAL, target), join)

    loop.watch(listener.fileno(), IN, accept)
    loop.start()
    print("ready", flush=True)
    threading.Event().wait()


@contextmanager
def running(*line: object) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process during the block."""
    with subprocess.Popen([str(one) for one in line], stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.terminate()


def turn(port: int, pids: list[int], seconds: int) -> tuple[float, ...]:
    """Measure each of :data:`COLUMNS` once."""
    start = sum(map(cpu_seconds, pids))
    rate, _, _ = ask(f"http://{LOCAL}:{port}/", seconds, 32)
    between = sum(map(cpu_seconds, pids))
    mebibytes = ask(f"http://{LOCAL}:{port}/bulk", seconds, 2)[2] / 2**20
    end = sum(map(cpu_seconds, pids))
    us = 1e6 / seconds
    return rate, (between - start) * us / rate, mebibytes, (end - between) * us / mebibytes


def take_turns(folder: Path, seconds: int, rounds: int) -> dict[str, dict[str, float]]:
    """Return the figures of each variant."""
    (folder / "bulk").write_bytes(bytes(BULK_BYTES))
    target, proxies = free_port(), {}
    with ExitStack() as stack:
        web = configure(folder, "web", COMMON + WEB, port=target)
        stack.enter_context(running("nginx", "-c", web))
        trio.run(answering, LOCAL, target)
        for way, (kind, count) in WAYS.items():
            port = free_port()
            line = command(proxy, kind, port, target)
            processes = [stack.enter_context(running(*line)) for _ in range(count)]
            assert all(one.stdout and one.stdout.readline() for one in processes)
            proxies[way] = port, [one.pid for one in processes]
        turns = [{way: turn(*proxies[way], seconds) for way in WAYS} for _ in range(rounds)]
    return {
        way: {name: median(one[way][at] for one in turns) for at, name in enumerate(COLUMNS)}
        for way in WAYS
    }


def measure(seconds: int = 2, rounds: int = 5) -> Iterator[Row]:
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        for way, figures in take_turns(Path(name), seconds, rounds).items():
            yield row(way, unit="requests/s", **figures)


if __name__ == "__main__":
    harness.main(measure)

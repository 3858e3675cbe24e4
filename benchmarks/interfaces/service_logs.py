"""The CPU time of reading a service's log, beside dockerd's swarm mode on the same engine.

    python benchmarks service_logs unix:///run/docker.sock busybox

The daemon's figure includes the CPU time of the engine from which it reads. The engine must not be
in a swarm; the benchmark puts it into one temporarily.
"""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from tempfile import TemporaryDirectory

import psutil
import trio

import harness
from harness import Row, row
from pyswarm._io.docker_client import EngineAddress, EngineClient


def cpu_seconds(address: str) -> float:
    """Return the CPU time of the process that listens at an address."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(EngineAddress(address).socket)
        peer = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    return sum(psutil.Process(struct.unpack("3i", peer)[0]).cpu_times()[:2])


async def cost(servers: list[str], image: str, lines: int) -> float:
    """Read a log from the first server; return the microseconds per line of all servers."""
    client = EngineClient(EngineAddress(servers[0]))
    place = {"ListenAddr": "127.0.0.1:0", "AdvertiseAddr": "127.0.0.1"}
    await client.ask("POST", "/swarm/init", None, place)
    try:
        container = {"Image": image, "Command": ["busybox", "seq", str(lines)]}
        task = {"ContainerSpec": container, "RestartPolicy": {"Condition": "none"}}
        await client.ask("POST", "/services/create", None, {"Name": "bench", "TaskTemplate": task})
        states = []
        with trio.fail_after(120):
            while states != ["complete"]:
                await trio.sleep(0.2)
                states = [one["Status"]["State"] for one in await client.ask("GET", "/tasks")]
        before = sum(map(cpu_seconds, servers))
        _, log, _ = await client.forward("GET", "/services/bench/logs?stdout=1&timestamps=1", b"")
        assert log.count(b"Z ") == lines
        return (sum(map(cpu_seconds, servers)) - before) / lines * 1e6
    finally:
        await client.ask("POST", "/swarm/leave", {"force": True})


def measure(engine: str, image: str, lines: int = 40_000) -> Iterator[Row]:
    with TemporaryDirectory() as folder:
        path = f"{folder}/api.sock"
        options = ["--engine", engine, "--state-dir", f"{folder}/state", "-H", f"unix://{path}"]
        with subprocess.Popen([sys.executable, "-m", "pyswarm", "daemon", *options]) as daemon:
            try:
                while daemon.poll() is None and not os.path.exists(path):
                    time.sleep(0.1)
                ours = trio.run(cost, [f"unix://{path}", engine], image, lines)
            finally:
                daemon.terminate()
    theirs = trio.run(cost, [engine], image, lines)
    yield row(
        "CPU time per line", ours, "µs", f"{lines} lines", dockerd=theirs, ratio=ours / theirs
    )


if __name__ == "__main__":
    harness.main(measure)

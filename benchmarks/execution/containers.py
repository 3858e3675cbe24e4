"""The start of many containers, beside dockerd's swarm mode on the same engine.

    python benchmarks containers unix:///run/docker.sock busybox

Both take turns at creating a service of sleeping containers and waiting until all run. CPU time is
that of dockerd, its containerd and this process. The engine must not be in a swarm; the benchmark
puts it into one temporarily.
"""

from __future__ import annotations

import os
import socket
import statistics
import struct
import time
from collections.abc import Iterator
from glob import glob
from pathlib import Path

import trio

import harness
from harness import Row, row
from harness.waits import wait_running
from pyswarm import Cluster, ContainerExecutor, service_spec
from pyswarm._io.docker_client import EngineAddress, EngineClient

TICKS = os.sysconf("SC_CLK_TCK")
PORT = 24377


def cpu_seconds(address: EngineAddress) -> float:
    """Return the CPU time of the engine, its child processes and this process."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(address.socket)
        size = struct.calcsize("3i")
        peer = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
    engine = struct.unpack("3i", peer)[0]
    ticks = 0
    for path in map(Path, glob("/proc/[0-9]*/stat")):  # Path.glob fails if a process exits
        try:
            fields = path.read_text().rpartition(")")[2].split()
        except OSError:
            continue
        if int(path.parent.name) == engine or int(fields[1]) == engine:
            ticks += sum(map(int, fields[11:15]))  # with the children that have ended
    own = os.times()
    return ticks / TICKS + own.user + own.system


async def by_pyswarm(address: EngineAddress, image: str, replicas: int) -> tuple[float, float]:
    """Return the elapsed and CPU seconds until all containers are running."""
    async with Cluster.init(executor=ContainerExecutor(address)) as cluster:
        cpu, began = cpu_seconds(address), time.perf_counter()
        spec = service_spec(
            "bench",
            image=image,
            command=("sleep", "1000"),
            replicas=replicas,
            stop_grace_period="0s",
        )
        service = await cluster.services.create(spec)
        await wait_running(service, 600)
        return time.perf_counter() - began, cpu_seconds(address) - cpu


async def by_dockerd(address: EngineAddress, image: str, replicas: int) -> tuple[float, float]:
    """Measure the same start with the engine's own swarm mode."""
    client = EngineClient(address)
    place = {"ListenAddr": f"127.0.0.1:{PORT}", "AdvertiseAddr": "127.0.0.1"}
    await client.ask("POST", "/swarm/init", None, place)
    try:
        cpu, began = cpu_seconds(address), time.perf_counter()
        container = {"Image": image, "Command": ["sleep", "1000"], "StopGracePeriod": 0}
        spec = {
            "Name": "bench",
            "TaskTemplate": {"ContainerSpec": container},
            "Mode": {"Replicated": {"Replicas": replicas}},
        }
        await client.ask("POST", "/services/create", None, spec)
        running = 0
        while running < replicas:
            await trio.sleep(0.1)
            tasks = await client.ask("GET", "/tasks")
            running = sum(1 for one in tasks if one["Status"]["State"] == "running")
        return time.perf_counter() - began, cpu_seconds(address) - cpu
    finally:
        await client.ask("POST", "/swarm/leave", {"force": True}, timeout_s=300)
        while await client.ask("GET", "/containers/json"):  # noqa: ASYNC110 (the engine is polled)
            await trio.sleep(0.5)


def measure(engine: str, image: str, replicas: int = 50, rounds: int = 3) -> Iterator[Row]:
    ways = {"dockerd": by_dockerd, "pyswarm": by_pyswarm}
    found: dict[str, list[tuple[float, float]]] = {name: [] for name in ways}
    for number in range(rounds):
        for name in sorted(ways, reverse=bool(number % 2)):
            found[name].append(trio.run(ways[name], EngineAddress(engine), image, replicas))
    for column, what in enumerate(("until all run", "CPU time")):
        theirs, ours = (statistics.median(one[column] for one in found[name]) for name in ways)
        yield row(what, ours, "s", f"{replicas} replicas", dockerd=theirs, ratio=ours / theirs)


if __name__ == "__main__":
    harness.main(measure)

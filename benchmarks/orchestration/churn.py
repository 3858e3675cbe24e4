"""Whether memory levels off under steady churn.

A manager with a state directory and a worker run in this process, connected over TLS. Every
``--period`` seconds they go through one cycle: create a network, a secret, a config and a service
that uses them and publishes a port, scale and update the service, run a job, and remove everything.
All names are new in every cycle, so whatever a node keeps for a removed object accumulates.

Each row has the resident memory, the number of objects that the garbage collector tracks, open
files, threads, the size of the state directory and the share of one core that was used. The last
row compares the peak in the last third of the run with the peak before. Memory rises until the
watch history is full, and the log adds a sawtooth, since each snapshot compacts it.

The payloads are random, so the history cannot compress them. ``--callers 10`` accelerates the run:
that many cycles run at once without pauses, and each still counts as ``--period`` seconds.
"""

from __future__ import annotations

import gc
import logging
import os
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from time import process_time
from typing import Any

import trio

import harness
from harness import Row, row
from harness.processes import Child, answer, free_ports, memory_bytes
from harness.waits import wait_running
from pyswarm import CallableExecutor, Cluster, TaskContext
from pyswarm._core.store import records

MANAGER, WORKER = "127.0.4.1", "127.0.4.2"
TIMEOUT_S = 120.0
REQUESTS_A_CYCLE = 12


async def idle(task: TaskContext) -> None:
    await trio.sleep_forever()


async def finish(task: TaskContext) -> None:
    await trio.lowlevel.checkpoint()


async def converge(service: Any) -> None:
    await wait_running(service, TIMEOUT_S)


async def cycle(cluster: Cluster, name: str, port: int, size: int) -> None:
    network = await cluster.networks.create(name)
    secret = await cluster.secrets.create(name, os.urandom(size))
    config = await cluster.configs.create(name, os.urandom(size))
    uses = {"networks": [name], "secrets": [name], "configs": [name], "ports": [f"{port}:80"]}
    web = await cluster.services.create(name, image="idle", replicas=2, update_monitor=0.01, **uses)
    await converge(web)
    await web.scale(3)
    await web.update(env_add={"VERSION": name})
    await converge(web)
    job = await cluster.services.create(f"{name}-job", image="finish", mode="replicated-job")
    await converge(job)
    for one in (job, web, secret, config):
        await one.remove()
    with trio.fail_after(TIMEOUT_S):
        while await cluster.tasks.list():  # noqa: ASYNC110 - they still use the network
            await trio.sleep(0.1)
    await network.remove()


def sample(state_dir: Path) -> dict[str, float]:
    gc.collect()
    files = [path for path in state_dir.rglob("*") if path.is_file()]
    return {
        "memory_mib": memory_bytes() / 2**20,
        "objects": len(gc.get_objects()),
        "files": len(os.listdir("/proc/self/fd")),
        "threads": threading.active_count(),
        "disk_mib": sum(path.stat().st_size for path in files) / 2**20,
    }


async def churn(state_dir: str, period: float, every_s: float, size: int, callers: int) -> None:
    """Run cycles until the process is killed, and report a sample every ``every_s`` seconds."""
    logging.disable(logging.WARNING)
    images, ports = {"idle": idle, "finish": finish}, free_ports(callers or 1)
    if callers:  # records expire by the clock, so keep only as many as the ordinary pace would
        records.REQUESTS_MAX = int(REQUESTS_A_CYCLE * records.REQUEST_SECONDS / period)
    async with Cluster.init(
        state_dir=state_dir, listen_addr=f"{MANAGER}:0", executor=CallableExecutor(images)
    ) as cluster:
        token = await cluster.join_token("worker")
        async with Cluster.join(
            cluster.addr, token, listen_addr=f"{WORKER}:0", executor=CallableExecutor(images)
        ):
            cpu, samples, cycles = process_time(), 1, 0
            while True:
                next_cycle = trio.current_time() + (0 if callers else period)
                async with trio.open_nursery() as nursery:
                    for port in ports:
                        cycles += 1
                        nursery.start_soon(cycle, cluster, f"churn-{cycles}", port, size)
                if (elapsed := cycles * period) >= samples * every_s:
                    share = (process_time() - cpu) / elapsed
                    is_full = cluster._store_backend.store.compacted > 0
                    figures = {"cycles": cycles, "core_share": share, "is_history_full": is_full}
                    answer(sample(Path(state_dir)) | figures)
                    samples += 1
                await trio.sleep_until(next_cycle)


def measure(
    minutes: float = 120.0,
    period: float = 4.0,
    samples: int = 30,
    payload_kib: int = 1,
    callers: int = 0,
) -> Iterator[Row]:
    every, memory = minutes / samples, []
    workload = f"one cycle every {period:g} s, payloads of {payload_kib} KiB"
    with (
        tempfile.TemporaryDirectory(prefix="pyswarm-churn-") as state_dir,
        Child(churn, state_dir, period, every * 60, payload_kib * 1024, callers) as nodes,
    ):
        for number in range(1, samples + 1):
            found = nodes.read(every * 60 + period + TIMEOUT_S)
            memory.append(found.pop("memory_mib"))
            yield row(f"memory after {number * every:g} min", memory[-1], "MiB", workload, **found)
    third = max(samples // 3, 1)
    growth = max(memory[-third:]) - max(memory[:-third])
    yield row("growth of the peak in the last third", growth, "MiB", workload)


if __name__ == "__main__":
    harness.main(measure)

"""Time and memory to start and keep tasks that run as processes.

The benchmark starts tasks one by one and many at once, and then keeps ``--idle`` of them running.
As root, it also measures a start with a sandbox: a mount namespace, control groups and two secrets.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

import trio

import harness
from harness import Row, row
from harness.processes import raise_open_files_limit
from harness.waits import wait_running
from pyswarm import Cluster
from pyswarm._core.agent import TaskContext, task_context
from pyswarm._core.agent.executor import TaskFile
from pyswarm._io.host.capabilities import can_make_namespaces
from pyswarm._io.host.process_table import descendants
from pyswarm.executors import ProcessExecutor
from pyswarm.model import ContainerSpec, Replicated, ServiceSpec, Task, TaskSpec
from pyswarm.model.resources import Limits, ResourceRequirements

STARTS = 30
REPLICAS = 50
IDLE = 200
IDLE_S = 5.0


def task(number: int, *, full: bool) -> TaskContext:
    container = ContainerSpec("host", command=("sleep", "1000"))
    limits = Limits(10**9, 64 << 20, 20) if full else Limits()
    names = ("one", "two") if full else ()
    files = [TaskFile("secret", name, f"/run/secrets/{name}", b"x") for name in names]
    return task_context(
        Task(f"t{number}", "s1", TaskSpec(container, resources=ResourceRequirements(limits))),
        hostname="",
        files={one.path: one for one in files},
    )


async def start(executor: ProcessExecutor, one: TaskContext) -> None:
    await executor.prepare(one)
    await executor.start(one.id)


def memory_of(pid: int) -> int:
    """Return the proportional set size (PSS) of a process, in bytes."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text(encoding="ascii").splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1]) * 1024
    return 0


async def starts(*, full: bool) -> list[Row]:
    """Measure starting tasks one at a time."""
    took = []
    async with ProcessExecutor() as executor:
        for number in range(STARTS):
            begun = time.perf_counter()
            await start(executor, task(number, full=full))
            took.append(time.perf_counter() - begun)
        processes = descendants(os.getpid())
        memory = sum(map(memory_of, processes)) / STARTS
    kind = "sandbox, limits and two secrets" if full else "bare"
    work = f"{STARTS} starts one after the other"
    return [
        row(f"start of a task, {kind}", sorted(took)[STARTS // 2] * 1e3, "ms", work),
        row(f"memory of a task, {kind}", memory / 2**20, "MiB", "supervisor and `sleep`, Pss"),
    ]


async def at_once() -> list[Row]:
    async with ProcessExecutor() as executor:
        begun = time.perf_counter()
        async with trio.open_nursery() as nursery:
            for number in range(REPLICAS):
                nursery.start_soon(start, executor, task(number, full=False))
        took = time.perf_counter() - begun
    return [row(f"{REPLICAS} tasks from nothing to running", took, "s", "at once, bare")]


async def replicas() -> list[Row]:
    """Measure end to end, from creating a service on one node until its replicas are running."""

    address = "127.0.0.1"
    async with Cluster.init(
        executor=ProcessExecutor(), advertise_addr=address, listen_addr=f"{address}:0"
    ) as cluster:
        await cluster.wait_ready()
        container = ContainerSpec("host", command=("sleep", "1000"))
        spec = ServiceSpec("many", TaskSpec(container), Replicated(REPLICAS))
        begun = time.perf_counter()
        service = await cluster.services.create(spec)
        await wait_running(service, 60)
        took = time.perf_counter() - begun
    work = f"{REPLICAS} replicas on a node, bare"
    return [row("a service created until it runs", took, "s", work)]


async def idle_tasks(count: int) -> list[Row]:
    async with ProcessExecutor() as executor:
        before = memory_of(os.getpid())
        for number in range(count):
            await start(executor, task(number, full=False))
        memory = memory_of(os.getpid()) - before
        begun = time.process_time()
        await trio.sleep(IDLE_S)
        cpu = (time.process_time() - begun) / IDLE_S
        below_it = sum(map(memory_of, descendants(os.getpid())))
    work = f"{count} idle tasks, the node's own process"
    return [
        row("processor of the node", cpu * 100, "%", work),
        row("memory of the node per task", memory / count / 1024, "KiB", work),
        row(
            "memory of an idle task",
            below_it / count / 2**20,
            "MiB",
            f"{count} of them, with supervisors and what those are forked from, Pss",
        ),
    ]


async def measure(idle: int = IDLE) -> list[Row]:
    raise_open_files_limit()
    rows = await starts(full=False)
    if can_make_namespaces():
        rows += await starts(full=True)
    return rows + await at_once() + await replicas() + await idle_tasks(idle)


if __name__ == "__main__":
    harness.main(measure)

"""How the cost of one more object grows with the size of the swarm.

Each subject is measured at its usual size and at ten times that, each in a new process: a manager
with a state directory and a worker, connected over TLS on loopback and driven through ``Cluster``.
Tasks are idle functions, except for the one that writes the log.

The value is the CPU time of the whole process for one more object, until the swarm has converged
and is quiet again. ``ratio`` compares it with the usual size; the target is at most 2. ``step_ms``
is the longest step of the event loop while the swarm is filled and measured, and
``restart_step_ms`` the longest one while the manager restarts from its directory; the target for
both is 100 ms. They leave out garbage collections, of which ``gc_ms`` and ``restart_gc_ms`` are the
longest; ``--tune-gc`` shortens those. ``memory_mib`` is the resident memory of the process.
"""

from __future__ import annotations

import logging
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from statistics import median
from time import process_time
from typing import Any, NamedTuple

import trio

import harness
from harness import Row, row
from harness.pauses import Steps
from harness.processes import in_new_process, memory_bytes, raise_open_files_limit
from harness.waits import wait_running
from pyswarm import CallableExecutor, Cluster, ProcessExecutor, TaskContext

MANAGER, WORKER = "127.0.3.1", "127.0.3.2"
FIRST_PORT = 12_000
CALLERS = 16  # concurrent callers that fill the swarm
ROUNDS, OPERATIONS = 5, 4  # the value is the median of the rounds
QUIET_S, QUIET_SHARE = 0.05, 0.1  # a swarm is quiet if it uses a tenth of a core for this long
TIMEOUT_S = 600.0
LOG_LINE_BYTES = 100

Operation = Callable[[int], Awaitable[object]]
"""Adds the object with this number."""


class Subject(NamedTuple):
    usual: int
    operation: str
    fill: Callable[[Cluster, int], Awaitable[Operation]]
    """Brings the swarm to a size, and returns the operation to measure."""


async def idle(task: TaskContext) -> None:
    await trio.sleep_forever()


async def finish(task: TaskContext) -> None:
    await trio.lowlevel.checkpoint()


async def run_service(cluster: Cluster, name: str, **options: Any) -> Any:
    service = await cluster.services.create(name, **{"image": "idle", **options})
    await wait_running(service, TIMEOUT_S)
    return service


def repeated(
    add: Callable[[Cluster, int], Awaitable[object]],
) -> Callable[[Cluster, int], Awaitable[Operation]]:
    """Return the ``fill`` of a subject that grows by the same operation that is measured."""

    async def fill(cluster: Cluster, size: int) -> Operation:
        numbers = iter(range(size))

        async def caller() -> None:
            for number in numbers:
                await add(cluster, number)

        async with trio.open_nursery() as nursery:
            for _ in range(CALLERS):
                nursery.start_soon(caller)
        return lambda number: add(cluster, number)

    return fill


async def replicas(cluster: Cluster, size: int) -> Operation:
    await cluster.networks.create("back", subnet="10.5.0.0/16")
    web = await run_service(cluster, "web", replicas=size, networks=["back"])

    async def scale(number: int) -> None:
        await web.scale(number + 1)
        await wait_running(web, TIMEOUT_S)

    return scale


async def log(cluster: Cluster, mebibytes: int) -> Operation:
    lines = mebibytes * 2**20 // LOG_LINE_BYTES
    program = f"for n in range({lines}): print(str(n).zfill({LOG_LINE_BYTES - 1}))"
    service = await run_service(
        cluster,
        "writer",
        image="host",
        command=[sys.executable, "-E", "-c", program],
        mode="replicated-job",
        constraints=["node.role==manager"],
        log_options={"max-size": "1g"},
    )

    async def tail(_: int) -> None:
        found = [line async for line in service.logs(tail=10)]
        assert len(found) == 10, found

    return tail


SUBJECTS = {
    "services": Subject(
        100, "create a service", repeated(lambda cluster, n: run_service(cluster, f"web-{n}"))
    ),
    "replicas": Subject(100, "add a replica on a network", replicas),
    "networks": Subject(
        100, "create a network", repeated(lambda cluster, n: cluster.networks.create(f"net-{n}"))
    ),
    "ports": Subject(
        100,
        "create a service with a published port",
        repeated(
            lambda cluster, n: run_service(cluster, f"web-{n}", ports=[f"{FIRST_PORT + n}:80"])
        ),
    ),
    "secrets": Subject(
        1000,
        "create a secret of 1 KiB",
        repeated(lambda cluster, n: cluster.secrets.create(f"secret-{n}", bytes(1024))),
    ),
    "jobs": Subject(
        1000,
        "run a job to completion",
        repeated(
            lambda cluster, n: run_service(
                cluster, f"job-{n}", image="finish", mode="replicated-job"
            )
        ),
    ),
    "log": Subject(5, "read the last 10 lines of a log; the size is in MiB", log),
}


async def wait_quiet() -> None:
    """Wait for the work that follows an operation, such as updates of other nodes."""
    with trio.fail_after(TIMEOUT_S):
        while True:
            before = process_time()
            await trio.sleep(QUIET_S)
            if process_time() - before < QUIET_S * QUIET_SHARE:
                return


async def cost_of(operation: Operation, size: int) -> float:
    """Return the CPU seconds of one operation."""
    costs = []
    for first in range(size, size + ROUNDS * OPERATIONS, OPERATIONS):
        await wait_quiet()
        before = process_time()
        for number in range(first, first + OPERATIONS):
            await operation(number)
        await wait_quiet()
        costs.append((process_time() - before) / OPERATIONS)
    return median(costs)


def node_options(name: str, tune_gc: bool) -> dict[str, Any]:
    """Prepare this process for a node, and return the node's options."""
    raise_open_files_limit()
    logging.disable(logging.WARNING)
    functions = {"idle": idle, "finish": finish}
    executor = ProcessExecutor() if name == "log" else CallableExecutor(functions)
    return {"executor": executor, "tune_gc": tune_gc}


async def grow(name: str, size: int, state_dir: str, tune_gc: bool) -> dict[str, float]:
    """Fill a new swarm, and measure one more object."""
    async with Cluster.init(
        state_dir=state_dir,
        listen_addr=f"{MANAGER}:0",
        subnet_size=20,  # the ingress network needs two addresses for each published port
        **node_options(name, tune_gc),
    ) as cluster:
        token, options = await cluster.join_token("worker"), node_options(name, False)
        async with Cluster.join(cluster.addr, token, listen_addr=f"{WORKER}:0", **options):
            with Steps() as steps:
                cost = await cost_of(await SUBJECTS[name].fill(cluster, size), size)
            return {
                "cpu_ms": cost * 1e3,
                "memory_mib": memory_bytes() / 2**20,
                "step_ms": steps.longest_s * 1e3,
                "gc_ms": steps.collections.longest_s * 1e3,
            }


async def restart(name: str, state_dir: str, tune_gc: bool) -> dict[str, float]:
    """Restart the manager, until it has nothing left to do."""
    opening = Cluster.open(state_dir, **node_options(name, tune_gc))
    async with AsyncExitStack() as running:
        with Steps() as steps:
            cluster = await running.enter_async_context(opening)
            await cluster.wait_ready(timeout=TIMEOUT_S)
            await wait_quiet()
    return {
        "restart_step_ms": steps.longest_s * 1e3,
        "restart_gc_ms": steps.collections.longest_s * 1e3,
    }


def measure(
    subjects: tuple[str, ...] = tuple(SUBJECTS), factor: int = 10, tune_gc: bool = False
) -> Iterator[Row]:
    for name in subjects:
        subject, costs = SUBJECTS[name], []
        for size in (subject.usual, factor * subject.usual):
            with tempfile.TemporaryDirectory(prefix="pyswarm-growth-") as state_dir:
                found = in_new_process(grow, name, size, state_dir, tune_gc)
                found |= in_new_process(restart, name, state_dir, tune_gc)
            costs.append(found.pop("cpu_ms"))
            ratio = costs[-1] / costs[0]
            yield row(f"{name}: {size:,}", costs[-1], "ms", subject.operation, ratio=ratio, **found)


if __name__ == "__main__":
    harness.main(measure, subjects=SUBJECTS)

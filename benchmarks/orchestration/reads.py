"""What waits and long reads cost the other callers of a manager, beside a release.

``waiters`` compares the cost of a write beside 300 waiting calls of ``run``, and of a lock
beside a wait for 600 tasks, with that in the same swarm when nobody waits. It runs in virtual
time. ``steps`` measures the longest step of a manager's loop during several reads, with 10,000
tasks, twice as many objects and a stack of 30 services that find no node. ``elections`` makes the
same reads on the leader of three manager processes, and counts the terms that begin meanwhile.
"""

from __future__ import annotations

import cProfile
import gc
import json
import logging
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import count
from statistics import median
from time import process_time

import trio

import harness
from harness import Row, row
from harness.pauses import Steps
from harness.processes import Child, answer, free_ports
from harness.releases import LAST_RELEASE, beside
from pyswarm import CallableExecutor, Cluster, TaskContext
from pyswarm.compose import Stack, load_stack
from pyswarm.testing import LocalSwarm

RUNS, WAITED_TASKS = 300, 600
REPLICAS, BLOCKED = 10, 30  # of each service; services of the stack
SERVICES_PER_COMMIT, OBJECTS_PER_COMMIT = 20, 250
SET_UP_S = 600
ALTERNATIONS = 7

Operation = Callable[[], Awaitable[object]]


@dataclass(frozen=True)
class Counter:
    value: int


async def idle(task: TaskContext) -> None:
    await trio.sleep_forever()


async def wait_for_tasks(cluster: Cluster, tasks: int) -> None:
    while (await cluster.status()).tasks.get("running", 0) < tasks:  # noqa: ASYNC110
        await trio.sleep(0.2)


async def cost_of(operation: Operation) -> tuple[float, int]:
    """Return the CPU time of the fastest of several batches, and the Python calls of one."""

    async def batch() -> float:
        began = process_time()
        for _ in range(20):
            await operation()
        return process_time() - began

    seconds = min([await batch() for _ in range(5)])
    with cProfile.Profile() as profile:
        await batch()
    return seconds, sum(entry.callcount for entry in profile.getstats())


async def slowdown(what: str, operation: Operation, waits: list[Operation]) -> dict[str, float]:
    """Compare an operation beside the waits with itself alone. The two cases take turns, because
    the speed of a machine drifts."""
    times, calls = [], []
    for _ in range(ALTERNATIONS):
        alone = await cost_of(operation)
        async with trio.open_nursery() as nursery:
            for wait in waits:
                nursery.start_soon(wait)
            await trio.sleep(1)
            crowded = await cost_of(operation)
            nursery.cancel_scope.cancel()
        await trio.sleep(1)
        times.append(crowded[0] / alone[0])
        calls.append(crowded[1] / alone[1])
    return {f"{what}, CPU time": median(times), f"{what}, calls": median(calls)}


async def beside_waiters() -> dict[str, float]:
    logging.disable(logging.WARNING)
    gc.disable()
    async with LocalSwarm(1, 2, images={"idle": idle}, virtual_time=True) as swarm:
        cluster, values = await swarm.leader(), count()

        async def write() -> None:
            await cluster.objects(Counter).apply("hits", Counter(next(values)))

        async def lock() -> None:
            async with cluster.lock("migrate"):
                pass

        runs = RUNS * [partial(cluster.run, ["idle"], image="idle")]
        figures = await slowdown(f"a write beside {RUNS} runs", write, runs)
        job = await cluster.services.create(
            "batch", image="idle", mode="replicated-job", replicas=WAITED_TASKS
        )
        await wait_for_tasks(cluster, WAITED_TASKS)
        what = f"a lock beside a wait for {WAITED_TASKS} tasks"
        return figures | await slowdown(what, lock, [job.wait_converged])


def blocked_stack(replicas: int) -> Stack:
    deploy = {"replicas": replicas, "placement": {"constraints": ["node.labels.disk==ssd"]}}
    parts = {f"part{number}": {"image": "idle", "deploy": deploy} for number in range(BLOCKED)}
    file = json.dumps({"services": parts}).encode()
    return load_stack("shop", ["/shop.yml"], env={}, read=lambda _: file)


async def fill(cluster: Cluster, tasks: int) -> None:
    for first in range(0, tasks // REPLICAS, SERVICES_PER_COMMIT):
        async with cluster.transaction() as tx:
            for number in range(first, first + SERVICES_PER_COMMIT):
                tx.services.create(f"web-{number}", image="idle", replicas=REPLICAS)
        await wait_for_tasks(cluster, (first + SERVICES_PER_COMMIT) * REPLICAS)
    for first in range(0, 2 * tasks, OBJECTS_PER_COMMIT):
        async with cluster.transaction() as tx:
            for number in range(first, first + OBJECTS_PER_COMMIT):
                tx.objects(Counter).create(f"counter-{number}", Counter(number))
    await cluster.stacks.deploy("shop", blocked_stack(1))
    await trio.sleep(3)


async def reads_of(cluster: Cluster) -> dict[str, Operation]:
    return {
        "a stack's wait": partial((await cluster.stacks.get("shop")).wait_converged, check=False),
        "plan": partial(cluster.plan, scale={"web-1": REPLICAS + 1}),
        "stacks.diff": partial(cluster.stacks.diff, "shop", blocked_stack(2)),
        "explain": partial(cluster.explain, "web-1"),
        "rebalance": partial(cluster.rebalance, dry_run=True),
        "check": cluster.check,
        "tasks.running": cluster.tasks.running,
    }


async def longest_steps(tasks: int) -> dict[str, float]:
    logging.disable(logging.WARNING)
    figures = {}
    async with LocalSwarm(1, 0, images={"idle": idle}, heartbeat_period=60) as swarm:
        await fill(cluster := await swarm.leader(), tasks)
        for name, read in (await reads_of(cluster)).items():
            with Steps() as steps:
                await read()
            figures[name] = 1000 * steps.longest_s
    return figures


async def manager(state_dir: str, port: int, join: list[str] | None, tasks: int) -> None:
    """Run a manager that answers ``fill``, ``term`` and ``read``; only a leader reads."""
    logging.disable(logging.WARNING)
    executor = CallableExecutor({"idle": idle}, own_thread=False)
    options = {"state_dir": state_dir, "listen_addr": f"127.0.0.1:{port}", "executor": executor}
    async with Cluster.join(*join, **options) if join else Cluster.init(**options) as cluster:
        await cluster.wait_ready()
        answer([cluster.addr, await cluster.join_token("manager")])
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            if (command := json.loads(line)) == "fill":
                await fill(cluster, tasks)
            elif command == "read" and cluster.is_leader:
                for read in (await reads_of(cluster)).values():
                    await read()
                await trio.sleep(3)  # until the node knows of any later term
            answer((await cluster.status()).term)


def count_elections(tasks: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as root, ExitStack() as exits:
        managers, join = [], None
        for port in free_ports(3):
            managers.append(
                exits.enter_context(Child(manager, f"{root}/{port}", port, join, tasks))
            )
            join = managers[-1].read()
        managers[0].ask("fill", SET_UP_S)
        before = max(one.ask("term") for one in managers)
        after = max(one.ask("read", SET_UP_S) for one in managers)
    return {"elections": after - before}


def measure(
    parts: tuple[str, ...] = ("waiters", "steps", "elections"),
    tasks: int = 10_000,
    against: str = LAST_RELEASE,
    rounds: int = 1,
) -> Iterator[Row]:
    for part, function, args, unit, workload in (
        ("waiters", beside_waiters, (), "x", "compared with no waiter"),
        ("steps", longest_steps, (tasks,), "ms", f"the longest step with {tasks:,} tasks"),
        ("elections", count_elections, (tasks,), "terms", f"three managers, {tasks:,} tasks"),
    ):
        if part in parts:
            here, there = beside(against, function, *args, rounds=rounds)
            for what, value in here.items():
                yield row(what, value, unit, workload, other=there[what])


if __name__ == "__main__":
    harness.main(measure)

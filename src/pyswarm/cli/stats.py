"""``pyswarm stats``: the CPU and memory that tasks use, on all nodes."""

from __future__ import annotations

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import connected
from pyswarm.cli.completion import SERVICES
from pyswarm.cli.formatting import FORMAT
from pyswarm.cli.options import CONNECTING
from pyswarm.cli.output import print_rows

if TYPE_CHECKING:
    from pyswarm import TaskUsage
    from pyswarm.blocking import ServiceHandle

    Samples = dict[str, tuple[float, TaskUsage]]  # by task id, with the time of each

INTERVAL_S = 1.0  # between the two samples that give the CPU usage
CONCURRENT_MAX = 16  # a node that does not answer delays each of its services by seconds


@click.command()
@click.argument("names", metavar="[SERVICE]...", nargs=-1, shell_complete=SERVICES)
@FORMAT
@CONNECTING
def stats(names: tuple[str, ...]) -> None:
    """Show the CPU and memory that running tasks use.

    100% is one CPU, measured over a second. A dash means that the node reported no usage.
    """
    from pyswarm.scheduler.matching.filters import show_bytes

    with connected() as cluster:
        services = [cluster.services.get(name) for name in names] or cluster.services.list()
        before = _sample(services)
        time.sleep(INTERVAL_S if before else 0)
        after = _sample(services)
        nodes = {node.id: node.name for node in cluster.nodes.list()}
        ids = {service.id for service in services}
        tasks = [task for task in cluster.tasks.running() if task.service_id in ids]
    rows = [
        {
            "id": task.id,
            "service": task.service_name,
            "task": task.service_name + (f".{task.slot}" if task.value.has_slot_number else ""),
            "node": nodes.get(task.node_id, task.node_id),
            **_usage(task.id, before, after),
        }
        for task in sorted(tasks, key=lambda task: (task.service_name, task.slot))
    ]

    def cpu(row: dict[str, Any]) -> str:
        return "-" if row["cpus"] is None else f"{row['cpus']:.0%}"

    def memory(row: dict[str, Any]) -> str:
        return "-" if row["memory_bytes"] is None else show_bytes(row["memory_bytes"])

    def processes(row: dict[str, Any]) -> str:
        return str(row["processes"] or "-")

    print_rows(rows, "task", "node", cpu, memory, processes)


def _sample(services: Sequence[ServiceHandle]) -> Samples:
    def measure(service: ServiceHandle) -> Samples:
        now = time.monotonic()
        usages = service.usage()
        return {one.task_id: (now, one) for one in usages if one.cpu_seconds or one.memory_bytes}

    with ThreadPoolExecutor(CONCURRENT_MAX) as pool:
        return {id: sample for part in pool.map(measure, services) for id, sample in part.items()}


def _usage(task_id: str, before: Samples, after: Samples) -> dict[str, float | None]:
    if task_id not in after:
        return dict.fromkeys(("cpus", "memory_bytes", "processes"))
    now, usage = after[task_id]
    cpus = None
    if task_id in before:
        then, earlier = before[task_id]
        cpus = max(usage.cpu_seconds - earlier.cpu_seconds, 0.0) / (now - then)
    return {"cpus": cpus, "memory_bytes": usage.memory_bytes, "processes": usage.processes}

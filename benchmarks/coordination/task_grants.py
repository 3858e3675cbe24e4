"""The memory and CPU that three managers need for tasks that are connected with their grants.

The managers and one worker run as processes on loopback, with TLS. The tasks are functions in the
worker's process, since a thousand interpreters would measure the host instead. The managers serve
them exactly as they serve processes and containers. Each figure is the difference from the same
running tasks before they connect.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass

import trio

import harness
from harness import Row, row
from harness.processes import Child, answer, cpu_seconds, free_ports, memory_bytes
from pyswarm import CallableExecutor, Cluster, Grants, TaskContext, blocking, new_secret


@dataclass
class Progress:
    loaded: float


def manager(directory: str, peers: list[str], number: int, secret: str) -> None:
    options = {"peers": peers, "secret": secret, "listen_addr": peers[number]}
    with blocking.Cluster.form(f"{directory}/{number}", executor=CallableExecutor(), **options):
        answer("ready")
        sys.stdin.read()


def worker(address: str, token: str, count: int) -> None:
    may_connect, starting = trio.Event(), trio.Semaphore(20)
    connected: dict[int, Cluster] = {}

    async def report(task: TaskContext) -> None:
        await may_connect.wait()
        async with AsyncExitStack() as stack:
            async with starting:
                connected[task.slot] = cluster = await stack.enter_async_context(Cluster.connect())
                await cluster.objects(Progress).apply(str(task.slot), Progress(0.5))
            await trio.sleep_forever()

    async def main() -> None:
        executor = CallableExecutor({"report": report}, own_thread=False)
        async with Cluster.join(address, token, listen_addr="127.0.0.1:0", executor=executor):
            answer("ready")
            await trio.to_thread.run_sync(sys.stdin.readline)
            may_connect.set()
            while len(connected) < count or starting.value < 20:  # noqa: ASYNC110 (it has no event)
                await trio.sleep(0.1)
            answer(sorted(Counter(cluster.node_id for cluster in connected.values()).values()))
            await trio.to_thread.run_sync(sys.stdin.read)

    trio.run(main)


def measure(count: int = 1000, seconds: float = 10.0) -> Iterator[Row]:
    peers, secret = [f"127.0.0.1:{port}" for port in free_ports(3)], new_secret()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        nodes = [stack.enter_context(Child(manager, directory, peers, n, secret)) for n in range(3)]
        for node in nodes:
            node.read()

        def usage() -> list[tuple[float, int]]:
            time.sleep(seconds / 2)  # the work of the last step goes on for a moment
            before = [cpu_seconds(node.pid) for node in nodes]
            time.sleep(seconds)
            return [
                (100 * (cpu_seconds(node.pid) - start) / seconds, memory_bytes(node.pid))
                for node, start in zip(nodes, before, strict=True)
            ]

        with blocking.Cluster.connect(f"pyswarm://{','.join(peers)}", secret=secret) as cluster:
            nodes.append(stack.enter_context(Child(worker, peers[0], cluster.join_token(), count)))
            nodes[-1].read()
            grants, constraints = Grants(write=[Progress]), ["node.role==worker"]
            cluster.services.create(
                "report", image="report", replicas=count, grants=grants, constraints=constraints
            ).wait_converged()
        running = usage()
        work = f"{count} tasks, {nodes[-1].ask('connect', timeout=300)} for each manager"
        connected = usage()
        for what, part in (("a manager", slice(3)), ("the worker with its tasks", slice(3, 4))):
            pairs = [*zip(running[part], connected[part], strict=True)]
            cpu, memory = (sum(b[n] - a[n] for a, b in pairs) / len(pairs) for n in range(2))
            most_cpu, most_memory = (max(after[n] for _, after in pairs) for n in range(2))
            totals = f"{work}; at most {most_cpu:.1f} % and {most_memory / 2**20:.0f} MiB in all"
            yield row(f"added idle CPU of {what}", cpu, "%", totals)
            yield row(f"added memory of {what}", memory / 2**20, "MiB", totals)


if __name__ == "__main__":
    harness.main(measure)

"""The dashboard's drawing time with 10,000 tasks, and its cost without viewers.

The benchmark serves a synthetic swarm of 100 nodes, in which 100 tasks change every tenth of a
second. It opens the dashboard in a headless Chromium, and reports the time that its JavaScript
takes for each message.

With ``--unseen``, three daemons run side by side, each a manager with 10 tasks. One serves the
dashboard and metrics, which were viewed once. Its CPU time is compared with that of the first
daemon, and the third daemon shows the noise.
"""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any
from urllib.request import urlopen

import attrs
import trio

import harness
from harness import Row, row
from harness.engine import Client, running
from harness.processes import cpu_seconds
from pyswarm import Health
from pyswarm._api.sdk.events import Event
from pyswarm._api.web import options, served
from pyswarm._base.machine import Reason
from pyswarm.model import Node, NodeState, Replicated, ServiceSpec, TaskSpec, TaskState
from pyswarm.model.objects import NodeDescription, Service, Task

sys.path.insert(0, str(Path(__file__).parents[2] / "tests"))

from support.browser import browser

NODES, TASKS, CHANGES = 100, 10_000, 100
SPEC = TaskSpec()


class Listed:
    """A collection of objects that never waits."""

    def __init__(self, values: list[Any]) -> None:
        self.values = values

    async def list(self, stale: bool) -> list[Any]:
        return [SimpleNamespace(value=value) for value in self.values]


class Changing:
    """Events of tasks that stop and start, some every tenth of a second."""

    def __init__(self, tasks: list[Task]) -> None:
        self._tasks = tasks
        self._numbers = count(2)

    async def __aenter__(self) -> Changing:
        return self

    async def __aexit__(self, *error: object) -> None: ...

    async def take(self, most: int) -> None: ...

    async def __aiter__(self) -> Any:
        for number in self._numbers:
            if number % CHANGES == 0:
                await trio.sleep(0.1)
            place = number * 97 % len(self._tasks)
            old = self._tasks[place]
            is_running = old.state is TaskState.RUNNING
            state = TaskState.STARTING if is_running else TaskState.RUNNING
            new = self._tasks[place] = attrs.evolve(old, state=state, version=number)
            yield Event(number, 0.0, "task", "update", new.id, new.name, Reason("x"), old, new)


def swarm() -> Any:
    """Return a swarm with many tasks, with just the methods that the dashboard calls."""
    nodes = [
        Node(f"n{number}", state=NodeState.READY, version=1, description=NodeDescription(
            f"node-{number}", engine_labels={"rack": str(number // 10)}))
        for number in range(NODES)
    ]  # fmt: skip
    services = [
        Service(f"s{number}", ServiceSpec(f"service-{number}", SPEC, mode=Replicated(100)), 1)
        for number in range(TASKS // 100)
    ]
    tasks = [
        Task(f"t{number}", f"s{number // 100}", SPEC, 1, slot=number % 100 + 1,
                  node_id=f"n{number % NODES}", state=TaskState.RUNNING, service_name="service")
        for number in range(TASKS)
    ]  # fmt: skip

    async def status() -> Any:
        return SimpleNamespace(
            version=1, swarm_id="", node_id="", leader_id="n0", managers=(), stale_since=None
        )

    async def health() -> Health:
        return Health(True)

    changing = Changing(tasks)
    return SimpleNamespace(
        nodes=Listed(nodes),
        services=Listed(services),
        tasks=Listed(tasks),
        status=status,
        health=health,
        events=lambda after, kinds: changing,
    )


async def drawing(seconds: float) -> list[Row]:
    shown = swarm()
    async with served(lambda: shown, options("127.0.0.1:0")) as page, browser(page.url) as tab:
        await tab.until(f"document.querySelectorAll('#nodes .task').length == {TASKS}")
        await tab.run("updates.length = 0")
        await trio.sleep(seconds)
        times = sorted(await tab.run("updates"))
    middle, late = times[len(times) // 2], times[int(len(times) * 0.99)]
    workload = f"{NODES} nodes, {TASKS} tasks, {len(times)} messages of {CHANGES} changes"
    return [row("drawing one message", middle, "ms", workload, p99=late)]


# -- unseen

UNSEEN_TASKS = 10
FORGOTTEN_S = 10.0
"""The wait after the last request. The server has stopped following the swarm by then."""


def without_viewers(turns: int, seconds: float) -> Iterator[Row]:
    with ExitStack() as stack:
        pids = []
        for has_dashboard in (False, True, False):
            directory = Path(stack.enter_context(TemporaryDirectory()))
            command = [sys.executable, "-m", "pyswarm", "daemon", "--state-dir", f"{directory}/s"]
            command += ["-H", f"unix://{directory}/api.sock"]
            command += ["--web", "127.0.0.1:0"] if has_dashboard else []
            pids.append(stack.enter_context(running(command, directory)).pid)
            _fill(Client(directory / "api.sock"))
            if has_dashboard:
                _visit(re.findall(r"web=(\S+)", (directory / "log").read_text())[0])
        time.sleep(FORGOTTEN_S)
        rows = []
        for _ in range(turns):
            before = [cpu_seconds(pid) for pid in pids]
            time.sleep(seconds)
            used = [cpu_seconds(pid) - start for pid, start in zip(pids, before, strict=True)]
            rows.append([one / seconds * 1e3 for one in used])
    without, served_too, again = zip(*rows, strict=True)
    workload = f"CPU time of an idle manager with {UNSEEN_TASKS} tasks, {turns} turns"
    yield row("without the dashboard", median(without), "ms/s", workload)
    for what, column in (("with the dashboard", served_too), ("without, again", again)):
        ratios = [one / other for one, other in zip(column, without, strict=True)]
        low, middle, high = quantiles(ratios, n=4)
        quartiles = [round(low, 2), round(high, 2)]
        yield row(what, median(column), "ms/s", workload, ratio=middle, quartiles=quartiles)


def _fill(client: Client) -> None:
    """Make the daemon a manager whose tasks run."""
    request = {"ListenAddr": "127.0.0.1:0", "AdvertiseAddr": "127.0.0.1"}
    assert client.ask("POST", "/swarm/init", request)[0] == 200
    container = {"Image": "host", "Command": ["sleep", "100000"]}
    mode = {"Replicated": {"Replicas": UNSEEN_TASKS}}
    service = {"Name": "web", "TaskTemplate": {"ContainerSpec": container}, "Mode": mode}
    assert client.ask("POST", "/services/create", service)[0] == 201


def _visit(url: str) -> None:
    """Request the dashboard's feed and the metrics once."""
    with urlopen(f"{url}feed") as feed:
        while not feed.readline().startswith(b"event: all"):
            pass
    with urlopen(f"{url}metrics") as metrics:
        assert b"swarm_manager_nodes" in metrics.read()


def measure(unseen: bool = False, turns: int = 30, seconds: float = 0.0) -> Iterable[Row]:
    return without_viewers(turns, seconds or 2.0) if unseen else trio.run(drawing, seconds or 10.0)


if __name__ == "__main__":
    harness.main(measure)

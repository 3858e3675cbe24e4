"""The output of the demonstration: a line for each event, and a live table in a terminal.

Without rich, or in a pipe, everything is plain lines. A task of the same loop draws the table; no
thread is started.
"""

from __future__ import annotations

import sys
import time
from collections.abc import AsyncIterator
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

import trio

from pyswarm._core.orchestrator.event_messages import describe_change
from pyswarm.errors import Compacted, SwarmError
from pyswarm.model import TaskState
from pyswarm.model.strings import printable

REFRESH_S = 0.25  # how often the live table is drawn
BAR_CELLS = 20  # the width of a progress bar, in characters


class Screen:
    """Lines on standard output, with the seconds since the start before them."""

    def __init__(self) -> None:
        self._start = time.monotonic()
        self._live = _live_table()
        self._step: Any = None

    @property
    def seconds(self) -> float:
        """The seconds since the start."""
        return time.monotonic() - self._start

    def step(self, number: int, title: str) -> None:
        """Announce a step."""
        self._print("")
        self._print(f"[{self.seconds:5.1f}] {number}. {title}")

    def say(self, text: str) -> None:
        """Report an action or observation."""
        for line in text.splitlines():
            self._print(f"[{self.seconds:5.1f}]    {line}")

    def event(self, text: str) -> None:
        """Report an event."""
        self._print(f"[{self.seconds:5.1f}]      · {text}")

    def _print(self, line: str) -> None:
        if self._live is None:
            print(printable(line), flush=True)
        else:
            self._live.console.print(printable(line), markup=False, highlight=False)

    def shown(self) -> AbstractContextManager[Any]:
        """Show the live table, if there is one, for the duration of the block."""
        return nullcontext() if self._live is None else self._live

    async def redraw(self, cluster: Any) -> None:
        """Redraw the table until cancelled; return at once if there is none."""
        while self._live is not None:
            with suppress(SwarmError):  # without a leader, the table stays as it was
                table = await _table(cluster)
                renderable = table if self._step is None else _with_bar(table, self._step)
                self._live.update(renderable, refresh=True)
            await trio.sleep(REFRESH_S)

    async def watch(self, service: Any) -> None:
        """Show the progress of a service's update as a bar, until it has ended."""
        description = ""
        async for step in service.update_progress():
            self._step = step
            if str(step) != description and (self._live is None or step.is_last):
                description = str(step)
                self.say(f"{bar(step.fraction)} {description}")
        self._step = None

    async def follow(self, cluster: Any) -> None:
        """Print a line for each notable event, until cancelled."""
        names = {node.id: node.name for node in await cluster.nodes.list()}
        async for event in _events(cluster):
            if event.kind == "node" and event.new is not None:
                names[event.id] = event.new.hostname
            line = _describe_event(event, names)
            if line:
                self.event(line)


async def _events(cluster: Any) -> AsyncIterator[Any]:
    """Yield all events, also after a snapshot has replaced the store."""
    version: int | None = None
    while True:
        try:
            async for event in cluster.events(version):
                version = event.version
                yield event
            return
        except Compacted:
            version = None


def _describe_event(event: Any, names: dict[str, str]) -> str:
    """Return an event as a line for display, or ""."""
    line = describe_change(event.old, event.new, event.because, names)
    new = event.new
    if line and event.kind == "task" and new.pid and new.state is TaskState.RUNNING:
        line += f", pid {new.pid}"
    return line


def bar(fraction: float) -> str:
    """Return a bar of characters: ``[######..............]``."""
    done = round(BAR_CELLS * max(0.0, min(fraction, 1.0)))
    return f"[{'#' * done}{'.' * (BAR_CELLS - done)}]"


def _with_bar(table: Any, step: Any) -> Any:
    """Return the live table with the progress of an update below it."""
    from rich.columns import Columns
    from rich.console import Group
    from rich.progress_bar import ProgressBar

    progress = ProgressBar(total=1.0, completed=step.fraction, width=2 * BAR_CELLS)
    return Group(table, Columns([progress, str(step)]))


def _live_table() -> Any:
    """Return rich's live display, if rich is installed and the output is a terminal."""
    if not sys.stdout.isatty():
        return None
    try:
        from rich.console import Console
        from rich.live import Live
    except ImportError:
        return None
    return Live(console=Console(), auto_refresh=False, transient=True)


async def _table(cluster: Any) -> Any:
    """Return a table of the nodes and the tasks that run on them."""
    from rich.table import Table

    running: dict[str, list[str]] = {}
    for task in await cluster.tasks.running():
        slot = f".{task.slot}" if task.value.has_slot_number else ""
        running.setdefault(task.node_id, []).append(task.service_name + slot)
    table = Table("node", "role", "state", "availability", "running tasks")
    for node in await cluster.nodes.list():
        names = " ".join(running.get(node.id, ()))
        table.add_row(node.name, str(node.role), str(node.state), str(node.availability), names)
    return table

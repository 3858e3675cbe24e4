"""Regularly repairs what a node has set up on its host, and reports what it cannot repair.

Ordinary administration undoes a node's work: a firewall is reloaded, a file that has a mount on it
is replaced, or temporary files are cleaned up. Each part of the node that changes the host has a
method that checks those changes. It must be cheap while nothing has changed.
"""

from collections.abc import Awaitable, Callable

import trio

from pyswarm._io.clock import virtual_clock
from pyswarm._io.host.host_report import HostReport
from pyswarm._runtime.node import RunningNode
from pyswarm.model.settings.faults import FORWARDING_BLOCKED

REPAIR_EVERY_S = 4.0


class HostCheck:
    """The check of one node's host. ``faults`` has the codes and messages of its latest round."""

    def __init__(self, node: RunningNode, executor: object) -> None:
        self._observe = node.observe
        self._parts: list[Callable[[HostReport], Awaitable[None]]] = [
            node.overlay.repair_host,
            node.names.repair_host,
        ]
        if repair_tasks := getattr(executor, "_repair_host", None):
            self._parts.append(repair_tasks)
        self.faults: list[tuple[str, str]] = []

    async def run(self) -> None:
        """Check the host until cancelled. A node in virtual time has no host."""
        while virtual_clock() is None:
            await trio.sleep(REPAIR_EVERY_S)
            report = HostReport()
            for repair in self._parts:
                try:
                    await repair(report)
                except OSError as error:
                    report.problems.append(f"its settings on the host cannot be restored: {error}")
            self._publish(report)

    def _publish(self, report: HostReport) -> None:
        for what in dict.fromkeys(report.repaired):
            self._observe("host.repaired", "warning", {"what": what})
        faults = [("host", problem) for problem in dict.fromkeys(report.problems)]
        faults += [(FORWARDING_BLOCKED, report.blocked)] if report.blocked else []
        for code, message in faults:
            if (code, message) not in self.faults:
                self._observe("host.problem", "warning", {"problem": message})
        self.faults = faults

"""Finds the faults of a running node that its heartbeats and task states do not show.

An *outage* means that the executor cannot run or observe tasks, so the leader stops using the node.
A *problem* keeps some clients from reaching running tasks, or a manager from voting. It is shown to
operators, but moves no task. Both reach the leader as engine labels in the node's description,
which managers of every version accept.
"""

from __future__ import annotations

from collections.abc import Iterator

from pyswarm.agent.abilities import ReportsOutages
from pyswarm.model.limits import truncated
from pyswarm.model.objects import OUTAGE_LABEL, PROBLEM_LABEL
from pyswarm.runtime.node import RunningNode

CHECK_EVERY_S = 2.0

REPORT_AFTER_S = 20.0
"""How long a problem must last to be reported. If the cause is a dead peer, the leader has marked
that peer as down by then, so the other nodes do not all report that they cannot reach it."""

LABEL_CHARACTERS_MAX = 500  # enough for several problems; every change is written to the log


class SelfCheck:
    """The faults of one node. Call :meth:`labels` regularly, in the node's loop."""

    def __init__(self, node: RunningNode, executor: object) -> None:
        self._node = node
        self._executor = executor if isinstance(executor, ReportsOutages) else None
        self._since: dict[str, float] = {}  # when each current problem was first seen

    def labels(self, now: float) -> dict[str, str]:
        """Return the engine labels that describe the node's faults; an empty mapping if it is
        healthy."""
        self._since = {problem: self._since.get(problem, now) for problem in self._problems()}
        lasting = [
            problem for problem, since in self._since.items() if now - since >= REPORT_AFTER_S
        ]
        faults = {
            OUTAGE_LABEL: self._executor.outage if self._executor is not None else "",
            PROBLEM_LABEL: "; ".join(sorted(lasting)),
        }
        return {
            name: truncated(text, LABEL_CHARACTERS_MAX) for name, text in faults.items() if text
        }

    def _problems(self) -> Iterator[str]:
        node = self._node
        yield from node.mesh.problems()
        yield from node.overlay.problems()
        if disk := _disk_problem(node):
            yield disk
        if node.peer_problem:
            yield node.peer_problem
        if node.machine.manager is not None:
            yield from node.machine.manager.checks.problems(node.clock.monotonic())


def own_problem(node: RunningNode) -> str:
    """Return the fault that a node reports about itself, or else one that is certain before it has
    lasted long; "" if it has none."""
    labels = node.machine.agent.description.engine_labels
    if node.halted is not None and node.halted.error is not None:
        return str(node.halted.error)
    reported = labels.get(OUTAGE_LABEL) or labels.get(PROBLEM_LABEL)
    return reported or _disk_problem(node) or node.peer_problem


def _disk_problem(node: RunningNode) -> str:
    error = node.machine.manager.disk_error if node.machine.manager is not None else ""
    return f"its log cannot be written: {error}" if error else ""

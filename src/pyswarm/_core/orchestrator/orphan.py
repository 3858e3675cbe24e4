"""Orphaned tasks: their node was removed, or has been down for a day.

A node that went down may come back, and until then nobody knows whether its tasks still run. After
24 hours they become ORPHANED, which frees their addresses and lets the reaper delete the tasks that
were marked for removal. When a node is removed, its tasks become ORPHANED at once.

This reconciler also handles a node that still sends heartbeats but reports an outage of its
executor: it marks that node as down when its grace period ends at ``down_at``.
"""

from collections.abc import Iterator

from pyswarm._base.deadlines import Deadlines
from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.backlog import Backlog
from pyswarm._core.orchestrator.loading import LoadsInSteps
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.task import may_hold_node
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm.model.objects import Node
from pyswarm.model.replace import replace
from pyswarm.model.states import NodeState, TaskState

ORPHAN_AFTER = 24 * 3600.0  # seconds that a node is down before its tasks are orphaned, as in Swarm
REMOVED_MESSAGE = "Task belonged to a node that has been deleted"


class Orphans(LoadsInSteps):
    """Marks nodes with a lasting outage as down, and orphans the tasks of nodes that were removed
    or have been down too long."""

    watches: frozenset[str] = frozenset({"node"})

    def __init__(self, view: Reader, now: float, *, in_steps: bool = False) -> None:
        """Create the reconciler with the deadlines of nodes that are down, and queue the removed
        nodes that still have tasks."""
        self._deadlines: Deadlines[str] = Deadlines()  # by node id
        self._due: Backlog[str] = Backlog()  # nodes whose deadline has passed
        self._start_loading(self._load(view), in_steps)

    def _load(self, view: Reader) -> Iterator[None]:
        for node in view.nodes():
            yield
            self._update_deadline(node)
        for task in view.tasks():
            yield
            if may_hold_node(task) and view.node(task.node_id) is None:
                self._due.add(task.node_id)

    def wake_at(self) -> float | None:
        """Return the next deadline of a node that is down; 0.0 while work is left."""
        return 0.0 if self._due else self._deadlines.next()

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Process nodes that went down, came back or were removed."""
        for change in changed:
            if change.kind != "node":
                continue
            if change.new is None:
                self._deadlines.discard(change.id)
                self._due.add(change.id)
            else:
                self._update_deadline(change.new)
        self._due.update(self._deadlines.pop_due(now))
        while (node_id := self._due.first()) is not None:
            node = tx.node(node_id)
            if node is not None and node.state is NodeState.UNKNOWN:
                reason = Reason("node-state", (str(NodeState.DOWN),))
                self._update_deadline(tx.update(replace(node, state=NodeState.DOWN), reason))
                continue
            is_due = node is None or node.down_at + ORPHAN_AFTER <= now
            if is_due and not orphan_tasks(tx, node_id, is_removed=node is None):
                return
            self._due.discard(node_id)

    def _update_deadline(self, node: Node) -> None:
        self._due.discard(node.id)
        if node.state is NodeState.DOWN:
            self._deadlines.set(node.id, node.down_at + ORPHAN_AFTER)
        elif node.state is NodeState.UNKNOWN and node.down_at:
            self._deadlines.set(node.id, node.down_at)
        else:
            self._deadlines.discard(node.id)


def orphan_tasks(tx: Transaction, node_id: str, *, is_removed: bool) -> bool:
    """Mark the node's tasks as orphaned. Return False if the turn is full."""
    reason = because("node-removed" if is_removed else "orphaned", node_id)
    for task in tx.tasks_of_node(node_id):
        if not may_hold_node(task):
            continue
        if tx.writes_left <= 0:
            return False
        orphaned = replace(
            task,
            state=TaskState.ORPHANED,
            message=REMOVED_MESSAGE if is_removed else task.message,
            status_at=tx.now,
        )
        tx.update(orphaned, reason)
    return True

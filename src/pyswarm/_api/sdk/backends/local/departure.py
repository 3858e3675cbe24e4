"""Leaving a swarm: a worker notifies the leader, and a manager is demoted first."""

from __future__ import annotations

from contextlib import suppress

import trio

from pyswarm._core.node.calls import Leave
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import FailedPrecondition, SwarmError
from pyswarm.model import NodeState
from pyswarm.model.requests import LeaveNode
from pyswarm.raft import Reachability

POLL_S = 0.01  # the polling interval for changes without a commit
LEAVE_S = 10.0  # how long a leaving manager waits for its demotion
LEAVING_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
)
LAST_MANAGER = (
    "Removing the last manager erases all current state of the swarm. "
    "Use `--force` to ignore this message. "
)
NO_QUORUM_LEFT = (
    "Removing this node leaves {left} managers out of {all}. "
    "Without a Raft quorum your swarm will be inaccessible. "
)
NOT_ACTIVE = "Doing so may lose the consensus of your cluster. "
LOST_CONSENSUS = (
    "The only way to restore a swarm that has lost consensus is to reinitialize it with "
    "`--force-new-cluster`. Use `--force` to suppress this message."
)
LEAVING_STOPPED_MANAGER = LEAVING_MANAGER + NOT_ACTIVE + LOST_CONSENSUS
"""The warning for a manager that cannot run, and therefore cannot tell what its swarm would
lose."""


class ManagerLeaves(FailedPrecondition):
    """A manager was asked to leave without ``force``. The message says what would be lost."""

    def __init__(self, message: str) -> None:
        hint = "demote the node first; forcing it to leave erases its copy of the swarm's state"
        super().__init__(message, hint=hint)


async def leave(node: RunningNode, *, force: bool) -> None:
    """Leave the swarm and stop the node.

    A manager leaves only with ``force``, and is demoted first while there is another manager.
    Raises ``ManagerLeaves``.
    """
    if (manager := node.machine.manager) is not None:
        if not force:
            raise ManagerLeaves(_leave_warning(node))
        if any(id != manager.replica.id for id in manager.replica.configuration.voters):
            await _demote_self(node)
    await node.call(Leave())
    await node.wait_halted()


def _leave_warning(node: RunningNode) -> str:
    """Return Docker's warning, with the counts of managers where they are relevant."""
    counts = _count_managers(node)
    if counts is None:
        return LEAVING_MANAGER + LOST_CONSENSUS
    reachable, unreachable = counts
    if reachable - 2 > unreachable:
        return LEAVING_MANAGER + LOST_CONSENSUS
    if unreachable == 0 and reachable == 1:
        return LEAVING_MANAGER + LAST_MANAGER
    numbers = NO_QUORUM_LEFT.format(left=reachable - 1, all=reachable + unreachable)
    return LEAVING_MANAGER + numbers + LOST_CONSENSUS


def _count_managers(node: RunningNode) -> tuple[int, int] | None:
    """Count the reachable and the unreachable managers; None while there is no leader.

    The leader uses Raft's reachability; a follower reads the node states that the leader wrote.
    """
    manager = node.machine.manager
    if manager is None or manager.leader is None:
        return None
    reachability = {
        follower.id: follower.reachability for follower in manager.replica.status().followers
    }
    reachable = unreachable = 0
    for other in manager.store.nodes():
        if other.manager is None or not other.manager.is_voter:
            continue
        is_unreachable = other.state is NodeState.DOWN
        if other.manager.member_id in reachability and node.machine.is_leader:
            is_unreachable = reachability[other.manager.member_id] is Reachability.UNREACHABLE
        reachable, unreachable = reachable + (not is_unreachable), unreachable + is_unreachable
    return reachable, unreachable


async def _demote_self(node: RunningNode) -> None:
    """Ask to be demoted and wait for it. A swarm without a quorum cannot be asked."""

    # With ``force`` a failure does not matter: then this member stays in the Raft group's
    # configuration until the other managers demote it.
    with suppress(SwarmError), trio.move_on_after(LEAVE_S):
        await node.request(LeaveNode(node.machine.node_id, True), timeout_s=LEAVE_S)
        while node.machine.manager is not None:  # noqa: ASYNC110 - no event announces this
            await trio.sleep(POLL_S)

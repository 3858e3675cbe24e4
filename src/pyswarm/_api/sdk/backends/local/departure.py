"""Leaving a swarm: a worker notifies the leader, and a manager is demoted first."""

from __future__ import annotations

from contextlib import suppress

import trio

from pyswarm._core.node.base.calls import Leave
from pyswarm._core.node.manager import Manager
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
            raise ManagerLeaves(_leave_warning(manager, is_leader=node.machine.is_leader))
        if any(id != manager.replica.id for id in manager.replica.configuration.voters):
            await _demote_self(node)
    await node.call(Leave())
    await node.wait_halted()


def _leave_warning(manager: Manager, *, is_leader: bool) -> str:
    """Return Docker's warning, with the counts of managers where they are relevant.

    The leader uses Raft's reachability; a follower reads the node states that the leader wrote.
    """
    answers = {
        follower.id: follower.reachability is not Reachability.UNREACHABLE
        for follower in (manager.replica.status().followers if is_leader else ())
    }
    voters = [
        answers.get(node.manager.member_id, node.state is not NodeState.DOWN)
        for node in manager.store.nodes()
        if node.manager is not None and node.manager.is_voter
    ]
    reachable, unreachable = voters.count(True), voters.count(False)
    if manager.leader is None or reachable - 2 > unreachable:
        return LEAVING_MANAGER + LOST_CONSENSUS
    if unreachable == 0 and reachable == 1:
        return LEAVING_MANAGER + LAST_MANAGER
    numbers = NO_QUORUM_LEFT.format(left=reachable - 1, all=len(voters))
    return LEAVING_MANAGER + numbers + LOST_CONSENSUS


async def _demote_self(node: RunningNode) -> None:
    """Ask to be demoted and wait for it. A swarm without a quorum cannot be asked."""

    # With ``force`` a failure does not matter: then this member stays in the Raft group's
    # configuration until the other managers demote it.
    with suppress(SwarmError), trio.move_on_after(LEAVE_S):
        await node.request(LeaveNode(node.machine.node_id, True), timeout_s=LEAVE_S)
        while node.machine.manager is not None:  # noqa: ASYNC110 - no event announces this
            await trio.sleep(POLL_S)

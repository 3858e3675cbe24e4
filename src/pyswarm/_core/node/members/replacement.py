"""Replaces the Raft membership of a manager that lost its disk and joins again.

Such a manager returns as a new node. If its old membership stayed, three managers would count as
four voters, and the next failure would lose the quorum. So when a node is about to become a
manager, by joining or by promotion, the leader looks for its *predecessor*: a manager at the same
address, or the only manager with the same host name. If the predecessor is unreachable, it is
demoted in the same commit, and :mod:`pyswarm._core.node.members.membership` then removes its vote.

A manager that answers is never replaced. A wrong guess destroys nothing either: the demoted node
returns as a worker, and can be promoted again. A manager that returns with both a new name and a
new address cannot be recognized, so the leader warns when it adds a manager while other managers
are unreachable.

A predecessor that is a replica of ``Cluster.form`` is deleted instead. If it does return, it joins
again by itself.
"""

from pyswarm._base.machine import Reason
from pyswarm._core.node.handlers.nodes import drop_replica, role_of
from pyswarm._core.node.members.membership import node_of_member
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import Unavailable
from pyswarm.model import Node, NodeState, Role, replace
from pyswarm.model.requests import JoinNode, Request, UpdateNode
from pyswarm.model.settings.replicas import is_replica
from pyswarm.raft import Probe, Replica


def predecessors(
    view: Reader, request: Request, replica: Replica, probes: dict[str, Probe]
) -> list[Node]:
    """Return the unreachable managers that ``request`` replaces.

    Raises ``Unavailable``, which callers retry, if a manager at the same address still answers, or
    while it is unknown whether a predecessor answers. Only the leader's replica knows that, so this
    runs before the request is queued, and stores no request record.

    A namesake may have stopped a moment ago, so it must answer a probe that is newer than the
    newcomer's first attempt. ``probes`` keeps it between attempts, by the newcomer's address.
    """
    newcomer = _newcomer(view, request)
    if newcomer is None:
        return []
    managers = [
        (member.id, node_of_member(member).addr, node)
        for member in replica.configuration.members
        if (node := view.node(node_of_member(member).node_id)) is not None
        and node.should_be_manager
    ]
    same_named = [node.id for _, _, node in managers if node.hostname == newcomer.hostname]
    replaced = []
    for member_id, addr, node in managers:
        if addr != newcomer.addr and not (newcomer.hostname and same_named == [node.id]):
            continue
        if member_id not in replica.active_members():
            replaced.append(node)
            continue
        if newcomer.addr not in probes:
            probes[newcomer.addr] = replica.probe_members()
        is_running = replica.has_answered(member_id, probes[newcomer.addr])
        if addr == newcomer.addr or not is_running or node.state is NodeState.DISCONNECTED:
            raise Unavailable(
                f"manager {node.id} ({node.hostname} at {addr}) has the same "
                f"{'address' if addr == newcomer.addr else 'name'} and may still be running",
                hint="stop that manager to replace it, or give this node its own address and name",
            )
    probes.pop(newcomer.addr, None)
    return replaced


def unreachable_managers(view: Reader, request: Request, replica: Replica) -> list[str]:
    """Return the node IDs of the unreachable managers, if ``request`` adds a manager."""
    newcomer = _newcomer(view, request)
    # A replica takes over an unreachable manager's vote.
    if newcomer is None or is_replica(newcomer):
        return []
    active = replica.active_members()
    return [
        node_of_member(member).node_id
        for member in replica.configuration.members
        if member.id not in active
    ]


def demote(tx: Transaction, node_id: str) -> None:
    """Demote a manager that was replaced. It stays listed as a worker until it is removed."""
    node = tx.node(node_id)
    if node is not None and is_replica(node):
        drop_replica(tx, node)
    elif node is not None and node.should_be_manager:
        spec = replace(node.spec, desired_role=Role.WORKER)
        tx.update(replace(node, spec=spec), Reason("replaced", (node.hostname,)))


def _newcomer(view: Reader, request: Request) -> Node | None:
    """Return the node that ``request`` would make a manager, or None."""
    body = request.body
    if not isinstance(body, (JoinNode, UpdateNode)) or view.get("request", request.id) is not None:
        return None  # a repeated request gets its recorded answer
    if isinstance(body, JoinNode):
        is_manager = view.has_swarm and role_of(view, body.token) is Role.MANAGER
        return Node("", description=body.description, addr=body.addr) if is_manager else None
    node = view.node(body.node_id)
    is_promoted = body.spec.desired_role is Role.MANAGER
    return node if node is not None and is_promoted and not node.should_be_manager else None

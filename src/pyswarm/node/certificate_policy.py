"""The rules for a node's certificate: its role, and when the node needs a new one early.

Signers and renewers use them, in the runtime and in the simulator alike.
"""

from __future__ import annotations

from pyswarm.model import Node, Role
from pyswarm.node.machine import NodeMachine
from pyswarm.orchestrator.certificates import ROTATE


def role_for(node: Node) -> Role:
    """Return the role for a certificate of this node. Peers must accept a new manager's messages
    before it is a Raft member, and a former manager's until it has left the Raft group."""
    wanted = node.should_be_manager or node.role is Role.MANAGER
    return Role.MANAGER if wanted else Role.WORKER


def own_node(machine: NodeMachine) -> Node | None:
    """Return the node object of this machine, or None if the machine does not know it yet."""
    known: Node | None = None
    if machine.manager is not None:
        known = machine.manager.store.node(machine.node_id)
    return known or machine.agent.node


def needs_another(node: Node, role: Role, *, is_outdated: bool) -> bool:
    """Return whether a certificate of this ``role`` must be replaced now: either the node's role is
    another one, or the node is asked to renew and the certificate ``is_outdated`` (issued by a root
    that is being replaced)."""
    is_asked = node.certificate is not None and node.certificate.status == ROTATE
    return role_for(node) is not role or (is_asked and is_outdated)


def objection(
    machine: NodeMachine, role: Role, given: tuple[bytes, bytes], trusted: tuple[bytes, bytes]
) -> str | None:
    """Return why the node must not use a new certificate of this ``role``, or None if it may.
    ``given`` are the roots at its issue (the swarm's, and the next one), ``trusted`` those that the
    node trusts. If there is a reason, the node requests another certificate.

    - A worker certificate, if the node has become a Raft member since it asked: the group would
      count on its vote, but no member would accept its messages. Without a leader, it could get no
      other certificate.
    - A certificate given while the node trusts other roots. The rotation no longer waits for a node
      with a certificate of the next root, so the node must trust that root before the old one is
      gone.
    """
    if role is not Role.MANAGER and machine.manager is not None:
        return "the node became a Raft member while a worker certificate was issued to it"
    if given != trusted:
        return "the swarm's root certificates differ from those that the node currently trusts"
    return None

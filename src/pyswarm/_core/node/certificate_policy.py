"""The rules for a node's certificate: its role, and when the node needs a new certificate before
expiry.

Certificate signers and renewers use these rules, both in the runtime and in the simulator.
"""

from pyswarm._core.node.machine import NodeMachine
from pyswarm._core.node.members.rights import role_for as role_for
from pyswarm._core.orchestrator.certificates import ROTATE
from pyswarm.model import Node, Role


def own_node(machine: NodeMachine) -> Node | None:
    """Return the node object of this machine, or None if the machine does not know it yet."""
    known: Node | None = None
    if machine.manager is not None:
        known = machine.manager.store.node(machine.node_id)
    return known or machine.agent.node


def needs_new_certificate(node: Node, role: Role, *, is_outdated: bool) -> bool:
    """Return whether a certificate of this ``role`` must be replaced now: either the node's role
    has changed, or the node is asked to renew and the certificate ``is_outdated`` (issued by a root
    that is being replaced)."""
    is_asked = node.certificate is not None and node.certificate.status == ROTATE
    return role_for(node) is not role or (is_asked and is_outdated)


def rejection_reason(
    machine: NodeMachine, role: Role, given: tuple[bytes, bytes], trusted: tuple[bytes, bytes]
) -> str | None:
    """Return the reason why the node must not use a new certificate of this ``role``, or None if
    the node may use it. If there is a reason, the node requests another certificate.

    ``given`` are the swarm's current and next root when the certificate was issued, and ``trusted``
    are the roots that the node trusts. A certificate is rejected in two cases:

    - It is a worker certificate, and the node has become a Raft member since it asked. The group
      would count on the node's vote, but no member would accept its messages, and without a leader
      it could get no other certificate.
    - It was issued under roots that differ from the roots that the node trusts. A rotation stops
      waiting for a node once it has a certificate from the next root, so the node must trust that
      root before the old root is dropped.
    """
    if role is not Role.MANAGER and machine.manager is not None:
        return "the node became a Raft member while a worker certificate was issued to it"
    if given != trusted:
        return "the swarm's root certificates differ from those that the node currently trusts"
    return None

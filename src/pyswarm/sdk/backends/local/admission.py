"""The leader's part of ``Cluster.form``: it gives each joined replica its role.

Every replica joins as a worker, and then asks the leader for admission. The leader handles one
admission at a time, so replicas that start together cannot become more managers than were asked
for. An admission can be repeated, which completes one that a crash interrupted.
"""

from __future__ import annotations

from pyswarm.errors import Unavailable
from pyswarm.model import Node, Request, Role, replace
from pyswarm.model.requests import RemoveNode, UpdateNode
from pyswarm.node.replacement import predecessors
from pyswarm.runtime.node import RunningNode
from pyswarm.runtime.tls.forming import Admission


async def admit(leader: RunningNode, admission: Admission) -> bool:
    """Promote the node if a manager is missing or it replaces one, and remove the nodes that it was
    before it lost its disk. Return whether it is to be a manager.

    Raises an error, which the replica retries, until all that is done.
    """
    store = await leader.barrier()
    manager = leader.machine.manager
    if manager is None or not leader.machine.is_leader:
        raise Unavailable("this replica is no longer the leader")
    node: Node = store.need("node", admission.node_id)
    if admission.managers and not node.wants_seat:
        promotion = UpdateNode(node.id, node.version, replace(node.spec, desired_role=Role.MANAGER))
        replaced = predecessors(
            store, Request("admission", promotion), manager.replica, leader.machine.config
        )
        if replaced or sum(one.wants_seat for one in store.nodes()) < admission.managers:
            node = await leader.request(promotion)
    for former in [one for one in leader.store.nodes() if _is_former_self(one, node)]:
        await leader.request(RemoveNode(former.id, True))
    return node.wants_seat


def _is_former_self(other: Node, node: Node) -> bool:
    """The address alone would not do: a stopped node's address may have been given to another."""
    is_same = (other.addr, other.hostname) == (node.addr, node.hostname)
    return is_same and other.id != node.id and not other.wants_seat

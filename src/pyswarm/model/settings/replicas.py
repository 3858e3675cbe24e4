"""The settings of a replica of ``Cluster.form``, which its node reports in an engine label."""

from __future__ import annotations

from functools import lru_cache

import attrs

from pyswarm.model.objects import OUTAGE_LABEL, Node, NodeDescription
from pyswarm.model.states import Availability, NodeState

REPLICA_LABEL = "pyswarm.replica"

REMOVE_AFTER_S = 300.0
"""An elastic replica that has been down for this long is removed. A host can reboot meanwhile."""


@attrs.frozen
class ReplicaPolicy:
    """The arguments of ``Cluster.form`` that the leader must know."""

    managers: int
    bootstrap_expect: int
    is_elastic: bool = False
    is_listed: bool = True
    """Whether ``peers`` covers this replica. If not, it gets no vote: the listed replicas could
    otherwise found a second swarm while this replica keeps the first swarm alive."""
    availability: Availability = Availability.ACTIVE
    """The availability with which the replica joins again after a removal."""
    remove_after_s: float = REMOVE_AFTER_S

    @property
    def label(self) -> str:
        """The value of :data:`REPLICA_LABEL`."""
        return (
            f"managers={self.managers},expect={self.bootstrap_expect},elastic={self.is_elastic:d},"
            f"listed={self.is_listed:d},availability={self.availability},"
            f"remove-after={self.remove_after_s:g}"
        )


def replica_policy(description: NodeDescription | None) -> ReplicaPolicy | None:
    """Return the policy that a node reports, or None if ``Cluster.form`` did not start it."""
    label = description.engine_labels.get(REPLICA_LABEL) if description is not None else None
    return _parse(label) if label else None


@lru_cache(maxsize=16)  # the replicas of a swarm have the same few labels
def _parse(label: str) -> ReplicaPolicy | None:
    try:
        fields = dict(part.split("=") for part in label.split(","))
        return ReplicaPolicy(
            max(1, int(fields["managers"])),
            int(fields["expect"]),
            fields["elastic"] == "1",
            fields["listed"] == "1",
            Availability[fields["availability"].upper()],
            float(fields["remove-after"]),
        )
    except KeyError, ValueError:
        return None


def is_replica(node: Node | None) -> bool:
    """Return whether ``Cluster.form`` started a node."""
    return node is not None and replica_policy(node.description) is not None


def has_stopped(node: Node) -> bool:
    """Return whether a node has announced that it stops, or is down for lack of heartbeats. A node
    that is down only because its executor has failed still serves as a manager."""
    if node.state is NodeState.DOWN:
        return node.description is None or OUTAGE_LABEL not in node.description.engine_labels
    return node.state is NodeState.DISCONNECTED

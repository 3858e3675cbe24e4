"""The identity of a peer: its node id, role and swarm.

Over TLS it is read from the subject of the certificate (CN: node id, OU: role, O: swarm), which the
CA has set. In memory, the network provides it. Every input from a peer comes with its identity.
"""

from __future__ import annotations

import attrs

from pyswarm._util.exports import exported_by

from .states import Role


@exported_by("pyswarm.model")
@attrs.frozen
class Identity:
    """A node in its role in a swarm."""

    node_id: str
    role: Role
    swarm_id: str

    @property
    def is_manager(self) -> bool:
        """Whether this identity may do what managers do."""
        return self.role is Role.MANAGER

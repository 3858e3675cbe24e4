"""The identity of a peer: its node id, role and swarm.

Over TLS it is read from the subject of the certificate (CN: node id, OU: role, O: swarm), which the
CA has set. In memory, the network provides it. Every input from a peer comes with its identity.
"""

from __future__ import annotations

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.errors import InvalidArgument, shown

from .states import Role


def _as_role(role: Role | str) -> Role:
    for known in Role:
        if role is known or role == str(known):
            return known
    raise InvalidArgument(f"role must be {' or '.join(map(str, Role))}, not {shown(role)}")


@exported_by("pyswarm.model")
@attrs.frozen
class Identity:
    """A node in its role in a swarm."""

    node_id: str
    role: Role = attrs.field(converter=_as_role)
    swarm_id: str

    @property
    def is_manager(self) -> bool:
        """Whether this identity may do what managers do."""
        return self.role is Role.MANAGER

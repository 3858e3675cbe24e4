"""Enforces FIPS mode. A swarm that was created by a node in FIPS mode accepts only such nodes.

The executor reports whether a node is in FIPS mode (``NodeDescription.fips``). The token tells a
joining node whether the swarm requires it (``SWMTKN-2-1-…``), before it contacts a manager.
"""

import attrs

from pyswarm.ca import JoinToken
from pyswarm.errors import FipsRequired
from pyswarm.model import NodeDescription, Swarm


def check_fips(token: str, description: NodeDescription) -> None:
    """Raise ``FipsRequired`` if the token belongs to a swarm that would refuse this node."""
    if JoinToken.parse(token).fips and not description.fips:
        raise FipsRequired("node is not FIPS-enabled but cluster requires FIPS")


def with_fips_mode(swarm: Swarm, description: NodeDescription) -> Swarm:
    """Return the initial swarm object for a first node with this description."""
    if not description.fips:
        return swarm
    root = swarm.root_ca
    root = attrs.evolve(
        root,
        worker_token=_require_fips(root.worker_token),
        manager_token=_require_fips(root.manager_token),
    )
    return attrs.evolve(swarm, fips=True, root_ca=root)


def _require_fips(token: str) -> str:
    return str(attrs.evolve(JoinToken.parse(token), form="2-1"))

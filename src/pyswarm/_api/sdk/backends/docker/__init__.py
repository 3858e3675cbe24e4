"""Internal: a swarm that Docker runs, behind the handles of :class:`pyswarm.Cluster`.

:mod:`.connection` finds out what kind of server an address leads to, :mod:`.backend` reads and
writes, :mod:`.engine` queries the manager's engine, and :mod:`.watch` keeps the mirror up to date.
"""

from pyswarm._api.sdk.backends.docker.connection import (
    docker_swarm as docker_swarm,
    engine_at as engine_at,
)

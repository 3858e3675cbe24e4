"""Internal: a swarm that Docker runs, behind the handles of :class:`pyswarm.Cluster`.

:mod:`.connection` finds out what an address leads to, :mod:`.member` reads and writes,
:mod:`.engine` asks the manager's engine, and :mod:`.news` keeps the copy up to date.
"""

from pyswarm.docker.swarm.connection import docker_swarm as docker_swarm, engine_at as engine_at

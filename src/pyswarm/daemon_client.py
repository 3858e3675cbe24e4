"""The client that makes a daemon create, join or leave a swarm, through its control socket."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from pyswarm._api.daemon import HostMethods
from pyswarm._api.sdk.backends import opening, remote
from pyswarm._base.exports import exported_by
from pyswarm._base.keywords import checks_keywords
from pyswarm._io.host.paths import absolute_url
from pyswarm._io.loops.startable import Closeable, Startable
from pyswarm.cluster import Cluster


@exported_by("pyswarm")
class Daemon(HostMethods, Closeable):
    """A connection to a daemon, which need not be in a swarm yet.

    Create one with ``async with Daemon.connect("unix:///…/control.sock")``.

    ``cluster`` is the handle on its swarm, as :meth:`Cluster.connect` returns it. While the daemon
    is not a manager, its methods raise an error that says why.
    """

    cluster: Cluster

    @classmethod
    @checks_keywords
    def connect(cls, url: str | os.PathLike[str]) -> Startable[Daemon]:
        """Connect to the daemon at the control socket ``unix:///path``, or in a state directory.
        Raises ``Unavailable`` if no daemon answers there."""
        return Startable("Daemon", cls._connected(absolute_url(url)))

    @classmethod
    @asynccontextmanager
    async def _connected(cls, url: str | os.PathLike[str]) -> AsyncIterator[Daemon]:
        connection = remote.open_connection(opening.resolve_state_dir(url))
        async with opening.as_cluster(Cluster, connection) as cluster:
            daemon = cls.__new__(cls)  # the constructor is for the daemon's own process
            daemon._backend, daemon.cluster = cluster._backend, cluster
            yield daemon

"""The control socket of a daemon.

A user who may open the socket (mode 0660: the daemon's user and group) has a manager's rights in
the swarm, as with Docker's socket.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from pyswarm._api.control.server import SOCKET_CLIENTS, ControlServer, MakeCluster, refuse_client
from pyswarm._api.daemon.host import Host
from pyswarm._api.daemon.rpc_methods import HostMethods
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.net.listener import ConnectionPlaces, ListenAddress, accept_all, listening
from pyswarm._io.observe import limit_observer


@asynccontextmanager
async def serving(host: Host, path: Path, make_cluster: MakeCluster) -> AsyncIterator[None]:
    """Serve the control socket at ``path`` for the duration of the block, then remove it.

    The new socket replaces a socket that a dead process has left. Raises ``AlreadyExists`` and
    ``Unavailable``.
    """
    control = ControlServer(host, make_cluster, HostMethods(host))
    places = ConnectionPlaces(SOCKET_CLIENTS, limit_observer("daemon", host.node), refuse_client)
    async with (
        listening([ListenAddress(path=os.fspath(path))]) as (sock,),
        run_alongside(partial(accept_all, sock, control.serve, places)),
    ):
        yield

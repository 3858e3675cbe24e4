"""Internal: the context managers behind the constructors of ``Cluster``, and behind its dashboard.

Each imports what it needs when it is used, so a program that only runs a node loads neither the
control socket nor Docker's client nor the web server.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from pyswarm.ioutil.startable import Startable

if TYPE_CHECKING:
    from pyswarm import sdk
    from pyswarm.web import Dashboard

C = TypeVar("C")  # ``Cluster``, whose module imports this one


def start_node(
    cls: Callable[[sdk.Member], C],
    settings: sdk.Settings,
    prepare: sdk.Prepare,
    wait: sdk.Wait,
    shared: bool = False,
    timeout: float | None = None,
) -> Startable[C]:
    """Return a block that runs a node. If it is ``shared``, another process may run it instead, for
    which this one waits ``timeout`` seconds."""
    from pyswarm.sdk import running

    if shared:
        from pyswarm.daemon.shared import SharedNode

        block = SharedNode(settings, prepare, wait, cls).connected(timeout)
    else:
        block = running(settings, prepare, wait)
    return Startable("Cluster", _as_cluster(cls, block), own_thread=settings.own_thread)


@asynccontextmanager
async def _as_cluster(
    cls: Callable[[sdk.Member], C], block: AbstractAsyncContextManager[sdk.Member]
) -> AsyncIterator[C]:
    async with block as member:
        yield cls(member)


@asynccontextmanager
async def connect(
    cls: Any,
    url: str | os.PathLike[str],
    write: bool | None,
    certificates: str | os.PathLike[str] | None,
) -> AsyncIterator[Any]:
    """Connect to a Docker engine or to a daemon, whichever answers at ``url``."""
    from pyswarm.daemon import remote
    from pyswarm.docker import swarm as docker

    engine = await docker.engine_at(url, certificates)
    if engine is not None:
        async with docker.docker_swarm(cls, engine, write=bool(write)) as cluster:
            yield cluster
        return
    async with remote.open_connection(url, write=write is not False) as connection:
        cluster = cls(connection.as_member())
        if not connection.is_in_swarm:
            await cluster.status()  # raises why
        yield cluster


@asynccontextmanager
async def serve_dashboard(
    cluster: Any, address: str, token: str | None, certificate: Any
) -> AsyncIterator[Dashboard]:
    """Serve the dashboard of ``cluster``."""
    from pyswarm.web import options, served

    where = options(address, token=token, certificate=certificate)
    async with served(lambda: cluster, where) as page:
        yield page

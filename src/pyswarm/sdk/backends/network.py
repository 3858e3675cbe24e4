"""The backend for ``pyswarm://``: a remote backend whose server is any replica of the swarm."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Any, ClassVar, cast

from pyswarm.control.client import Connection
from pyswarm.control.failover import Failover
from pyswarm.ioutil.errorgroups import run_alongside
from pyswarm.sdk.backends import support
from pyswarm.sdk.backends.protocols import Operation, Target, require
from pyswarm.sdk.backends.remote import RemoteBackend
from pyswarm.sdk.rescue import download_backup

LOST = "the connection to the replica was lost"


class NetworkBackend(RemoteBackend):
    """Forwards calls to the replica that currently serves this client."""

    unsupported: ClassVar[support.Unsupported] = support.NETWORK

    async def call(
        self, operation: Operation, target: Target, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        if (target._target, operation.name) == ("cluster", "backup"):
            return await download_backup(self, *args, **kwargs)
        # Refuse methods that act on one specific node, because a failover would repeat them on
        # another node. The support table lists them under their method names.
        if target._target == "cluster":
            require(self, cast("support.Feature", operation.name))
        return await super().call(operation, target, args, kwargs)


@asynccontextmanager
async def open_connection(
    url: str, secret: str | Sequence[str], *, write: bool = True
) -> AsyncIterator[NetworkBackend]:
    """Connect to the replicas at ``url`` for the duration of the block.

    Raises ``InvalidArgument``, ``WrongSecret`` and ``PeerUnreachable``.
    """
    failover = Failover(url, secret)
    with closing(Connection(repeats_calls=True, lost=LOST)) as connection:
        async with run_alongside(partial(failover.run, connection)):
            await connection.established.wait()
            with closing(connection):  # first, so that watches do not report a lost socket
                yield NetworkBackend(connection, write=write)

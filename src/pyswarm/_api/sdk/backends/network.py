"""The backend for ``pyswarm://`` and for tasks with grants: a remote backend whose server is any
manager of the swarm."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, ClassVar, cast

from pyswarm._api.control.client import Connection
from pyswarm._api.control.failover import UrlFailover
from pyswarm._api.control.task_failover import TaskFailover
from pyswarm._api.sdk.admin.rescue import download_backup
from pyswarm._api.sdk.backends import support
from pyswarm._api.sdk.backends.protocols import Operation, Target, require
from pyswarm._api.sdk.backends.remote import RemoteBackend
from pyswarm._io.clock import loop_entropy
from pyswarm._io.host.task_identity import own_credential

LOST = "the connection to the replica was lost"


class NetworkBackend(RemoteBackend):
    """Forwards calls to the replica that currently serves this client."""

    unsupported: ClassVar[support.Unsupported] = support.NETWORK

    def entropy(self, size: int) -> bytes:
        return loop_entropy(size)  # a task of a `LocalSwarm` may run in virtual time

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
    url: str | None, secret: str | Sequence[str] = (), *, write: bool
) -> AsyncIterator[NetworkBackend]:
    """Connect to the replicas at ``url`` for the duration of the block. Without a URL, connect as
    the task that calls this.

    Raises ``InvalidArgument``, ``WrongSecret``, ``PeerUnreachable``, and without a URL
    ``FailedPrecondition`` outside a task with grants.
    """
    failover = TaskFailover(own_credential()) if url is None else UrlFailover(url, secret)
    connection = Connection(repeats_calls=True, lost=LOST)
    async with connection.kept_by(partial(failover.run, connection)):
        backend = NetworkBackend(connection, write=write)
        backend.is_limited = failover.is_limited
        yield backend

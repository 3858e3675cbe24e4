"""Finds out whether an address leads to pyswarm or to a Docker engine, and connects to the engine.

A path may lead to pyswarm's control socket or to an engine's socket. To tell them apart, an HTTP
request is sent: an engine answers it, and a control socket closes the connection. The client for
engines is imported only once an engine was found, since it needs an extra.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import trio

from pyswarm._api.sdk.backends.protocols import Backend
from pyswarm._io.failures.errorgroups import plain_errors
from pyswarm._io.net.unix_sockets import connect_unix
from pyswarm.model.strings import trimmed

if TYPE_CHECKING:
    from pyswarm._io.docker_client.addresses import EngineAddress

T = TypeVar("T")

PROBE = b"GET /_ping HTTP/1.0\r\n\r\n"
PROBE_S = 5.0

UNIX = "unix://"


async def engine_at(
    url: str | os.PathLike[str], certificates: str | os.PathLike[str] | None = None
) -> EngineAddress | None:
    """Return the engine that ``url`` names; ``None`` if that is a control socket of pyswarm, or if
    nothing listens at that path. Raises ``InvalidArgument`` and ``Unavailable``, as for the docker
    CLI."""
    text = os.fspath(trimmed(url))
    path = text.removeprefix(UNIX)
    is_path = not isinstance(url, str) or text.startswith(UNIX) or "/" in text or os.sep in text
    if "://" not in path and (is_path or await trio.Path(path).is_socket()):
        if not await _speaks_http(path):
            return None
        text = f"{UNIX}{path}"
    from pyswarm._io.docker_client.addresses import EngineAddress, find_engine

    return find_engine(text) if certificates is None else EngineAddress(text, Path(certificates))


async def _speaks_http(path: str) -> bool:
    with trio.move_on_after(PROBE_S), suppress(OSError, ValueError, trio.BrokenResourceError):
        async with await connect_unix(path) as stream:
            await stream.send_all(PROBE)
            return bytes(await stream.receive_some(5)) == b"HTTP/"
    return False


@asynccontextmanager
async def docker_swarm(
    cls: Callable[[Backend], T], address: EngineAddress, *, write: bool
) -> AsyncIterator[T]:
    """Yield a ``Cluster`` for the swarm whose manager's engine is at ``address``.

    Raises ``Unavailable`` if nothing answers, ``FailedPrecondition`` if the engine is not a
    manager, and ``Locked``.
    """
    from pyswarm._api.sdk.backends.docker.backend import DockerBackend, check_is_manager
    from pyswarm._api.sdk.backends.docker.engine import SwarmEngine
    from pyswarm._core.docker_api.client import EVERYTHING

    engine = SwarmEngine(address)
    try:
        info = await engine.info()
        check_is_manager(info, address)
        is_pyswarm = await engine.is_pyswarm()
        with plain_errors():
            async with trio.open_nursery() as nursery:
                backend = DockerBackend(engine, info, nursery, write=write, is_pyswarm=is_pyswarm)
                await backend.fetch(EVERYTHING)
                nursery.start_soon(backend.watcher.run)
                try:
                    yield cls(backend)
                finally:
                    nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True):
            await engine.client.aclose()

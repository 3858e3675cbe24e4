"""Task logs and image resolution for a swarm that Docker runs.

A pyswarm node does both itself. These adapters offer the same interfaces, and ask the engine of a
Docker manager instead.
"""

from __future__ import annotations

from contextlib import aclosing

from pyswarm._core.docker_api.client import error_from_response
from pyswarm._core.store import Store
from pyswarm._io.docker_client.engine import EngineClient, EngineRefusal
from pyswarm._io.docker_client.logs import read_lines
from pyswarm._io.registry.resolver import WARNING
from pyswarm._runtime.log_broker import LineSink, LogQuery
from pyswarm.errors import SwarmError, Unavailable
from pyswarm.model.images import ImageReference, ResolvedImage
from pyswarm.model.resources import Platform


class TaskLogs:
    """Replaces a node's :class:`~pyswarm._runtime.log_broker.LogBroker`."""

    def __init__(self, client: EngineClient, store: Store) -> None:
        self._client = client
        self._store = store

    async def fetch(self, node_id: str, addr: str, query: LogQuery, put: LineSink) -> None:
        """Call ``await put(lines)`` for lines as they arrive. Raises the reason if some cannot be
        read."""
        task = self._store.task(query.task_id)
        container = task and task.spec.container
        lines = read_lines(
            self._client,
            f"/tasks/{query.task_id}/logs",
            is_terminal=bool(container and container.tty),
            since=query.since,
            follow=query.follow,
            tail=query.tail,
        )
        try:
            async with aclosing(lines):
                async for line in lines:
                    if query.includes(line):
                        await put((line,))
        except EngineRefusal as problem:
            raise error_from_response(problem.status, problem.message) from None


SINCE = (1, 30)  # the first API version with /distribution; older engines pin images themselves
AUTH_HEADER = "X-Registry-Auth"

UNPINNED = (
    "image {0} could not be accessed on a registry to record its digest. Each node will access {0} "
    "independently, possibly leading to different nodes running different versions of the image"
)
"""The docker CLI's warning."""


class EngineImageResolver:
    """An :class:`~pyswarm._io.registry.resolver.ImageResolver` that asks the engine."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client

    async def resolve(self, image: ImageReference, auth: str = "") -> ResolvedImage:
        """Return the image's digest and platforms. Raises ``Unavailable`` with the registry's
        message."""
        headers = {AUTH_HEADER: auth} if auth else {}
        try:
            document = await self._client.ask("GET", f"/distribution/{image}/json", headers=headers)
        except SwarmError as problem:
            warning = f"{UNPINNED.format(image)} ({problem})"
            raise Unavailable(str(problem), details={WARNING: warning}) from None
        descriptor = document["Descriptor"]
        platforms = [_platform(platform) for platform in document.get("Platforms") or ()]
        media_type, size = descriptor.get("mediaType", ""), descriptor.get("size", 0)
        return ResolvedImage(descriptor["digest"], tuple(platforms), media_type, size)


def _platform(document: dict[str, str]) -> Platform:
    """Return the platform without the architecture "arm", for which nodes report other names
    (docker/swarmkit#2294)."""
    architecture = document.get("architecture", "")
    return Platform(document.get("os", ""), "" if architecture.lower() == "arm" else architecture)

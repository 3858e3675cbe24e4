"""Applies ``ConsoleSize`` for engines that ignore it, by resizing a terminal once it has started.

The resize precedes the answer to the start request, so a client's own resize comes later and wins.
A program that reads the size immediately may still see the engine's default.
"""

import logging
from typing import Any
from urllib.parse import quote

from pyswarm._io.docker_client.engine import EngineClient, fields, items
from pyswarm.errors import SwarmError

logger: logging.Logger = logging.getLogger("pyswarm.api")

SIZES_MAX = 1024
RESIZE_TIMEOUT_S = 5.0  # Docker keeps a resize waiting if the command could not start


class TerminalSizes:
    """The sizes that clients have requested for the newest containers and exec instances."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client
        self._sizes: dict[str, dict[str, Any]] = {}

    def remember(self, id: str, config: Any) -> None:
        """Keep the size in the body that created a container or an exec instance."""
        if fields(config).get("Tty") and (size := _size_in(config)):
            self._sizes[id] = size
            if len(self._sizes) > SIZES_MAX:
                del self._sizes[next(iter(self._sizes))]

    async def resize_container(self, name: str) -> None:
        """Resize a started container. Docker stores the requested size, and Podman does not."""
        details = fields(await self._try("GET", f"/containers/{quote(name)}/json"))
        size = _size_in(details) or self._sizes.get(details.get("Id", ""))
        if size and fields(details, "Config").get("Tty"):
            await self._try("POST", f"/containers/{details['Id']}/resize", size)

    async def resize_exec(self, id: str, options: Any) -> None:
        """Resize a started exec instance. A size in its start ``options`` takes precedence."""
        created_with = self._sizes.pop(id, None)
        if size := _size_in(options) or created_with:
            await self._try("POST", f"/exec/{quote(id)}/resize", size)

    async def _try(self, method: str, path: str, query: dict[str, Any] | None = None) -> Any:
        try:
            return await self._client.ask(method, path, query, timeout_s=RESIZE_TIMEOUT_S)
        except SwarmError as error:  # the start has succeeded, and a short program has exited
            logger.debug("could not set the size of a terminal: %s", error)
            return None


def _size_in(config: Any) -> dict[str, Any]:
    """Return ``ConsoleSize`` as the query of a resize request; empty if it is not set."""
    size = items((fields(config, "HostConfig") or fields(config)).get("ConsoleSize"))
    return {"h": size[0], "w": size[1]} if len(size) == 2 and any(size) else {}

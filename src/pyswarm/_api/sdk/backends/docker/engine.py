"""Reads a swarm from a manager's engine, part by part, and sends changes to it.

An engine whose swarm has no leader delays each answer by some 20 seconds. So if a request takes too
long, this module cancels it and pings the engine. The error then says whether the engine is
unreachable or the swarm has no leader.
"""

from __future__ import annotations

import json
import math
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import trio

from pyswarm._core.docker_api.client import Call, SwarmPart, error_from_response, has_kind
from pyswarm._core.docker_api.client.refusals import LEADERLESS as LEADERLESS_MARK, NO_LEADER
from pyswarm._core.docker_api.system import ENGINE
from pyswarm._core.node.handlers.networks import PREDEFINED
from pyswarm._io.docker_client.addresses import EngineAddress
from pyswarm._io.docker_client.engine import EngineClient, EngineRefusal
from pyswarm._io.failures.errorgroups import first_error
from pyswarm._io.failures.outcomes import uncertain_refusal
from pyswarm.errors import InvalidArgument, NotFound, SwarmError, Unavailable
from pyswarm.model.strings import trimmed

OLDEST = (1, 24)  # the first API version with swarm services (Docker 1.12)
SCOPES_SINCE = (1, 31)  # the first API version that can look up a network in the swarm's scope
API_VERSION = "DOCKER_API_VERSION"

ANSWER_BYTES_MAX = 1024 * 1024 * 1024  # a list of a few hundred thousand tasks
READ_TIMEOUT_S = 4.0
"""The timeout for the start of a response; listing ten thousand tasks takes one second. A request
that waits for a dead leader is never answered, but a new request is."""

WRITE_TIMEOUT_S = 10.0  # the same for a change, which cannot simply be sent again
BODY_TIMEOUT_S = 60.0  # the timeout for the rest of a response that has begun
SLOW_CONNECTIONS_MAX = 3
"""How many slow (ssh) connections may be open at once. OpenSSH starts to refuse them at ten."""

PING_TIMEOUT_S = 3.0  # how long an engine may take to answer a ping
LEADERLESS = "the engine at {} answers, but its swarm does not: it may have no leader"


def requested_version(env: Mapping[str, str]) -> tuple[int, ...] | None:
    """Return the API version that the user has set, as for the docker CLI; ``None`` if there is
    none."""
    setting = trimmed(env.get(API_VERSION, ""))
    if not setting:
        return None
    parts = setting.split(".")
    if len(parts) != 2 or not all(part.isdecimal() for part in parts):
        raise InvalidArgument(f"{API_VERSION} is not a version such as 1.41: {setting!r}")
    return int(parts[0]), int(parts[1])


class SwarmEngine:
    """The engine of a manager."""

    def __init__(self, address: EngineAddress) -> None:
        # Whole specs are written back, so the API version must be new enough to have all their
        # fields.
        newest = requested_version(os.environ)
        self.client: EngineClient = EngineClient(address, oldest=OLDEST, newest=newest, keeps=True)
        self._connection_limiter = trio.CapacityLimiter(
            SLOW_CONNECTIONS_MAX if address.is_slow else math.inf
        )
        self._predefined: dict[str, Any] = {}

    async def info(self) -> Mapping[str, Any]:
        """Return the ``Swarm`` section of the engine's ``/info``."""
        info = await self.ask("GET", "/info")
        swarm_info: Mapping[str, Any] = info.get("Swarm") or {}
        return swarm_info

    async def is_pyswarm(self) -> bool:
        """Return whether the engine is a pyswarm daemon that serves the Engine API."""
        version = await self.ask("GET", "/version")
        return bool((version.get("Platform") or {}).get("Name") == ENGINE)

    async def fetch_parts(self, parts: Sequence[SwarmPart]) -> dict[SwarmPart, list[Any]]:
        """Fetch these parts of the swarm. Tasks are read first, so that the objects they refer to
        are known."""
        answers: dict[SwarmPart, list[Any]] = {}

        async def fetch(part: SwarmPart) -> None:
            answers[part] = await self._fetch_part(part)

        for group in (
            [part for part in parts if part.kind == "task"],
            [part for part in parts if part.kind != "task"],
        ):
            with first_error():
                async with trio.open_nursery() as nursery:
                    for part in group:
                        nursery.start_soon(fetch, part)
        return answers

    async def _fetch_part(self, part: SwarmPart) -> list[Any]:
        if not has_kind(self.client.api, part.kind):
            return []
        if part.by == "id" and part.kind != "network":
            try:
                return [await self.ask("GET", f"/{part.kind}s/{part.key}")]
            except NotFound:
                return []
        if part.kind == "swarm":
            return [await self.ask("GET", "/swarm")]
        if part.by in ("service", "node"):
            try:
                filters = {part.by: [part.key]}
                return await self.ask("GET", "/tasks", {"filters": filters}) or []
            except NotFound:  # it was removed, and some of its tasks may still be there
                field = "ServiceID" if part.by == "service" else "NodeID"
                return [
                    task for task in await self.ask("GET", "/tasks") if task.get(field) == part.key
                ]
        documents = await self.ask("GET", f"/{part.kind}s")
        if part.kind == "network":
            networks = [network for network in documents or () if network.get("Scope") == "swarm"]
            networks += await self._predefined_networks()
            return [network for network in networks if part.by != "id" or network["Id"] == part.key]
        return documents or []

    async def _predefined_networks(self) -> list[Any]:
        """Return the swarm's ``host`` and ``bridge``, which never change. The list of networks has
        the node's own networks of these names in their place, with other IDs."""
        for name in PREDEFINED if self.client.api >= SCOPES_SINCE else ():
            if name not in self._predefined:
                with suppress(NotFound):
                    network = await self.ask("GET", f"/networks/{name}", {"scope": "swarm"})
                    self._predefined[name] = network
        return [*self._predefined.values()]

    async def send(self, call: Call) -> Any:
        """Send a change."""
        query = dict(call.query) or None
        return await self.ask(call.method, call.path, query, call.body, headers=call.headers)

    async def ask(
        self,
        method: str,
        path: str,
        query: Mapping[str, Any] | None = None,
        body: Any = None,
        *,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        """Send a request and return the decoded JSON of its response. The engine's errors are
        raised as the corresponding ``SwarmError``."""
        async with self._connection_limiter:
            await self.client.connect()
            with trio.move_on_after(
                READ_TIMEOUT_S if method == "GET" else WRITE_TIMEOUT_S
            ) as scope:
                try:
                    async with self.client.open(
                        method, path, query, body, headers=headers
                    ) as reply:
                        scope.deadline = trio.current_time() + BODY_TIMEOUT_S
                        content = await reply.read(ANSWER_BYTES_MAX)
                except EngineRefusal as problem:
                    raise error_from_response(problem.status, problem.message) from None
                return json.loads(content) if content.strip() else None
            error = await self._timeout_error()
            raise error if method == "GET" else uncertain_refusal(error)

    async def _timeout_error(self) -> SwarmError:
        """Return the error that says why there is no answer."""
        address = self.client.address
        try:
            await self.client.connect()
            with trio.move_on_after(PING_TIMEOUT_S):
                async with self.client.open("GET", "/_ping"):
                    pass
                message = LEADERLESS.format(address)
                return Unavailable(message, hint=NO_LEADER, details={LEADERLESS_MARK: True})
        except SwarmError as problem:
            return problem
        return Unavailable(f"the engine at {address} does not answer")

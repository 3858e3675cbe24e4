"""The read-only Engine API: lists, inspection and events, for reverse proxies and monitoring.

A request is served only if its path is in :data:`ALLOWED`, so routes that pyswarm or the engine
gain later stay closed. Nothing but the method and the target is passed on, and a connection is
never proxied to the engine, so a client cannot send a second request that bypasses the list.
"""

import json
import re
from collections.abc import Callable, Mapping
from typing import Any

import attrs

from pyswarm._core.docker_api.errors import failure
from pyswarm._core.docker_api.messages import Response
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._io.net.httpserver import Respond, Streaming
from pyswarm.model.settings.env_secrets import remove_secret_variables

REFUSAL = (
    "this socket is read-only: it serves only lists, inspection and events; use the daemon's other "
    "socket for this request"
)


def _remove_join_tokens(swarm: Any) -> None:
    swarm["JoinTokens"] = {"Worker": "", "Manager": ""}


def _remove_contents(configs: Any) -> None:
    for config in configs if isinstance(configs, list) else [configs]:
        config["Spec"].pop("Data", None)


_EXEC_ARGUMENTS = re.compile(rb'("exec_(?:create|start): [^ "\\]*)(?:[^"\\]|\\.)*"')


def _without_exec_arguments(events: Streaming) -> Streaming:
    """Reduce the commands in an engine's events to their programs, as the node's log does."""

    def encode(item: Any) -> bytes:
        return _EXEC_ARGUMENTS.sub(rb'\1"', events.head.encode(item))

    return attrs.evolve(events, head=attrs.evolve(events.head, encode=encode))


ALLOWED: Mapping[str, Callable[[Any], None] | None] = {
    **dict.fromkeys(("/_ping", "/version", "/info", "/events")),
    **dict.fromkeys(("/nodes", "/nodes/{id}", "/services", "/services/{id}")),
    **dict.fromkeys(("/tasks", "/tasks/{id}", "/secrets", "/secrets/{id}")),
    **dict.fromkeys(("/networks", "/networks/", "/networks/{id}", "/volumes", "/volumes/{id}")),
    **dict.fromkeys(("/containers/json", "/images/json", "/images/{name}/json")),
    "/containers/{id}/json": remove_secret_variables,
    "/swarm": _remove_join_tokens,
    "/configs": _remove_contents,
    "/configs/{id}": _remove_contents,
}
"""The paths that ``GET`` may ask for, each with the function that redacts its answer."""

# A part cannot be empty, begin with a dot, or encode anything but ":" and "@". So every router,
# ours or the engine's, sees the same parts as this list does.
_PART = r"[A-Za-z0-9](?:[A-Za-z0-9_.:@-]|%3[Aa]|%40)*"
_PATTERNS = [
    (re.compile(r"(?:/v\d+\.\d+)?" + path.format(id=_PART, name=f"{_PART}(?:/{_PART})*")), redact)
    for path, redact in ALLOWED.items()
]


def read_only(respond: Respond) -> Respond:
    """Return ``respond``, restricted to the allowed requests."""

    async def guarded(
        method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> Response | Streaming:
        path = target.partition("?")[0]
        is_read = method == "GET" or (method == "HEAD" and path.endswith("/_ping"))
        matches = [redact for pattern, redact in _PATTERNS if pattern.fullmatch(path)]
        if not is_read or not matches:
            return failure(403, REFUSAL)
        accept = {name: text for name, text in headers.items() if name == "accept"}
        response, redact = await respond(method, target, accept, b""), matches[0]
        if isinstance(response, Streaming):
            return _without_exec_arguments(response)
        if redact is None:
            return response
        if response.status != 200:
            return response
        redact(document := json.loads(response.body))
        return json_response(document)

    return guarded

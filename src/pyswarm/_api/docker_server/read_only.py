"""The read-only Engine API: lists, inspection and events, for reverse proxies and monitoring.

A request is served only if its path is in :data:`ALLOWED`, so routes that pyswarm or the engine
gain later stay closed. Nothing but the method and the target is passed on, and a connection is
never proxied to the engine, so a client cannot send a second request that bypasses the list.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from typing import Any

from pyswarm._core.docker_api.errors import failure
from pyswarm._core.docker_api.messages import Response
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._io.ioutil.net.httpserver import Respond, Streaming
from pyswarm.model.env_secrets import NAMES_VARIABLE

REFUSAL = (
    "this socket is read-only: it serves only lists, inspection and events; use the daemon's other "
    "socket for this request"
)


def _remove_join_tokens(swarm: Any) -> None:
    swarm["JoinTokens"] = {"Worker": "", "Manager": ""}


def _remove_contents(configs: Any) -> None:
    for config in configs if isinstance(configs, list) else [configs]:
        config["Spec"].pop("Data", None)


def _remove_secret_variables(container: Any) -> None:
    config = container.get("Config") or {}
    entries = [entry.partition("=") for entry in config.get("Env") or ()]
    for names in [value.split(",") for name, _, value in entries if name == NAMES_VARIABLE]:
        config["Env"] = [entry for entry in config["Env"] if entry.partition("=")[0] not in names]


ALLOWED: Mapping[str, Callable[[Any], None] | None] = {
    **dict.fromkeys(("/_ping", "/version", "/info", "/events")),
    **dict.fromkeys(("/nodes", "/nodes/{id}", "/services", "/services/{id}")),
    **dict.fromkeys(("/tasks", "/tasks/{id}", "/secrets", "/secrets/{id}")),
    **dict.fromkeys(("/networks", "/networks/", "/networks/{id}", "/volumes", "/volumes/{id}")),
    **dict.fromkeys(("/containers/json", "/images/json", "/images/{name}/json")),
    "/containers/{id}/json": _remove_secret_variables,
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
        if redact is None:
            return response
        assert isinstance(response, Response)
        if response.status != 200:
            return response
        redact(document := json.loads(response.body))
        return json_response(document)

    return guarded

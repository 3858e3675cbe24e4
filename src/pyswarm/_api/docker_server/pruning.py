"""Prunes volumes for engines whose own route would select other volumes than the request does.

Podman and Docker before 23.0 ignore whether a volume has a name. Podman also removes the volumes
that match any one of several filters.
"""

import json
import re
from typing import Any
from urllib.parse import parse_qs, quote

from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.messages import HttpRequest, Response
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._core.docker_api.routes import request_of
from pyswarm._core.docker_api.volumes import ANONYMOUS, prune_filter
from pyswarm._io.docker_client.engine import EngineClient, EngineRefusal, fields, items
from pyswarm.executors.container.volumes import volume_of

_GENERATED_NAME = re.compile(r"[0-9a-f]{64}")


def prune_request(target: str, body: bytes) -> HttpRequest:
    """Parse a request to prune objects of any kind. Raises ``Refused``."""
    if "filters" in parse_qs(body.decode("latin-1")):
        raise Refused(400, "filters in the body would be ignored: pass them in the query")
    return request_of("POST", target, {})


async def prune_volumes(client: EngineClient, request: HttpRequest) -> Response:
    """Remove the selected volumes one by one."""
    is_pruned = prune_filter(request)
    names = []
    for row in await _unused_volumes(client):
        labels = {**fields(row, "Labels"), **({ANONYMOUS: ""} if row.get("Anonymous") else {})}
        if is_pruned(volume_of({**row, "Labels": labels})):
            names.append(row["Name"])
    usage = json.loads((await client.forward("GET", "/system/df", b""))[1]) if names else {}
    sizes = {
        row["Name"]: fields(row, "UsageData").get("Size") for row in items(usage.get("Volumes"))
    }
    removed = []
    for name in names:
        try:
            await client.forward("DELETE", f"/volumes/{quote(name, safe='')}", b"")
            removed.append(name)
        except EngineRefusal as refusal:
            if refusal.status not in (404, 409):  # it was removed or mounted meanwhile
                raise
    reclaimed = sum(sizes.get(name) or 0 for name in removed)
    return json_response({"VolumesDeleted": removed, "SpaceReclaimed": reclaimed})


async def _unused_volumes(client: EngineClient) -> list[Any]:
    query = {"filters": {"dangling": ["true"]}}
    if client.is_podman:
        return list(items(await client.ask("GET", "/libpod/volumes/json", query)))
    # Older Docker engines do not record whether they have generated a volume's name.
    rows = items(fields(await client.ask("GET", "/volumes", query)).get("Volumes"))
    return [{**row, "Anonymous": bool(_GENERATED_NAME.fullmatch(row["Name"]))} for row in rows]

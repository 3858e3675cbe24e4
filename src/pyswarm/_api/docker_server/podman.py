"""Keeps Podman from removing more than Docker would for the same request.

Podman's Docker-compatible routes take the names, flags and filters of its own commands, which reach
further. Its API version says nothing about that, so these rules hold for every Podman. Requests to
its native routes (``/libpod``) are left alone.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qs, quote, unquote, urlencode

from pyswarm._api.docker_server.pruning import prune_request, prune_volumes
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import filters_of, is_true
from pyswarm._core.docker_api.messages import HttpRequest, Response
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._io.docker_client.engine import EngineClient, NoSuchObject, fields, items
from pyswarm.errors import InvalidArgument
from pyswarm.executors.container.images import LOCAL_REGISTRY
from pyswarm.executors.container.volumes import anonymous_volumes, borrows_volume
from pyswarm.model.images import ImageReference

Route = Sequence[str]
"""The parts of a request's path after its version."""

PRUNE_FILTERS = ("label", "label!", "until")
DANGLING_VALUES = ("true", "1", "false", "0")


def needs_body(route: Route) -> bool:
    """Return whether :func:`adapt` needs the body of a request, which therefore cannot stream."""
    return len(route) == 2 and route[1] == "prune"


async def adapt(
    client: EngineClient, method: str, target: str, route: Route, body: bytes = b""
) -> Response | str:
    """Return the target to send to Podman, or the answer if the request is not passed on. Raises
    ``Refused``, and the engine's errors."""
    match method, *route:
        case "GET", "plugins":  # Podman has neither managed plug-ins nor a cache of BuildKit
            return json_response([])
        case "POST", "build", "prune":
            return json_response({"CachesDeleted": None, "SpaceReclaimed": 0})
        case "POST", "volumes", "prune":
            return await prune_volumes(client, prune_request(target, body))
        case "POST", "containers" | "images" | "networks" as kind, "prune":
            return _with_query(target, filters=_prune_filters(kind, prune_request(target, body)))
        case "POST", "containers", "create":
            await _check_auto_remove(client, body)
        case "DELETE", "containers", name:
            removes_volumes = _flag(target, "v") and not await borrows_volume(client, name)
            flags = {flag: _flag(target, flag) for flag in ("force", "link")}
            return _with_query(target, v=removes_volumes, **flags)
        case "DELETE", "images", *parts if parts:
            image = await _find_image(client, unquote("/".join(parts)))
            # With force, Podman would remove the image's containers too.
            is_forced = _flag(target, "force") and not await _has_containers(client, image)
            return _with_query(target, force=is_forced, noprune=_flag(target, "noprune"))
        case "DELETE", "networks", _:
            return _with_query(target)  # Docker has no force, which would remove the containers
        case "DELETE", "volumes", name:
            try:  # Podman would also remove a volume whose name only begins with this one
                await client.ask("GET", f"/volumes/{name}")
            except NoSuchObject:
                if not _flag(target, "force"):
                    raise
                return Response(204)
    return target


def _flag(target: str, name: str) -> bool:
    """Read a flag as Docker does, which takes the first of several values."""
    query = parse_qs(target.partition("?")[2], keep_blank_values=True)
    return is_true(query.get(name, [""])[0])


def _with_query(target: str, **query: Any) -> str:
    values = {name: json.dumps(value) for name, value in query.items()}
    return f"{target.partition('?')[0]}?{urlencode(values)}"


def _prune_filters(kind: str, request: HttpRequest) -> Mapping[str, Sequence[str]]:
    """Return the filters as lists, since Podman drops those of the form ``{"a": false}``. Raises
    ``Refused`` for filters that only Podman accepts."""
    accepted = (*PRUNE_FILTERS, "dangling") if kind == "images" else PRUNE_FILTERS
    filters = filters_of(request, accepted)
    for value in filters.get("dangling", ()):
        if value not in DANGLING_VALUES:
            raise Refused(400, f"invalid filter 'dangling=[{value}]'")
    for label in filters.get("label", ()):
        key, equals, value = label.partition("=")
        if "*" in key or (equals and not value):
            raise Refused(
                400,
                f"Podman would treat the filter label={label} as a wildcard: give the label's "
                "exact key, either alone or with a value that is not empty",
            )
    return filters


async def _check_auto_remove(client: EngineClient, body: bytes) -> None:
    """Refuse a container that would take an existing anonymous volume with it."""
    try:
        host = fields(json.loads(body), "HostConfig")
    except ValueError, RecursionError:
        return  # the engine reports the error
    sources = [str(bind).partition(":")[0] for bind in items(host.get("Binds"))]
    sources += [str(fields(mount).get("Source")) for mount in items(host.get("Mounts"))]
    if host.get("AutoRemove") and (volumes := await anonymous_volumes(client, sources)):
        raise Refused(
            400,
            f"Podman would remove the anonymous volume {volumes[0]['Name']} together with this "
            "container: omit --rm, and remove the container afterwards",
        )


async def _find_image(client: EngineClient, name: str) -> Mapping[str, Any]:
    """Return the image that Docker would remove by this name. Podman also accepts the last parts
    of a name in another registry, and removes an image's tags together with its digest."""
    image = fields(await client.ask("GET", f"/images/{quote(name)}/json"))
    if str(image.get("Id")).removeprefix("sha256:").startswith(name.removeprefix("sha256:")):
        return image
    tags = [tag for tag in items(image.get("RepoTags")) if not tag.startswith("<none>")]
    with suppress(InvalidArgument):
        wanted = ImageReference.parse(name).tagged
        if wanted.digest and tags:
            raise Refused(409, f"Podman would also remove the tag {tags[0]}: remove that instead")
        # Podman looks for a short name on localhost first, where its own commands put images.
        if (local := f"{LOCAL_REGISTRY}/{name}") in tags or f"{local}:latest" in tags:
            raise Refused(409, f"Podman would remove {local}: give the image's full name")
        if wanted.digest or wanted in map(ImageReference.parse, tags):
            return image
    raise Refused(404, f"No such image: {name}")


async def _has_containers(client: EngineClient, image: Mapping[str, Any]) -> bool:
    rows = items(await client.ask("GET", "/containers/json", {"all": True}))
    return any(row.get("ImageID") == image.get("Id") for row in rows)

"""``/system/df``: the objects that take space on the node's disk. Their sizes are unknown."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pyswarm._core.docker_api.container_view import container_row as show_container
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import is_true
from pyswarm._core.docker_api.images import image_row as show_image, images
from pyswarm._core.docker_api.local import Containers
from pyswarm._core.docker_api.messages import ApiVersion, Conversation, HttpRequest, Route
from pyswarm._core.docker_api.operations import ListContainers, ListLocalVolumes
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._core.docker_api.volumes import show_volume

UNKNOWN = -1
LISTS = {
    "container": "Containers",
    "image": "Images",
    "volume": "Volumes",
    "build-cache": "BuildCache",
}
SUMMARIES_SINCE: ApiVersion = (1, 52)


def disk_usage(request: HttpRequest) -> Conversation:
    """List images, containers and volumes."""
    names = yield from images()
    containers: Containers = yield ListContainers()
    all_volumes = yield ListLocalVolumes()
    used = Counter(container.spec.image for container in containers.all)
    usage: dict[str, Any] = {
        "LayersSize": 0,
        "Images": [
            {**show_image(name), "SharedSize": 0, "Containers": _user_count(used, name)}
            for name in sorted(names)
        ],
        "Containers": [
            show_container(container, {}, containers.now) for container in containers.all
        ],
        "Volumes": [
            {**show_volume(volume), "UsageData": {"RefCount": int(volume.in_use), "Size": UNKNOWN}}
            for volume in all_volumes
        ],
        "BuildCache": [],
        "BuilderSize": 0,
    }
    usage = select_types(usage, request.query.get("type", ()))
    if request.version < SUMMARIES_SINCE:
        return json_response(usage)
    return json_response(with_summaries(usage, is_true(request.param("verbose"))))


def select_types(usage: Mapping[str, Any], types: Sequence[str]) -> dict[str, Any]:
    """Keep only the lists that the ``type`` parameters select. Raises ``Refused``."""
    for name in types:
        if name not in LISTS:
            raise Refused(400, f"unknown object type: {name}")
    return {**usage, **{key: None for name, key in LISTS.items() if types and name not in types}}


def with_summaries(usage: Mapping[str, Any], verbose: bool) -> dict[str, Any]:
    """Add the totals that API 1.52 introduced to an answer in the older form."""

    def summary(
        kind: str, is_active: Callable[[Any], Any], size: Callable[[Any], int | None]
    ) -> dict[str, Any]:
        listed: Sequence[Any] = usage.get(kind) or ()
        sizes = [(bool(is_active(item)), max(size(item) or 0, 0)) for item in listed]
        return {
            "ActiveCount": sum(active for active, _ in sizes),
            "TotalCount": len(sizes),
            "Reclaimable": sum(amount for active, amount in sizes if not active),
            "TotalSize": sum(amount for _, amount in sizes),
            **({"Items": listed} if verbose else {}),
        }

    image_summary = summary(
        "Images",
        lambda item: item.get("Containers"),
        lambda item: item.get("Size", 0) - max(item.get("SharedSize", 0), 0),
    )
    return {
        **usage,
        "ImageUsage": {**image_summary, "TotalSize": usage.get("LayersSize") or 0},
        "ContainerUsage": summary(
            "Containers",
            lambda item: item.get("State") in ("running", "paused", "restarting"),
            lambda item: item.get("SizeRw"),
        ),
        "VolumeUsage": summary(
            "Volumes",
            lambda item: (item.get("UsageData") or {}).get("RefCount", 0) > 0,
            lambda item: (item.get("UsageData") or {}).get("Size"),
        ),
        "BuildCacheUsage": summary(
            "BuildCache",
            lambda item: item.get("InUse"),
            lambda item: 0 if item.get("Shared") else item.get("Size"),
        ),
    }


def _user_count(used: Counter[str], name: str) -> int:
    return used[name] + used[name.removesuffix(":latest")]


ROUTES: tuple[Route, ...] = (Route("GET", "/system/df", disk_usage),)

"""``/system/df``: the objects that take space on the node's disk. Their sizes are unknown."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pyswarm.docker.api.container_view import container_row as show_container
from pyswarm.docker.api.filters import is_true
from pyswarm.docker.api.images import image_row as show_image, images
from pyswarm.docker.api.local import Containers
from pyswarm.docker.api.messages import ApiVersion, Conversation, HttpRequest, Route
from pyswarm.docker.api.operations import LocalOperation
from pyswarm.docker.api.rendering import json_response
from pyswarm.docker.api.volumes import show_volume, volumes

UNKNOWN = -1
SUMMARIES_SINCE: ApiVersion = (1, 52)


def disk_usage(request: HttpRequest) -> Conversation:
    """List images, containers and volumes."""
    names = yield from images()
    containers: Containers = yield LocalOperation("containers")
    kept = yield from volumes()
    used = Counter(
        one.task.spec.container.image
        for one in containers.all
        if one.task.spec.container is not None
    )
    usage = {
        "LayersSize": 0,
        "Images": [
            {**show_image(name), "SharedSize": 0, "Containers": _user_count(used, name)}
            for name in sorted(names)
        ],
        "Containers": [show_container(one, {}, containers.now) for one in containers.all],
        "Volumes": [
            {**show_volume(one), "UsageData": {"RefCount": int(one.in_use), "Size": UNKNOWN}}
            for one in kept
        ],
        "BuildCache": [],
        "BuilderSize": 0,
    }
    if request.version < SUMMARIES_SINCE:
        return json_response(usage)
    return json_response(with_summaries(usage, is_true(request.param("verbose"))))


def with_summaries(usage: Mapping[str, Any], verbose: bool) -> dict[str, Any]:
    """Add the totals that API 1.52 introduced to an answer in the older form."""

    def summary(
        kind: str, is_active: Callable[[Any], Any], size: Callable[[Any], int | None]
    ) -> dict[str, Any]:
        listed: Sequence[Any] = usage.get(kind) or ()
        sizes = [(bool(is_active(one)), max(size(one) or 0, 0)) for one in listed]
        return {
            "ActiveCount": sum(active for active, _ in sizes),
            "TotalCount": len(sizes),
            "Reclaimable": sum(amount for active, amount in sizes if not active),
            "TotalSize": sum(amount for _, amount in sizes),
            **({"Items": listed} if verbose else {}),
        }

    of_images = summary(
        "Images",
        lambda one: one.get("Containers"),
        lambda one: one.get("Size", 0) - max(one.get("SharedSize", 0), 0),
    )
    return {
        **usage,
        "ImageUsage": {**of_images, "TotalSize": usage.get("LayersSize") or 0},
        "ContainerUsage": summary(
            "Containers",
            lambda one: one.get("State") in ("running", "paused", "restarting"),
            lambda one: one.get("SizeRw"),
        ),
        "VolumeUsage": summary(
            "Volumes",
            lambda one: (one.get("UsageData") or {}).get("RefCount", 0) > 0,
            lambda one: (one.get("UsageData") or {}).get("Size"),
        ),
        "BuildCacheUsage": summary(
            "BuildCache",
            lambda one: one.get("InUse"),
            lambda one: 0 if one.get("Shared") else one.get("Size"),
        ),
    }


def _user_count(used: Counter[str], name: str) -> int:
    return used[name] + used[name.removesuffix(":latest")]


ROUTES: tuple[Route, ...] = (Route("GET", "/system/df", disk_usage),)

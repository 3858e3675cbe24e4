"""``/system/df``: the objects that take space on the node's disk. Their sizes are unknown."""

from __future__ import annotations

from collections import Counter

from pyswarm.docker.api.container_view import container_row as show_container
from pyswarm.docker.api.images import image_row as show_image, images
from pyswarm.docker.api.local import Containers
from pyswarm.docker.api.messages import Conversation, HttpRequest, Route
from pyswarm.docker.api.operations import Local
from pyswarm.docker.api.rendering import answer
from pyswarm.docker.api.volumes import show_volume, volumes

UNKNOWN = -1


def disk_usage(request: HttpRequest) -> Conversation:
    """List images, containers and volumes."""
    names = yield from images()
    containers: Containers = yield Local("containers")
    kept = yield from volumes()
    used = Counter(
        one.task.spec.container.image
        for one in containers.all
        if one.task.spec.container is not None
    )
    return answer(
        {
            "LayersSize": 0,
            "Images": [
                {**show_image(name), "SharedSize": 0, "Containers": _used(used, name)}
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
    )


def _used(used: Counter[str], name: str) -> int:
    return used[name] + used[name.removesuffix(":latest")]


ROUTES: tuple[Route, ...] = (Route("GET", "/system/df", disk_usage),)

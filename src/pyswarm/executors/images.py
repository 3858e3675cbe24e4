"""Defines images for plain processes. Every such image uses the host's own file system.

``host``, ``busybox`` and ``alpine`` are built in; a program adds more, each with an entrypoint, a
default command, variables, a directory and a user, as in a container image. A tag, a digest and
Docker Hub's prefix are ignored, unless an image is registered under the full name.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TypeVar

from pyswarm._core.agent.executor import TaskContext
from pyswarm.errors import TaskRejected
from pyswarm.model.engine import Image
from pyswarm.model.specs import ContainerSpec

T = TypeVar("T")


HOST_IMAGES: Mapping[str, Image] = {
    "host": Image(),
    "busybox": Image(command=("sh",)),
    "alpine": Image(command=("/bin/sh",)),
}

NOT_A_CONTAINER = (
    "this node runs processes, not containers: use the image host for an installed program, or "
    "start the daemon with --engine for containers or with --image to define this name"
)
"""The hint for an unknown image on a node that runs processes."""

_TAG = re.compile(r":[\w][\w.-]{0,127}$")
_HUB = ("docker.io/library/", "docker.io/", "library/")


def short_name(image: str) -> str:
    """Return ``image`` without digest, tag and Docker Hub's prefix."""
    name = _TAG.sub("", image.partition("@")[0])
    for prefix in _HUB:
        if name.startswith(prefix):
            return name[len(prefix) :]
    return name


def find_image(images: Mapping[str, T], name: str, advice: str = "") -> T:
    """Return the image of this full or short name. Raises :class:`TaskRejected`."""
    for key in (name, short_name(name)):
        if key in images:
            return images[key]
    raise TaskRejected(f"No such image: {name}" + (f" ({advice})" if advice else ""))


def command_line(image: Image, task: TaskContext | ContainerSpec) -> tuple[str, ...]:
    """Return the arguments; a command replaces the image's entrypoint and arguments."""
    entrypoint = task.command or image.entrypoint
    args = task.args or (() if task.command else image.command)
    if not entrypoint and not args:
        raise TaskRejected("No command specified")
    return (*entrypoint, *args)

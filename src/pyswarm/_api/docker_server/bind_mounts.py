"""Warns about read-only bind mounts whose submounts an older engine leaves writable.

Since API 1.44, such mounts are recursively read-only by default. A refusal would break every
``-v SOURCE:TARGET:ro``, although few sources have submounts.
"""

import os
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pyswarm._io.docker_client.engine import fields, items
from pyswarm._io.loops.thread import in_thread


async def submount_warnings(host_config: Mapping[str, Any], *, is_local: bool) -> list[str]:
    """Return the warnings for a new container. ``is_local`` says that the engine runs on this host,
    where the sources can be examined."""
    return [
        f"file systems that are mounted below {source} stay writable, because the container engine "
        "does not make bind mounts recursively read-only: bind each of them read-only, or use "
        "Docker 25 or later"
        for source in _read_only_sources(host_config)
        if not is_local or await in_thread(_may_have_submounts, source)
    ]


def _read_only_sources(host_config: Mapping[str, Any]) -> Iterator[str]:
    for bind in items(host_config.get("Binds")):
        match str(bind).split(":"):
            case source, _, modes if source.startswith("/") and "ro" in modes.split(","):
                yield source
    for mount in map(fields, items(host_config.get("Mounts"))):
        options = fields(mount, "BindOptions")
        is_recursive = not (options.get("NonRecursive") or options.get("ReadOnlyNonRecursive"))
        if mount.get("Type") == "bind" and mount.get("ReadOnly") and is_recursive:
            yield str(mount.get("Source"))


def _may_have_submounts(source: str) -> bool:
    if sys.platform != "linux":
        return True  # the engine runs in a virtual machine
    from pyswarm.executors.process.sandbox import mount_points

    try:
        directory = Path(os.path.realpath(source))
        return any(directory in Path(point).parents for point, _ in mount_points())
    except OSError, ValueError:
        return True

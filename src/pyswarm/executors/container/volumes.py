"""Reads the volumes of an engine, and prepares them for containers."""

from __future__ import annotations

import io
import logging
import os
import posixpath
import re
import tarfile
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

from pyswarm._core.agent import TaskRejected
from pyswarm._io.docker_client.engine import EngineClient, NoSuchObject, fields, items
from pyswarm._io.docker_client.output import seconds
from pyswarm._io.loops.thread import run_in_own_thread
from pyswarm.executors.credentials import User
from pyswarm.executors.volumes import Volumes, reject_other_options
from pyswarm.model.engine import Volume
from pyswarm.model.specs import ContainerSpec, Mount, VolumeOptions
from pyswarm.model.states import MountType

logger: logging.Logger = logging.getLogger("pyswarm.executor")

_GENERATED_NAME = re.compile("[0-9a-f]{64}")


def volume_of(row: Mapping[str, Any]) -> Volume:
    """Return a volume from the engine's description."""
    return Volume(
        name=str(row["Name"]),
        path=str(row.get("Mountpoint") or ""),
        labels=dict(fields(row, "Labels")),
        driver=str(row.get("Driver") or "local"),
        created_at=seconds(str(row.get("CreatedAt") or "")),
        options=dict(fields(row, "Options")),
    )


async def anonymous_volumes(client: EngineClient, names: Iterable[str]) -> list[Mapping[str, Any]]:
    """Return Podman's descriptions of the anonymous volumes among ``names``."""
    volumes = []
    for name in filter(_GENERATED_NAME.fullmatch, names):
        with suppress(NoSuchObject):
            volumes.append(fields(await client.ask("GET", f"/libpod/volumes/{name}/json")))
    return [volume for volume in volumes if volume.get("Anonymous")]


async def borrows_volume(client: EngineClient, container: str) -> bool:
    """Return whether a container of Podman mounts the anonymous volume of an earlier container.
    Podman would remove that together with the container's own, whereas Docker keeps it."""
    details = fields(await client.ask("GET", f"/containers/{container}/json"))
    names = [str(mount.get("Name")) for mount in items(details.get("Mounts"))]
    return any(
        volume_of(volume).created_at < seconds(details["Created"])
        for volume in await anonymous_volumes(client, names)
    )


async def prepare_mounts(client: EngineClient, mounts: Iterable[Mount]) -> None:
    """Create the volumes for which a task sets a driver, options or labels; existing volumes stay
    unchanged. Docker would create them together with the container, but Podman silently creates
    volumes without these settings.

    Raises :class:`TaskRejected` for a missing directory of the host, which Podman would create,
    and for an unnamed volume whose storage Podman would replace by a local directory.
    """
    await client.version()
    for mount in mounts:
        if mount.type is MountType.BIND:
            await _check_source(client, mount)
        requested = mount.volume
        if mount.type is not MountType.VOLUME or requested is None:
            continue
        if not mount.source:
            if client.is_podman and _names_storage(requested):
                raise TaskRejected(
                    f"Podman ignores the driver and options of the unnamed volume at "
                    f"{mount.target}, and would use a local directory; give the volume a name"
                )
            if client.is_podman and requested.driver_options:
                _warn_about_ignored_options(mount.target)
        elif requested.driver or requested.driver_options or requested.labels:
            body = {
                "Name": mount.source,
                "Driver": requested.driver or "local",
                "DriverOpts": dict(requested.driver_options),
                "Labels": dict(requested.labels),
            }
            created = await client.ask("POST", "/volumes/create", None, body)
            # Podman ignores another driver. Docker adds the default tag to a plug-in's name.
            if len({str(one.get("Driver")).removesuffix(":latest") for one in (body, created)}) > 1:
                raise TaskRejected(
                    f"volume {mount.source} already exists with driver {created['Driver']}"
                )
            reject_other_options(volume_of(created), requested)


def _names_storage(volume: VolumeOptions) -> bool:
    """Return whether a volume's data is meant to outlast it, in a place that it names."""
    options = volume.driver_options
    has_device = bool(options.get("device")) and options.get("type") not in ("tmpfs", "ramfs")
    return has_device or volume.driver not in ("", "local")


@lru_cache(maxsize=1024)  # each task would repeat it
def _warn_about_ignored_options(target: str) -> None:
    logger.warning(
        "Podman ignores the options of the unnamed volume at %s, and uses a local directory; give "
        "the volume a name, or use a tmpfs mount",
        target,
    )


async def make_volumes_writable(client: EngineClient, container: str, spec: ContainerSpec) -> None:
    """Give a new container's empty volumes to its user. Podman does that itself, whereas Docker
    leaves them to root. Raises ``OSError`` if this process cannot reach their directories."""
    volumes = [mount for mount in spec.mounts if mount.type is MountType.VOLUME]
    targets = {posixpath.normpath(mount.target) for mount in volumes}
    if client.is_podman or not client.address.socket or not (spec.user and targets):
        return
    if not (uid := await _find_uid(client, container, spec.user.partition(":")[0])):
        return
    details = fields(await client.ask("GET", f"/containers/{container}/json"))
    for mount in items(details.get("Mounts")):
        if mount["Destination"] in targets and mount.get("RW") and mount.get("Driver") == "local":
            volume = volume_of(await client.ask("GET", f"/volumes/{mount['Name']}"))
            await run_in_own_thread(Volumes.make_writable, volume, User(uid), "")


async def _find_uid(client: EngineClient, container: str, name: str) -> int | None:
    """Return the number of a container's user. The engine reports an unknown name at the start."""
    if name.isdecimal():
        return int(name)
    target = f"/containers/{container}/archive?path=/etc/passwd"
    try:
        _, data, _ = await client.forward("GET", target, b"")
    except NoSuchObject:
        return None
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        member = archive.next()
        file = archive.extractfile(member) if member and member.isfile() else None
        text = file.read().decode(errors="replace") if file else ""
    entry = re.search(rf"^{re.escape(name)}:[^:]*:([0-9]+):", text, re.MULTILINE)
    return int(entry[1]) if entry else None


async def _check_source(client: EngineClient, mount: Mount) -> None:
    creates_source = mount.bind is not None and mount.bind.create_mountpoint
    if not client.is_podman or not client.address.socket or creates_source:
        return
    if not await run_in_own_thread(os.path.lexists, mount.source):
        message = f"bind source path does not exist: {mount.source}"
        raise TaskRejected(f'invalid mount config for type "bind": {message}')

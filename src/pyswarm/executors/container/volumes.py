"""Manages the volumes of an engine, and prepares them for containers."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from urllib.parse import quote

from pyswarm.agent import TaskRejected
from pyswarm.docker.client.engine import EngineClient, EngineRefusal, NoSuchObject, fields, items
from pyswarm.docker.client.output import seconds
from pyswarm.errors import FailedPrecondition, NotFound
from pyswarm.model.engine import Volume
from pyswarm.model.specs import Mount
from pyswarm.model.states import MountType


class EngineVolumes:
    """All volumes of the engine, including those of containers that are not tasks."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client

    async def list(self) -> list[Volume]:
        """Return the volumes by name."""
        response = await self._client.ask("GET", "/volumes")
        volumes = [
            Volume(
                name=str(volume["Name"]),
                path=str(volume.get("Mountpoint") or ""),
                labels=dict(fields(volume, "Labels")),
                driver=str(volume.get("Driver") or "local"),
                created_at=seconds(str(volume.get("CreatedAt") or "")),
                options=dict(fields(volume, "Options")),
            )
            for volume in items(fields(response).get("Volumes"))
        ]
        return sorted(volumes, key=lambda volume: volume.name)

    async def create(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> None:
        """Create a volume. Raises :class:`TaskRejected`."""
        body = {"Name": name, "Labels": dict(labels), "DriverOpts": dict(options)}
        try:
            await self._client.ask("POST", "/volumes/create", None, body)
        except EngineRefusal as refusal:
            raise TaskRejected(refusal.message) from None

    async def remove(self, name: str) -> None:
        """Remove a volume. Raises ``NotFound``, and ``FailedPrecondition`` while it is in use."""
        try:
            await self._client.ask("DELETE", f"/volumes/{quote(name, safe='')}")
        except NoSuchObject as refusal:
            raise NotFound(refusal.message) from None
        except EngineRefusal as refusal:
            raise FailedPrecondition(refusal.message) from None


async def prepare_mounts(client: EngineClient, mounts: Iterable[Mount]) -> None:
    """Create the volumes for which a task sets a driver, options or labels; existing volumes stay
    unchanged. Docker would create them together with the container, but Podman silently creates
    volumes without these settings.

    Raises :class:`TaskRejected` for a missing directory of the host, which Podman would create.
    """
    await client.version()
    for mount in mounts:
        if mount.type is MountType.BIND:
            _check_source(client, mount)
        requested = mount.volume
        if mount.type is not MountType.VOLUME or not mount.source or requested is None:
            continue
        if requested.driver or requested.driver_options or requested.labels:
            body = {
                "Name": mount.source,
                "Driver": requested.driver or "local",
                "DriverOpts": dict(requested.driver_options),
                "Labels": dict(requested.labels),
            }
            created = await client.ask("POST", "/volumes/create", None, body)
            if created.get("Driver") != body["Driver"]:  # Podman ignores another driver
                raise TaskRejected(
                    f"volume {mount.source} already exists with driver {created['Driver']}"
                )


def _check_source(client: EngineClient, mount: Mount) -> None:
    creates_source = mount.bind is not None and mount.bind.create_mountpoint
    if not client.is_podman or not client.address.socket or creates_source:
        return
    if not os.path.lexists(mount.source):
        message = f"bind source path does not exist: {mount.source}"
        raise TaskRejected(f'invalid mount config for type "bind": {message}')

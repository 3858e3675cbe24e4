"""The stored network settings of stand-alone containers that use overlay networks.

The engine knows nothing about these networks, and a container's labels cannot change. So the daemon
keeps the settings in a file of its state directory.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import attrs
import trio

from pyswarm._io.loops.thread import in_thread
from pyswarm.errors import InvalidArgument
from pyswarm.executors.container.namespaces import HOLDER_NAME
from pyswarm.storage.errors import disk_errors
from pyswarm.storage.files import SystemFiles, replace_file

FILE = "containers.json"
FORMAT = 1


@attrs.define(eq=False)
class ContainerRecord:
    """The stored settings of one container.

    A container that was created on an overlay network has a holder: a helper container that owns
    the network namespace. ``endpoints`` then has all of the container's networks. Without a holder,
    ``endpoints`` has only the overlay networks.
    """

    id: str
    endpoints: dict[str, dict[str, Any]] = attrs.Factory(dict)
    """The ``EndpointSettings`` by network, as the client gave them."""
    token: str = ""
    """The end of the holder's name; "" without a holder."""
    config: dict[str, Any] = attrs.Factory(dict)
    host_config: dict[str, Any] = attrs.Factory(dict)
    """``config`` and ``host_config`` have the settings that were moved from the container to its
    holder."""
    network_ids: dict[str, str] = attrs.Factory(dict)
    """The networks of its last run, by name. Compose compares their ids with the ids of the current
    networks."""

    @property
    def holder(self) -> str:
        """The holder's name; "" without a holder."""
        return self.token and HOLDER_NAME + self.token


class ContainerRecords:
    """All records, by container id. Raises ``InvalidArgument`` if the file cannot be read."""

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / FILE
        self._lock = trio.Lock()
        self.all: dict[str, ContainerRecord] = {record.id: record for record in self._load()}

    def _load(self) -> list[ContainerRecord]:
        try:
            stored = json.loads(self._path.read_bytes())
            if stored["format"] != FORMAT:
                raise ValueError(f"its format is {stored['format']}, expected {FORMAT}")
            return [ContainerRecord(**entry) for entry in stored["containers"]]
        except FileNotFoundError:
            return []
        except (ValueError, LookupError, TypeError) as problem:
            raise InvalidArgument(
                f"{self._path} cannot be read: {problem}",
                hint="restore the file, or move it aside and create its containers again",
            ) from None

    async def save(self) -> None:
        """Write the file; it is on disk on return."""
        with trio.CancelScope(shield=True), disk_errors(FILE):
            async with self._lock:
                containers = [attrs.asdict(record) for record in self.all.values()]
                data = json.dumps({"format": FORMAT, "containers": containers}).encode()
                await in_thread(replace_file, SystemFiles(), self._path, data)

"""The volumes of one node, which its executor keeps."""

from __future__ import annotations

import builtins
from typing import Any

import attrs
import trio

from pyswarm._api.sdk.backends.protocols import require, require_node
from pyswarm._api.sdk.operations import ApiObject, check_fences, local, reads, writes
from pyswarm._base.arguments import check_type
from pyswarm._base.exports import exported_by
from pyswarm._core.agent.abilities import HasVolumes
from pyswarm.errors import FailedPrecondition, NotFound
from pyswarm.model.engine import Volume

RELEASE_WAIT_S = 3.0
"""A node releases a task's volumes shortly after ``service.remove(wait=True)`` has returned."""

RELEASE_POLL_S = 0.1


async def _require_volumes(volumes: Any, arguments: dict[str, Any]) -> None:
    require(volumes._backend, "volumes")


@exported_by("pyswarm")
class Volumes(ApiObject, target="volumes"):
    """``cluster.volumes``: the volumes of this node. They need no quorum, and work on a worker."""

    @local
    async def list(self) -> builtins.list[Volume]:
        """Return the node's volumes, sorted by name."""
        return [Volume(**fields) for fields in await self._list()]

    @reads(prepare=_require_volumes, on_workers=True)
    async def _list(self) -> builtins.list[dict[str, Any]]:
        """Return plain data, because a stored class has the name ``Volume`` on the socket."""
        executor = require_node(self._backend, "volumes").executor
        if not isinstance(executor, HasVolumes):
            return []
        volumes = sorted(await executor.volumes(), key=lambda volume: volume.name)
        used = executor.volumes_in_use
        return [{**attrs.asdict(one), "in_use": one.in_use or one.name in used} for one in volumes]

    @writes(prepare=_require_volumes, on_workers=True)
    async def remove(self, name: str) -> None:
        """Remove a volume with its data. Raises ``NotFound``, and ``FailedPrecondition`` if a
        task still uses it after 3 seconds."""
        check_type("name", name, str, "the name of a volume")
        backend = require_node(self._backend, "volumes")
        deadline = trio.current_time() + RELEASE_WAIT_S
        while True:
            if self._is_fenced:
                await check_fences(backend)
            if not isinstance(backend.executor, HasVolumes):
                raise NotFound(f"volume {name} not found: this node's executor has no volumes")
            try:
                return await backend.executor.remove_volume(name)
            except FailedPrecondition:
                if trio.current_time() >= deadline:
                    raise
            await trio.sleep(RELEASE_POLL_S)

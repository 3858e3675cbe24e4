"""The methods that rescue a swarm from outside: a recovery, and a backup on the caller's host."""

from __future__ import annotations

import os
from collections import deque
from functools import partial

from pyswarm._api.sdk import core
from pyswarm._api.sdk.admin.recovery_plan import Recovery
from pyswarm._api.sdk.backends.protocols import Backend, NodeBackend, require_node
from pyswarm._api.sdk.operations import ApiObject, reads, streams, writes
from pyswarm._api.sdk.streams import Stream
from pyswarm._io.clock import wall_time
from pyswarm._io.loops.thread import run_blocking
from pyswarm.model.encoding.formats import FORMAT

PARTS_PER_FRAME = 8  # about 2 MiB, so that a large backup does not delay the replica's heartbeats


class Rescue(ApiObject, target="rescue"):
    """The steps that run on a replica. A recovery has two, so that a client whose replica restarts
    during the second step repeats that step instead of planning again."""

    @reads
    async def _plan(self) -> Recovery:
        return await require_node(self._store_backend, "recover").plan_recovery()

    @writes
    async def _carry_out(self, plan: Recovery) -> None:
        await require_node(self._store_backend, "recover").recover(plan)

    @streams
    def _backup_parts(self, stale: bool, client_format: int = FORMAT) -> Stream[bytes]:
        """The control server passes ``client_format``, from the client's handshake."""
        backend = require_node(self._store_backend, "backup")
        return Stream(backend.loop, _BackupParts(backend, stale, client_format))


class _BackupParts:
    """The state of a manager at the moment when the stream is opened."""

    def __init__(self, backend: NodeBackend, stale: bool, client_format: int) -> None:
        self._backend = backend
        self._stale = stale
        self._client_format = client_format
        self._parts: deque[bytes] = deque()

    async def open(self) -> None:
        image = await self._backend.capture(stale=self._stale)
        self._parts.extend(core.backup_transfer.encode_image(image, self._client_format))

    async def take(self) -> list[bytes] | None:
        count = min(len(self._parts), PARTS_PER_FRAME)
        return [self._parts.popleft() for _ in range(count)] or None

    def close(self) -> None:
        self._parts.clear()


async def recover(backend: Backend, *, dry_run: bool) -> Recovery:
    """See ``cluster.recover``."""
    plan = await Rescue(backend)._plan()
    if not dry_run:
        await Rescue(backend)._carry_out(plan)
    return plan


async def download_backup(
    backend: Backend, path: str | os.PathLike[str], *, stale: bool = False
) -> core.Backup:
    """Write a backup of the manager behind ``backend`` to ``path`` on this host."""
    # A client first has to import the storage code, which must not hold up its renewals.
    target = await run_blocking(lambda: core.backup_target(path))
    async with Rescue(backend)._backup_parts(stale) as stream:
        parts = [part async for part in stream]
    image = await run_blocking(lambda: core.backup_transfer.decode_image(parts))
    return await run_blocking(partial(core.write_image, image, target, wall_time()))

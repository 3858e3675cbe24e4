"""What the rest of a node can learn about its continuous backup."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

import attrs

if TYPE_CHECKING:
    from pyswarm._core.backups.layout import Record


@attrs.frozen
class BackupProgress:
    """The state of the backup, as its writer sees it."""

    lag_s: float | None
    problem: str
    """What is wrong and what to do, or ""."""


class RunningBackup(Protocol):
    """The methods are described in
    :class:`~pyswarm._runtime.backups.backup_stream.BackupStream`."""

    location_fault: tuple[str, str] | None

    @property
    def failures(self) -> int: ...
    def progress(self) -> BackupProgress | None: ...
    async def newest_record(self) -> Record | None: ...
    async def wait_started(self) -> None: ...

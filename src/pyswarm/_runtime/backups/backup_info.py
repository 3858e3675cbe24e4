"""The description of a backup. It has its own module so that clients can import it without the rest
of the runtime."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.model.encoding.serializable import Serializable


@exported_by("pyswarm")
@attrs.frozen(kw_only=True)
class Backup(Serializable):
    """The description of a backup."""

    path: Path
    """The backup's directory."""
    version: int
    """The index of the last entry that is certainly in the backup; 0 for a copy of a stopped
    manager's directory, which contains everything that the manager had."""
    taken_at: float
    """Seconds since the epoch."""
    node_id: str
    """The id of the manager that wrote the backup."""
    swarm_id: str
    """The id of the manager's swarm."""
    locked: bool
    """Whether opening the backup needs the unlock key that was valid when it was taken."""
    files: Mapping[str, tuple[int, str]] = attrs.field(repr=False)
    """Size and SHA-256 of each file, by its name within the directory."""

    @property
    def size(self) -> int:
        """Bytes in all files."""
        return sum(size for size, _ in self.files.values())

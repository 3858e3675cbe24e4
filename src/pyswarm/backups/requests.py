"""What the procedures of a backup ask of their driver.

The driver sends each result into the generator, or throws a :class:`BackupUnavailable` into it. A
request that has failed may still take effect, even later.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any, TypeAlias, TypeVar

import attrs

from pyswarm.errors import Unavailable

T = TypeVar("T")


class BackupUnavailable(Unavailable):
    """A request to the backup location has failed."""


@attrs.frozen
class Get:
    """Read objects concurrently. The result lists their bytes, with None for missing ones."""

    names: Sequence[str]


@attrs.frozen
class Create:
    """Store an object atomically, unless the name exists. The result says whether it was stored."""

    name: str
    data: bytes = attrs.field(repr=False)


@attrs.frozen
class List:
    """Return the first ``limit`` names in a folder that sort after ``after``, in order."""

    folder: str
    limit: int
    after: str = ""


@attrs.frozen
class Delete:
    """Remove objects, if they exist."""

    names: Sequence[str]


@attrs.frozen
class Pause:
    """Let other work run for this long."""

    seconds: float


@attrs.frozen
class ConfirmLeadership:
    """Ask a quorum whether this node still leads in the same term. The result is a bool."""


StoreRequest: TypeAlias = Get | Create | List | Delete
Procedure: TypeAlias = Generator[StoreRequest | Pause | ConfirmLeadership, Any, T]

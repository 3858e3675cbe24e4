"""The change of one object, and the net changes of one log entry.

Both are named tuples, the fastest immutable values in Python, because a turn can create thousands.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, TypeAlias

from pyswarm.exports import exported_by
from pyswarm.machine import Reason


@exported_by("pyswarm")
class Change(NamedTuple):
    """One object before and after: ``old`` is None if it was created, ``new`` if it was deleted."""

    kind: str
    old: Any
    new: Any
    because: Reason

    @property
    def id(self) -> str:
        """The id of the object."""
        found: str = (self.old if self.new is None else self.new).id
        return found

    def __repr__(self) -> str:
        verb = "created" if self.old is None else "deleted" if self.new is None else "updated"
        return f"<{self.kind} {self.id} {verb}: {self.because}>"


Changes: TypeAlias = Sequence[Change]


class Commit(NamedTuple):
    """The net changes of one entry, one for each object. ``stamp`` is cluster time in seconds."""

    version: int
    stamp: float
    changes: tuple[Change, ...]

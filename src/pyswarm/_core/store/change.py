"""The change of one object, and the net changes of one log entry.

Both are named tuples, the fastest immutable values in Python, because a turn can create thousands.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from pyswarm._base.exports import exported_by
from pyswarm._base.machine import Reason

T_co = TypeVar("T_co", covariant=True, default=Any)


@exported_by("pyswarm")
class Change(NamedTuple, Generic[T_co]):
    """One object before and after: ``old`` is None if it was created, ``new`` if it was deleted.

    The type parameter is the type of both, as in ``Change[Task | None]``.
    """

    kind: str
    old: T_co
    new: T_co
    because: Reason

    @property
    def id(self) -> str:
        """The id of the object."""
        subject: Any = self.old if self.new is None else self.new
        object_id: str = subject.id
        return object_id

    def __repr__(self) -> str:
        action = "created" if self.old is None else "deleted" if self.new is None else "updated"
        return f"<{self.kind} {self.id} {action}: {self.because}>"


Changes: TypeAlias = Sequence[Change]


class Commit(NamedTuple):
    """The net changes of one entry, one for each object. ``stamp`` is cluster time in seconds."""

    version: int
    stamp: float
    changes: tuple[Change, ...]

"""Detects a manager whose state differs from that of the others, as after a bug or bad memory.

From time to time the leader begins a *comparison* at its current version. Every manager computes
the digest of its state at that version, in slices, and reports it. The digest of the majority is
the verdict, which the leader then announces. A manager with another digest stops, even if it is the
leader. Without a majority nobody stops, and the managers report a problem.
"""

from collections import Counter
from collections.abc import Mapping

from pyswarm._core.store import Store
from pyswarm._core.store.comparison import SlicedDigest
from pyswarm.model import Swarm
from pyswarm.raft import Configuration

DIVERGED = "diverged"
"""The refusal that is stored on the disk of a manager whose state differs."""

NO_MAJORITY = "none"
"""The verdict if the digests differ and none has a majority."""

FIRST_COMPARISON_CHECKS = 5
"""The number of a new leader's checks, one in each second, before the first comparison."""

PAUSE_MIN_CHECKS = 30
"""The checks between two comparisons. One more is added for each slice of the digest, so that
comparing takes about 0.2 % of a core however large the state is."""

REPEAT_AFTER_CHECKS = 5
"""A comparison is repeated once if a running member has reported no digest after this many checks.
A step of the clock or a short history may have kept it from rebuilding the version."""

SLICE_PAUSE_S = 0.02


class OwnDigest:
    """One manager's digest for one comparison."""

    def __init__(self, comparison: tuple[int, int], version: int) -> None:
        self.comparison = comparison  # the leader's term, and the comparison's number in it
        self.version = version
        self.digest: str = ""
        self.slices: int = 0
        self.is_pending: bool = True
        self._sliced: SlicedDigest | None = None

    def work(self, store: Store) -> None:
        """Hash the next slice, once ``store`` has reached the version."""
        if self._sliced is None:
            if store.version < self.version:
                return
            rows = store.rows_at(self.version)
            # A step of the clock alters objects without a trace in the history.
            if rows is None or _has_stepped(rows["swarm"].get(store.swarm.id), store.swarm):
                self.is_pending = False
                return
            self._sliced = SlicedDigest(rows)
        self.slices += 1
        if (digest := self._sliced.step()) is not None:
            self.digest, self.is_pending, self._sliced = digest, False, None


def _has_stepped(old: Swarm | None, new: Swarm) -> bool:
    """Return whether the clock may have stepped between two versions of the swarm object.
    ``resumed_at`` also reveals steps that cancel out."""
    return old is None or (old.clock_steps, old.resumed_at) != (new.clock_steps, new.resumed_at)


def verdict_of(digests: Mapping[int, str], configuration: Configuration, *, is_final: bool) -> str:
    """Return the majority's digest, given the digests that members have reported so far.

    A digest needs both a quorum of the voters and a majority of all members. With ``is_final``, no
    more reports are expected, so that majority is counted only among the members that reported. If
    no digest qualifies, return ``NO_MAJORITY`` if the final reports differ, and otherwise "".
    """
    counts = Counter(digests.values())
    compared = len(digests) if is_final else len(configuration.members)
    for digest, count in counts.items():
        holders = [id for id, theirs in digests.items() if theirs == digest]
        if configuration.has_quorum(holders) and 2 * count > compared:
            return digest
    return NO_MAJORITY if is_final and len(counts) > 1 else ""

"""Runs the leader's reconcilers: decides which of them run in a turn, in which order, and when the
next reconciler is due.

A reconciler runs after changes of the kinds that it watches, and when its own deadline has passed.
Its next deadline only changes when it runs. Objects that have made a reconciler fail are *set
aside* and hidden from it (see :mod:`~pyswarm._core.node.turns.supervisor`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from typing import Any

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.order import Reconciler
from pyswarm._core.store import Change, Changes, Reader, Store, Transaction
from pyswarm.errors import Internal
from pyswarm.model.objects import KINDS

UNWATCHED = frozenset({"request", "secret", "config"})
"""Kinds whose changes affect no node. A reconciler watches them only if it asks for them."""

WATCHED = frozenset(KINDS) - UNWATCHED
"""All other kinds."""

ROUNDS_MAX = 32
"""The number of rounds after which the reconcilers are considered broken: a turn normally needs
fewer than ten."""


SLICE_CHANGES = 512
"""After a reconciler has read or written this many changes (about ten milliseconds of work), the
decision pauses, so that the node can handle other inputs."""


@attrs.define
class _Member:
    reconciler: Reconciler
    rng: Rng
    watches: frozenset[str]
    due_at: float | None = None
    seen: int = 0
    """How many writes of this turn the reconciler has seen."""


def concerns_reconcilers(changes: Iterable[Change]) -> bool:
    """Return whether any change is of a kind that reconcilers read."""
    return any(change.kind not in UNWATCHED for change in changes)


class Reconcilers:
    """The reconcilers in the order of a round, each with its own random number generator."""

    def __init__(
        self, members: Iterable[tuple[Reconciler, Rng]] = (), *, set_aside: Collection[str] = ()
    ) -> None:
        self._set_aside = set_aside
        self._members: list[_Member] = []
        self._stale_deadlines: dict[int, _Member] = {}
        """The reconcilers that have run since :meth:`wake_at` was last called, by position; their
        deadlines may have changed."""
        self._due_at: float | None = None
        for reconciler, rng in members:
            self.add(reconciler, rng)

    def add(self, reconciler: Reconciler, rng: Rng) -> None:
        """Add a reconciler at the end of the round."""
        member = _Member(reconciler, rng, getattr(reconciler, "watches", WATCHED))
        self._stale_deadlines[len(self._members)] = member
        self._members.append(member)

    def view_for(self, cls: type, store: Store, now: float) -> Reader:
        """Return the view of ``store`` from which to rebuild a reconciler of this class."""
        if not self._set_aside:
            return store
        view = store.fork(now)
        self._hide(view, cls)
        return view

    def _hide(self, tx: Transaction, reconciler: object) -> Callable[[Any], bool]:
        """Hide the objects that are set aside from a reconciler. Return the predicate for hidden
        objects."""
        must_see = getattr(reconciler, "must_see", lambda _: False)

        def hides(obj: Any) -> bool:
            return tx.is_set_aside(obj) and not must_see(obj)

        tx.set_aside, tx.hides = self._set_aside, hides
        return hides

    def _reconcile(self, member: _Member, tx: Transaction, changed: Changes, now: float) -> None:
        if self._set_aside:
            hides = self._hide(tx, member.reconciler)
            changed = [
                change
                for change in changed
                if not all(obj is None or hides(obj) for obj in (change.old, change.new))
            ]
        member.reconciler.reconcile(tx, changed, now, member.rng)
        tx.hides = None

    def __iter__(self) -> Iterator[Reconciler]:
        return iter([member.reconciler for member in self._members])

    def wake_at(self) -> float | None:
        """Return the cluster time of the first deadline; 0.0 if work is left that did not fit into
        a turn."""
        if self._stale_deadlines:
            for member in self._stale_deadlines.values():
                member.due_at = member.reconciler.wake_at()
            self._stale_deadlines.clear()
            times = [member.due_at for member in self._members if member.due_at is not None]
            self._due_at = min(times, default=None)
        return self._due_at

    def run(self, tx: Transaction, now: float) -> None:
        """Run the reconcilers in rounds, until one round writes nothing.

        Raises ``Internal`` if there is no such round. Exceptions of a reconciler are not caught.
        """
        for _ in self.slices(tx, now):
            pass

    def slices(self, tx: Transaction, now: float) -> Generator[None]:
        """Do the same as :meth:`run`, with pauses after long work. The store must not change until
        the generator is exhausted."""
        due_at = self.wake_at()
        is_due = due_at is not None and due_at <= now
        changed = tx.changes_since(0)
        kinds = {change[0] for change in changed}
        since, until = 0, len(changed)
        mark = until
        for member in self._members:
            member.seen = 0
        for _ in range(ROUNDS_MAX):
            before = mark
            for index, member in enumerate(self._members):
                if member.seen != since or mark != until:  # most reconcilers need the same changes
                    since, until = member.seen, mark
                    changed = tx.changes_since(since)
                    if not (changed or is_due):
                        return  # this reconciler and all after it have seen every change
                    kinds = {change[0] for change in changed}
                member.seen = mark
                if not member.watches.isdisjoint(kinds) or (
                    is_due and member.due_at is not None and member.due_at <= now
                ):
                    self._reconcile(member, tx, changed, now)
                    while tx.has_paused:
                        yield
                        tx.begin_slice()
                        self._reconcile(member, tx, (), now)
                    self._stale_deadlines[index] = member
                    mark = tx.mark()
                    if mark - since >= SLICE_CHANGES:
                        yield
            if mark == before:
                return
            is_due = False
        raise Internal(f"reconcilers found no fixed point in {ROUNDS_MAX} rounds")

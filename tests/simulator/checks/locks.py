"""Checks locks: there are no more holders than allowed, tokens increase, grants follow the order of
arrival, and no former holder writes. The checks do not call the code under test."""

from __future__ import annotations

from collections.abc import Iterator

from pyswarm._core.invariants.state import Violation
from pyswarm._core.store import Commit
from pyswarm.model import Lock

LOCK_LABEL, TOKEN_LABEL = "lock", "token"
"""The labels in which a simulated fenced write records its lock's name and token."""


class LockHistory:
    """Follows the locks through the commits of a history."""

    def __init__(self) -> None:
        self._queues: dict[str, dict[str, Lock]] = {}
        self._tokens: dict[str, int] = {}

    def check(self, commit: Commit) -> Iterator[Violation]:
        """Check one commit. Call this for every commit, in order."""
        held = self._held()
        granted: list[Lock] = []
        for kind, old, new, _ in commit.changes:
            if kind != "lock":
                continue
            if new is None:
                del self._queues[old.name][old.id]
                continue
            self._queues.setdefault(new.name, {})[new.id] = new
            if new.token and (old is None or old.token != new.token):
                granted.append(new)
        for lock in sorted(granted, key=lambda lock: lock.token):
            yield from self._check_grant(lock)
        # Within one commit, a write may precede a release or follow a grant, so the holders both
        # before and after the commit are valid.
        held += self._held()
        for kind, old, new, _ in commit.changes:
            labels = new.spec.labels if kind == "resource" and old is None else {}
            if LOCK_LABEL in labels and (labels[LOCK_LABEL], int(labels[TOKEN_LABEL])) not in held:
                yield Violation("fenced writes", f"a former holder created {new.spec.name}")

    def _held(self) -> list[tuple[str, int]]:
        locks = (lock for queue in self._queues.values() for lock in queue.values())
        return [(lock.name, lock.token) for lock in locks if lock.token]

    def _check_grant(self, lock: Lock) -> Iterator[Violation]:
        queue = list(self._queues[lock.name].values())
        holders = [lock for lock in queue if lock.token]
        if len(holders) > min(holder.limit for holder in holders):
            yield Violation("one holder", f"the store has {len(holders)} holders of {lock.name}")
        elif overtaken := [other for other in queue[: queue.index(lock)] if not other.token]:
            yield Violation("order of arrival", f"{lock.id} overtook {overtaken[0].id}")
        if lock.token <= (last := self._tokens.get(lock.name, 0)):
            yield Violation("growing tokens", f"{lock.name} has token {lock.token} after {last}")
        self._tokens[lock.name] = lock.token

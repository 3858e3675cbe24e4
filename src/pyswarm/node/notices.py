"""Decides when the leader notifies its followers that an entry is committed.

Every append carries the commit index. If no further append follows, the leader sends a separate
notice, which wakes each follower a second time for one entry. While a single caller writes back to
back, the leader therefore holds the notice briefly, so that the next append replaces it. If a
follower forwards that caller's requests, this follower is notified at once, because the caller may
read from its store. In all other cases the notice is sent at once, because watchers on the
followers wait for it.
"""

from __future__ import annotations

from math import inf

from pyswarm.raft import Replica

HOLD_S = 0.002
"""The longest delay of a notice. A request that arrives within this time of the previous commit
counts as back to back."""

FORWARDED_S = 1.0
"""For this long after a forwarded request, local requests do not delay notices, because there are
several callers."""


class CommitNotices:
    """Controls ``holds_commit_notices`` of one replica."""

    __slots__ = ("_no_delay_until", "_replica", "due_at")

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._no_delay_until = -inf
        self.due_at: float = -inf
        """The time at which a held notice must be sent."""

    def on_local_request(self, now: float, *, is_alone: bool) -> None:
        """Note a request of a local caller; ``is_alone`` is true if the leader has no other
        work."""
        self._hold(is_alone and self._no_delay_until <= now < self.due_at, None)

    def on_forwarded_request(self, now: float, follower: int | None, *, is_alone: bool) -> None:
        """Note a request that the Raft member ``follower`` has forwarded."""
        self._no_delay_until = now + FORWARDED_S
        self._hold(is_alone and now < self.due_at, follower)

    def _hold(self, holds: bool, exempt: int | None) -> None:
        self._replica.always_notify(exempt)
        if holds != self._replica.holds_commit_notices:
            self._replica.holds_commit_notices = holds

    def on_commit(self, now: float) -> None:
        """Note that a turn was committed."""
        self.due_at = now + HOLD_S

    def release_if_due(self, now: float) -> None:
        """Let the replica send a held notice if no append has replaced it in time."""
        if now >= self.due_at and self._replica.has_commit_notice:
            self._replica.holds_commit_notices = False

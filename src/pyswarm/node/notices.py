"""Decides when the leader notifies its followers that an entry is committed.

Every append carries the commit index. If no further append follows, the leader sends a separate
notice, which wakes each follower a second time for one entry. While a single caller writes back to
back, the leader therefore holds the notice briefly, so that the next append replaces it. If a
follower forwards that caller's requests, this follower is notified at once, because the caller may
read from its store. In all other cases the notice is sent at once, because watchers on the
followers wait for it.

The notice also replaces the reply to a forwarded request, since the follower finds the result in
the entry (:class:`HeldReplies`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, NamedTuple

from pyswarm.errors import SwarmError
from pyswarm.node.calls import Done, has_result
from pyswarm.raft import Replica
from pyswarm.store import Store

HOLD_S = 0.002
"""The longest delay of a notice. A request that arrives within this time of the previous commit
counts as back to back."""

FORWARDED_S = 1.0
"""For this long after a forwarded request, local requests do not delay notices, because there are
several callers."""

RESULTS_IN_LOG_FORMAT = 5  # the format from which followers take their results from the log

REPLY_HOLD_S = 0.01
"""How long after a commit the leader waits for a follower to acknowledge the entry, before it sends
that follower's replies after all. This is the most that a slow disk or link adds to a write."""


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


class _HeldReply(NamedTuple):
    follower: int
    version: int
    due_at: float
    send: Callable[[], None]


class HeldReplies:
    """The leader's replies that a commit notice is expected to replace.

    A follower is notified of a commit once it has acknowledged the entry. Its reply is dropped at
    that point, and is sent if the acknowledgement is late or the leadership ends.
    """

    def __init__(self, replica: Replica, now: Callable[[], float]) -> None:
        self._replica = replica
        self._now = now
        self._held: deque[_HeldReply] = deque()

    def replier(self, store: Store, follower: int | None, request_id: str, reply: Done) -> Done:
        """Return the function that answers a request which has just arrived from ``follower``. It
        calls ``reply`` unless the log delivers the result."""
        # The follower may have applied the entry of a known request before it asked again.
        is_known = store.get("request", request_id) is not None
        if follower is None or is_known or store.swarm.format < RESULTS_IN_LOG_FORMAT:
            return reply

        def answer(value: Any, error: SwarmError | None) -> None:
            record = store.get("request", request_id)
            is_in_entry = (
                error is None
                and record is not None
                and record.version == store.version
                and has_result(store, record)
            )
            acknowledged = self._replica.match_index(follower)
            if not is_in_entry or acknowledged < store.version - 1:
                reply(value, error)
            elif acknowledged < store.version:
                due_at, send = self._now() + REPLY_HOLD_S, partial(reply, value, None)
                self._held.append(_HeldReply(follower, store.version, due_at, send))

        return answer

    @property
    def due_at(self) -> float:
        """The time at which the next held reply must be sent."""
        return self._held[0].due_at if self._held else inf

    def release(self, now: float) -> None:
        """Drop the replies whose entry the follower has, and send those that are due by ``now``."""
        while self._held:
            follower, version, due_at, send = self._held[0]
            if self._replica.match_index(follower) < version:
                if now < due_at:
                    return
                send()
            self._held.popleft()

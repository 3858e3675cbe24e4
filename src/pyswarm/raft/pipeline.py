"""The order of writes and messages: what a member may send before and after a sync.

A driver sends the ``messages`` of each :class:`~pyswarm.raft.ready.Ready` at once and then passes
the Ready to a :class:`Pipeline`. It also reports to the pipeline whether each write has succeeded.
The pipeline returns the Readys to write now, and the Readys whose ``messages_after_sync`` (votes
and acknowledgements) may be sent now. The driver then passes the latter to ``Replica.advance``.

After a failed write, the disk accepts nothing else until it gets the same write again. Meanwhile no
vote or acknowledgement is sent, and the member neither leads nor campaigns.
"""

from __future__ import annotations

from collections import deque

from pyswarm.raft.ready import Ready
from pyswarm.raft.replica import Replica

RETRY_SECONDS = 1.0
"""The pause before a failed write (for example on a full disk) is tried again."""


class Pipeline:
    """The Readys of one replica that are not on disk yet."""

    __slots__ = ("_given", "_replica", "is_refused", "retry_at", "waiting")

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._given = 0  # the number of the last Ready that was handed to the disk
        self.waiting: deque[Ready] = deque()
        """The Readys not on disk yet; the first of them has something to write."""
        self.is_refused: bool = False  # the last write failed
        self.retry_at: float | None = None  # when :meth:`due` returns the failed writes

    def is_clear(self, ready: Ready) -> bool:
        """Return True if the next Ready can bypass the pipeline, because it has nothing to write
        and no write is pending. Its ``messages_after_sync`` may be sent at once."""
        return not (self.waiting or ready.entries or ready.hard_state or ready.snapshot)

    def take(self, ready: Ready) -> bool:
        """Add the next Ready. Return True if it is to be written now; otherwise call
        :meth:`safe`."""
        self.waiting.append(ready)
        if self.is_refused or not ready.must_sync:
            return False
        self._given = ready.number
        return True

    def safe(self, number: int = 0) -> list[Ready]:
        """Return the Readys whose ``messages_after_sync`` may be sent, now that the disk has synced
        all Readys up to ``number``. Readys with nothing to write are among them."""
        waiting, safe = self.waiting, []
        while waiting and (waiting[0].number <= number or not waiting[0].must_sync):
            safe.append(waiting.popleft())
        return safe

    def refused(self, now: float, *, is_final: bool = False) -> None:
        """Note a failed write: neither it nor any later write is on disk. With ``is_final`` the
        disk accepts no write before a restart."""
        self.is_refused = True
        self._replica.may_campaign = False
        self._replica.step_down()
        if not is_final and self.retry_at is None:
            self.retry_at = now + RETRY_SECONDS

    def due(self, now: float) -> list[Ready]:
        """Return the Readys to write again, in order, if it is time to retry."""
        if self.retry_at is None or now < self.retry_at:
            return []
        self.retry_at = None
        return self._give(0)

    def recovered(self) -> list[Ready]:
        """Return the Readys that were held back since a write failed, now that its retry has
        succeeded. The other Readys are being written already, and writing them again after later
        Readys would undo those later writes."""
        self.is_refused, self.retry_at = False, None
        self._replica.may_campaign = True
        return self._give(self._given)

    def _give(self, after: int) -> list[Ready]:
        """Return the waiting Readys with numbers above ``after`` that have something to write."""
        given = [queued for queued in self.waiting if queued.must_sync and queued.number > after]
        if given:
            self._given = given[-1].number
        return given

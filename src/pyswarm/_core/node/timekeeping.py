"""Keeps cluster time close to the real date, without trusting any single host's wall clock.

The leader collects the wall clocks of the voters, and moves cluster time only towards a time that a
majority of them agrees on. There are two cases:

- **Resuming.** A leader that has just started takes the time from a member that has kept running.
  If there is none, nobody knows how long the swarm was down. The leader then skips to the
  majority's time, and records that in ``Swarm.resumed_at`` if a lease or a request record could
  otherwise expire early.
- **Correcting.** If the majority's clocks keep differing from cluster time, the leader writes a
  step of the clock. The stored times move with it (:mod:`pyswarm._core.store.clock_steps`), so that
  durations in progress keep their length.
"""

from collections.abc import Mapping
from functools import partial
from math import inf

from pyswarm._core.node.base.clock import ClockReading, ClusterClock
from pyswarm._core.node.coordination.expiry import restarts_with
from pyswarm._core.node.leadership import Leadership
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.store import Store, Transaction
from pyswarm.errors import SwarmError
from pyswarm.model import replace
from pyswarm.raft import Configuration

TOLERANCE_S = 5.0
"""A wall clock that differs from cluster time by more than this is corrected for, or reported."""

CORRECT_AFTER_S = 10.0
"""How long the majority must differ from cluster time before it is corrected. That is less than the
wait before a node reports a problem, so the hosts whose clocks are right report none."""

PLAUSIBLE_FROM = 1_672_531_200.0
"""The start of 2023. A wall clock that shows an earlier date has probably been reset."""

UNRECORDED_SKIP_MAX_S = 30.0
"""The longest forward jump of cluster time that need not be written to the log, if no lock or
object can expire. The lifetime of request records has enough margin for such a jump."""


def agreed_step(aheads: Mapping[int, float], configuration: Configuration) -> float | None:
    """Return the seconds by which cluster time must move, or None if too few clocks are known.

    ``aheads`` has each member's wall clock minus cluster time. The result is the largest step such
    that a majority of the voters is at least that far ahead (positive) or behind (negative). It is
    0.0 if no majority agrees on the direction.
    """
    known = sorted(aheads[id] for id in configuration.voters if id in aheads)
    if len(known) < (quorum := configuration.quorum):
        return None
    return max(known[-quorum], 0.0) + min(known[quorum - 1], 0.0)


class Timekeeper:
    """The decisions of one leader about cluster time."""

    def __init__(self, leadership: Leadership, store: Store) -> None:
        self._leadership = leadership
        self._clock: ClusterClock = leadership.clock
        self._store = store
        self._differs_since = inf
        self.is_writing: bool = False
        """True until a change of the time is committed. Followers must not learn of it before."""

    def adopt(self, reading: ClockReading, now: float) -> None:
        """Continue from a member's reading of cluster time, if this leader has none."""
        if not self._clock.is_set:
            self._clock.set(reading, now)
            if self._clock.is_set:
                self._clock.lead(self._store, self._leadership.term, now)
                self._leadership.shorten_leases(now)

    def review(self, step: float, now: float, *, is_sole_voter: bool) -> None:
        """Act on the result of :func:`agreed_step`."""
        if self.is_writing:
            return
        if not self._clock.is_set:
            self._resume(max(step, 0.0), now)
            step = min(step, 0.0)
        # One host alone may have lost its date, and a step back would overwrite the stored times.
        # But the swarm may also have been founded while that host's clock was ahead.
        earliest = min(self._store.swarm.created_at, PLAUSIBLE_FROM)
        is_implausible = is_sole_voter and self._clock.at(now) + step < earliest
        if abs(step) <= TOLERANCE_S or is_implausible:
            self._differs_since = inf
            return
        self._differs_since = min(self._differs_since, now)
        if now >= self._differs_since + CORRECT_AFTER_S and not self.is_writing:
            self._differs_since = inf
            self._write(step, now)

    def _resume(self, skipped_s: float, now: float) -> None:
        self._clock.skip(skipped_s)
        self._clock.lead(self._store, self._leadership.term, now)
        self._differs_since = -inf  # a time that lies in the future is corrected without delay
        if skipped_s > UNRECORDED_SKIP_MAX_S or self._leadership.timers.due_at is not None:
            self._write(0.0, now, skipped_s)

    def _write(self, step: float, now: float, skipped_s: float = 0.0) -> None:
        def done(_: object, error: SwarmError | None) -> None:
            self.is_writing = False
            if error is not None and not step:  # undo the skip, since it could not be recorded
                self._clock.skip(-skipped_s)
                self._clock.is_set = False
            elif not step:
                self._leadership.shorten_leases(now)

        self.is_writing = True
        self._leadership.submit_alone(partial(_set_clock, store=self._store, step=step), done)


def _set_clock(tx: Transaction, store: Store, step: float) -> None:
    swarm = replace(
        tx.swarm,
        resumed_at=tx.now,
        restarts=restarts_with(store, tx.version),
        clock_steps=tx.swarm.clock_steps + step,
        # If tokens followed a step forward, a restore or a recovery that lacks the step would grant
        # lower ones.
        clock_rewound=tx.swarm.clock_rewound - step,
    )
    tx.update(swarm, because("clock-step", f"{step:+.0f}") if step else because("clock-resumed"))

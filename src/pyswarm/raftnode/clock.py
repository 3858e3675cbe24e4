"""Drives a replica's ticks from trio's clock, with as few wake-ups as possible.

Most ticks of an idle member only advance a counter (``Replica.quiet_ticks``). The clock sleeps
through such ticks and delivers them in one batch: when the sleep is over, or before something
happens that depends on the time. An idle group wakes up for its heartbeats alone.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs
import trio

from pyswarm._io.clock import lease_clock
from pyswarm.errors import InvalidArgument
from pyswarm.raft import Replica

SLACK = 0.01  # the fraction of a tick by which rounding may make a timer early


@attrs.define(eq=False)
class TickClock:
    """Delivers a tick to ``replica`` every ``tick_seconds``."""

    _replica: Replica
    _tick_seconds: float
    _delivered_until: float = 0.0
    _sleep_scope: trio.CancelScope | None = None
    _sleep_ticks: int = 1
    _time: Callable[[], float] = trio.current_time
    _lease_time: Callable[[], float] = trio.current_time
    _lease_until: float = 0.0  # the lease clock's time up to which ticks have been delivered
    now: float = 0.0  # trio's time at the last reading, at most one sleep ago

    def __attrs_post_init__(self) -> None:
        if not self._tick_seconds > 0:
            raise InvalidArgument(f"tick_seconds must be positive, not {self._tick_seconds}")

    @property
    def election_seconds(self) -> float:
        """The shortest election timeout."""
        return self._replica.config.election_timeout_ticks * self._tick_seconds

    def start(self) -> None:
        """Start counting ticks now."""
        self._time = trio.lowlevel.current_clock().current_time
        self._delivered_until = self.now = self._time()
        self._lease_time = lease_clock()
        self._lease_until = self._lease_time()

    async def sleep(self, *, every_tick: bool) -> None:
        """Sleep until the next tick that can have an effect, and deliver it. With ``every_tick``,
        skip no tick."""
        self._sleep_ticks = self._ticks_to_sleep(every_tick)
        with trio.CancelScope(deadline=self._sleep_deadline()) as self._sleep_scope:
            await trio.sleep_forever()
        self._catch_up()

    def refresh(self) -> None:
        """Deliver the ticks that are due. Call this before anything that depends on the time."""
        if self._sleep_ticks > 1:
            self._catch_up()

    def check_lease(self) -> None:
        """End the leader's lease if time has passed that no tick accounts for, because the loop was
        busy, the process was paused or the system was suspended. Call this before a read."""
        now = self._lease_time()
        if now - self._lease_until > self._tick_seconds * (1 + SLACK):
            self._replica.forget_lease()
            self._lease_until = now

    def reschedule(self, *, every_tick: bool) -> None:
        """Wake up earlier if a recent input requires it."""
        if self._sleep_ticks > 1:
            ticks = self._ticks_to_sleep(every_tick)
            if ticks < self._sleep_ticks:
                self._sleep_ticks = ticks
                if self._sleep_scope is not None:
                    self._sleep_scope.deadline = self._sleep_deadline()

    def _ticks_to_sleep(self, every_tick: bool) -> int:
        """Return how many ticks to sleep. A follower wakes one tick before its election timeout, so
        that even if it oversleeps, it receives its leader's pending messages before it times
        out."""
        if every_tick:
            return 1
        is_leader = self._replica.leader == self._replica.id
        return max(1, self._replica.quiet_ticks() + is_leader)

    def _sleep_deadline(self) -> float:
        return self._delivered_until + self._sleep_ticks * self._tick_seconds

    def _catch_up(self) -> None:
        """Deliver the ticks that are due. After a loop was kept busy, the lost ticks are skipped:
        otherwise the peers would seem silent for a time in which this member was stalled."""
        now = self.now = self._time()
        due = int((now - self._delivered_until) / self._tick_seconds + SLACK)
        if due > self._sleep_ticks:
            due, self._delivered_until = self._sleep_ticks, now
        else:
            self._delivered_until += due * self._tick_seconds
        self._sleep_ticks -= due
        if due:
            given_until = self._lease_until + due * self._tick_seconds
            self._lease_until = min(given_until, self._lease_time())
        for _ in range(due):
            self._replica.tick()

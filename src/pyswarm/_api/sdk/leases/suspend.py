"""Notices a suspend of the system, during which the timers of a loop do not advance.

One task of each loop polls for all its leases, so that their number adds no wake-ups.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import trio

SUSPEND_MIN_S = 0.05  # shorter suspends are noticed once they add up to this

_sleepers = trio.lowlevel.RunVar[dict[float, set[trio.CancelScope]]]("sleepers, by period")


@contextmanager
def woken_by_suspend(
    sleep: trio.CancelScope, now: Callable[[], float], period: float
) -> Iterator[None]:
    """Cancel ``sleep`` within ``period`` seconds after a suspend, which ``now`` includes."""
    _sleepers.set(by_period := _sleepers.get({}))

    async def poll(lead: float) -> None:
        while by_period[period]:
            await trio.sleep(period)
            if (latest := now() - trio.current_time()) >= lead + SUSPEND_MIN_S:
                lead = latest
                for scope in by_period[period]:
                    scope.cancel()
        del by_period[period]

    if period not in by_period:
        with suppress(RuntimeError):  # the loop is ending
            trio.lowlevel.spawn_system_task(poll, now() - trio.current_time())
    (scopes := by_period.setdefault(period, set())).add(sleep)
    try:
        yield
    finally:
        scopes.remove(sleep)

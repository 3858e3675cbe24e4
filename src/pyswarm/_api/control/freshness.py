"""Bounds how long a manager can serve a credential that has been removed.

A manager that is cut off, lags behind, or was deposed without knowing it does not learn of a
removal. A linearizable read succeeds on none of them, and shows every removal that was committed
before it began. So a manager serves limited callers only for a short time after the beginning of
its last such read.
"""

from contextlib import suppress
from math import inf

import trio

from pyswarm._api.sdk.backends.protocols import StoreBackend
from pyswarm._io.clock import lease_clock
from pyswarm.errors import SwarmError

CONFIRM_EVERY_S = 0.25
FRESH_S = 1.75
"""How long a confirmation lasts. An ordinary election, of up to 1.2 s, fits between two of them."""
LAST_ATTEMPT_S = 0.2
"""A process that was paused gets this long to confirm again, and answers no read meanwhile.
Together with ``FRESH_S``, it is below the two seconds within which a removal takes effect."""
CATCH_UP_S = 4.0  # how long a new connection waits for a confirmation; its client waits 5 s


class Freshness:
    """Whether one manager's copy of the credentials and tasks is known to be recent."""

    def __init__(self, member: StoreBackend) -> None:
        self._member = member
        self._now = lease_clock()
        self._fresh_until = -inf
        self._attempts = self._last_success = 0  # attempts are numbered as they begin
        self._arrivals = trio.Lock()
        self._confirmed = trio.lowlevel.ParkingLot()

    async def catch_up(self) -> bool:
        """Return whether the store has everything that was committed before this call.

        After an outage, all clients come back at once. They share their confirmations, and pass
        one at a time, so that the node keeps up with its peers.
        """
        earlier_attempts = self._attempts
        with trio.move_on_after(CATCH_UP_S):
            async with self._arrivals:
                while self._last_success <= earlier_attempts or self._now() >= self._fresh_until:
                    if not await self._confirm(FRESH_S):
                        await trio.sleep(CONFIRM_EVERY_S)
                return True
        return False

    async def _confirm(self, timeout: float) -> bool:
        self._attempts += 1
        began, attempt = self._now(), self._attempts
        with trio.move_on_after(timeout), suppress(SwarmError):
            await self._member.barrier()
            self._fresh_until = max(self._fresh_until, began + FRESH_S)
            self._last_success = max(self._last_success, attempt)
            self._confirmed.unpark_all()
            return True
        return False

    async def renew(self) -> bool:
        """Try to confirm for as long as the copy is fresh, and return whether it still is."""
        await self._confirm(max(self._fresh_until - self._now(), 0.0))
        return self._now() < self._fresh_until or await self._confirm(LAST_ATTEMPT_S)

    async def wait(self) -> None:
        """Wait until the copy is fresh."""
        while self._now() >= self._fresh_until:
            await self._confirmed.park()

"""Slows down a caller with limited rights, so that it gets only a part of a manager's event loop.

Each piece of work has an estimated cost in seconds, which is a few times its real cost. A caller
that has spent more than the time that has passed waits.
"""

from math import inf

import trio

CALL_S, VALUE_S, OBJECT_S = 1e-3, 10e-6, 50e-6
"""The costs of a call, of each value in its frame, and of each stored object that it handles."""
SCAN_S = 4e-6  # the cost of a stored object that a call only tests and skips
RECORD_S = 0.2e-6  # a repeated write searches the records of all recent requests
DECODED_BYTE_S, COPIED_BYTE_S = 1 / 5e6, 1 / 50e6
LONG_S = 0.01  # work that costs more lets the node run before the next piece begins
BURST_S = 2.0  # how much a caller that has been idle may spend at once


class Budget:
    """Admits one second of work per second. Its work also counts against the budget ``ahead_of``,
    but does not wait for it."""

    def __init__(self, ahead_of: Budget | None = None) -> None:
        self._ahead_of = ahead_of
        self._spent_until = -inf
        self._turn = trio.Lock()

    @property
    def is_full(self) -> bool:
        """Whether a new budget would allow no more than this one."""
        return self._spent_until <= trio.current_time() - BURST_S

    async def spend(self, seconds: float) -> None:
        """Wait until the earlier work is paid for, and charge the cost of the next."""
        is_in_debt = self._spent_until > trio.current_time()
        if is_in_debt or seconds > LONG_S or self._turn.locked():
            # One at a time: on a slow host, work would otherwise pile up and then start at once.
            async with self._turn:
                await trio.sleep_until(self._spent_until)
                self.charge(seconds)
        else:
            self.charge(seconds)

    def charge(self, seconds: float) -> None:
        """Charge the cost of work without waiting."""
        self._spent_until = max(self._spent_until, trio.current_time() - BURST_S) + seconds
        if self._ahead_of is not None:
            self._ahead_of.charge(seconds)

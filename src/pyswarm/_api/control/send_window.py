"""Limits the data that is on its way to a peer to about what the peer reads in one second.

An urgent frame cannot overtake what has left this process, and a proxy in front of a slow link
accepts megabytes. So the sender asks for a receipt at regular intervals, and waits for them.

The window grows by what was both sent and confirmed recently. The time of a receipt alone would
overstate the speed, since receipts arrive in bursts when they queue behind the peer's own data.
"""

from collections import deque

import trio

RECEIPT_BYTES = 32 * 1024  # how much is sent between two requests for a receipt
OUTSTANDING_MIN = 4  # the window of a new transfer, in receipts
QUEUE_S = 1.0  # the window grows on every link whose round trip is shorter
PATIENCE_S = 2.0  # after this time without a receipt, the socket decides whether the peer reads


class SendWindow:
    """The receipts that one connection waits for."""

    def __init__(self) -> None:
        self._bytes = 0  # sent since the last request
        self._unconfirmed: deque[float] = deque()  # the times of the requests without a receipt
        self._confirmed: deque[float] = deque()  # the times of the other recent requests
        self._changed = trio.lowlevel.ParkingLot()

    @property
    def outstanding(self) -> int:
        """The number of receipts that are still to come."""
        return len(self._unconfirmed)

    def count(self, size: int) -> bool:
        """Count bytes that are about to be sent, and return whether to ask for a receipt."""
        self._bytes += size
        if self._bytes < RECEIPT_BYTES:
            return False
        self._bytes = 0
        self._unconfirmed.append(trio.current_time())
        return True

    def on_receipt(self) -> None:
        """Note that the peer has read up to the oldest outstanding request."""
        self._confirmed.append(self._unconfirmed.popleft())
        if self._is_open():
            self._changed.unpark_all()

    async def wait(self) -> None:
        """Wait until more may be sent."""
        if not self._is_open():
            with trio.move_on_after(PATIENCE_S):
                await self._changed.park()

    def _is_open(self) -> bool:
        # With a full window, half of this period's requests are confirmed.
        while self._confirmed and self._confirmed[0] < trio.current_time() - 2 * QUEUE_S:
            self._confirmed.popleft()
        return self.outstanding < OUTSTANDING_MIN + len(self._confirmed)

"""The limits on the unanswered calls of one connection.

The server states them in its handshake, and refuses a call beyond them. The client counts in the
same way, and keeps such a call in a queue. Each group of calls has its own count, so that calls
which wait for a long time cannot hold up the calls that would end their wait.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Any, Literal

from pyswarm._api.control.frames import is_lease_call
from pyswarm.errors import ResourceExhausted

Group = Literal["calls", "waits", "renewals"]


def group_of(frame: Sequence[Any], size: int) -> Group:
    """Return the group of a ``CALL`` frame of ``size`` bytes."""
    if is_lease_call(frame, size):
        return "renewals"
    method = frame[3] if len(frame) > 3 else None
    return "waits" if isinstance(method, str) and method.startswith(("wait", "_wait")) else "calls"


class CallLimits:
    """Counts the calls of one connection, from their frame until their answer or cancellation."""

    def __init__(self, calls_max: float, bytes_max: float) -> None:
        self.calls_max = calls_max
        self.bytes_max = bytes_max
        self._admitted: dict[int, tuple[Group, int]] = {}
        self._calls: Counter[Group] = Counter()
        self._bytes: Counter[Group] = Counter()

    def admit(self, number: int, group: Group, size: int) -> bool:
        """Count a call if there is capacity for it, and return whether there is."""
        if self._calls[group] >= self.calls_max or self._bytes[group] + size > self.bytes_max:
            return False
        self._admitted[number] = group, size
        self._calls[group] += 1
        self._bytes[group] += size
        return True

    def release(self, number: int) -> None:
        """Stop counting a call, if it was admitted."""
        if number in self._admitted:
            group, size = self._admitted.pop(number)
            self._calls[group] -= 1
            self._bytes[group] -= size

    def exceeded(self, group: Group) -> ResourceExhausted:
        """Return the error for a call that has found no capacity."""
        return ResourceExhausted(
            f"this connection has reached its limit of {self.calls_max} {group} in progress, or "
            f"of {self.bytes_max} bytes in them",
            hint="wait for an answer, or open another connection",
        )

"""Exponential back-off: the pauses between retries or polls, in seconds.

There is no jitter. A caller that must not retry in lockstep with other nodes adds random jitter
itself.
"""

from collections.abc import Iterator
from itertools import count

DOUBLINGS_MAX = 64  # enough to reach any limit, and few enough for a float


def backoff(first: float, longest: float, retries: int) -> float:
    """Return the next pause: ``first``, doubled for each earlier retry, at most ``longest``."""
    return min(first * 2.0 ** min(retries, DOUBLINGS_MAX), longest)


def backoffs(first: float, longest: float) -> Iterator[float]:
    """Yield the pauses of :func:`backoff` in order, without end."""
    return (backoff(first, longest, retries) for retries in count())

"""Exponential back-off: the pauses between retries or polls, in seconds.

Callers that must not retry in step with other nodes multiply a pause by their own random factor.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count

DOUBLINGS_MAX = 64  # enough to reach any limit, and few enough for a float


def backoff(first: float, longest: float, retries: int) -> float:
    """Return the pause after this many earlier ones: ``first``, doubled up to ``longest``."""
    return min(first * 2.0 ** min(retries, DOUBLINGS_MAX), longest)


def backoffs(first: float, longest: float) -> Iterator[float]:
    """Yield the pauses of :func:`backoff` in order, without end."""
    return (backoff(first, longest, retries) for retries in count())

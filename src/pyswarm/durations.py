"""Histograms of durations, for metrics."""

from __future__ import annotations

from math import inf

import attrs

from pyswarm.exports import exported_by

BUCKET_SECONDS = tuple(2**i / 16_000 for i in range(15))
"""Bounds for the work of a disk: 62.5 µs to 1.02 s. One more bucket has the longer times."""

LONG = 24  # the number of buckets for what may take minutes: up to 262 s


@exported_by("pyswarm")
@attrs.frozen
class Histogram:
    """Durations by size. ``counts[i]`` is the number of those below ``bounds[i]`` seconds, but not
    below the previous bound. The last bound is infinite."""

    bounds: tuple[float, ...]
    counts: tuple[int, ...]
    seconds: float
    """The sum of all durations."""

    @property
    def count(self) -> int:
        """The number of durations."""
        return sum(self.counts)

    def quantile(self, share: float) -> float:
        """Return the bound below which ``share`` (0 to 1) of the durations lie; 0.0 for none."""
        left = share * self.count
        for bound, count in zip(self.bounds, self.counts, strict=True):
            left -= count
            if left <= 0 and self.count:
                return bound
        return 0.0


class Durations:
    """Counts durations. ``buckets[i]`` has those below ``2**i`` × 62.5 µs that are in no earlier
    bucket; the last one has all others."""

    __slots__ = ("buckets", "seconds")

    def __init__(self, buckets: int = len(BUCKET_SECONDS) + 1) -> None:
        self.seconds: float = 0.0
        self.buckets: list[int] = [0] * buckets

    def add(self, seconds: float) -> None:
        """Count one duration."""
        self.seconds += seconds
        bucket = int(seconds * 16_000).bit_length()
        self.buckets[bucket if bucket < len(self.buckets) else -1] += 1

    def histogram(self) -> Histogram:
        """Return the current counts."""
        bounds = (*(2**i / 16_000 for i in range(len(self.buckets) - 1)), inf)
        return Histogram(bounds, tuple(self.buckets), self.seconds)

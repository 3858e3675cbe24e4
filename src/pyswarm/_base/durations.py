"""Histograms of durations, for metrics."""

from __future__ import annotations

from math import inf

import attrs

from pyswarm._base.exports import exported_by

BUCKET_SECONDS = tuple(2**i / 16_000 for i in range(15))
"""Bucket bounds for disk latencies: 62.5 µs to 1.02 s. One more bucket counts longer times."""

LONG = 24  # the number of buckets for operations that may take minutes; the last bound is 262 s


@exported_by("pyswarm")
@attrs.frozen
class Histogram:
    """A histogram of durations. ``counts[i]`` is the number of durations below ``bounds[i]``
    seconds, but not below the previous bound. The last bound is infinite."""

    bounds: tuple[float, ...]
    counts: tuple[int, ...]
    seconds: float
    """The sum of all durations."""

    @property
    def count(self) -> int:
        """The number of durations."""
        return sum(self.counts)

    def quantile(self, share: float) -> float:
        """Return the bound below which ``share`` (0 to 1) of the durations lie, or 0.0 if the
        histogram is empty."""
        left = share * self.count
        for bound, count in zip(self.bounds, self.counts, strict=True):
            left -= count
            if left <= 0 and self.count:
                return bound
        return 0.0


class Durations:
    """A mutable histogram. ``buckets[i]`` counts the durations below ``2**i`` × 62.5 µs that are in
    no earlier bucket. The last bucket counts all longer ones."""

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

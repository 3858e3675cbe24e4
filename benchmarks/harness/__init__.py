"""The helpers that benchmarks share.

A benchmark is a module with a ``measure`` function that returns or yields rows, and ends with
``harness.main(measure)``. See :mod:`harness.runner`.
"""

from harness.runner import Row, Unavailable, main, row

__all__ = ["Row", "Unavailable", "main", "row"]

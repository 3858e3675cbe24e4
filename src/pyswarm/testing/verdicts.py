"""What fleets tell the pytest plug-in. The plug-in imports this module in every pytest run, which
is why it is not part of :mod:`pyswarm.testing.placement`."""

from __future__ import annotations

from collections import Counter

FULL_REPORT = "_pyswarm_full_report"
"""The attribute of an ``AssertionError`` that has the details which its message leaves out."""

_passes: Counter[str] = Counter()


def count_pass(*, is_proved: bool) -> None:
    """Count an assertion about a fleet that has passed, for pytest's summary."""
    _passes["proved" if is_proved else "simulated"] += 1


def take_passes() -> dict[str, int]:
    """Return the numbers of proved and simulated passes since the last call."""
    passes = dict(_passes)
    _passes.clear()
    return passes

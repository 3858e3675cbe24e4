"""What the simulator derives from a history's faults, and no swarm in a user's test needs."""

from __future__ import annotations

from collections.abc import Collection

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.sim.faults import Faults

WRONG_YEAR_MAX_S = 20 * 365 * 86_400.0

CONSTANT: dict[str, tuple[str, str, float]] = {
    "losses": ("network", "loss", 0.0),
    "duplicates": ("network", "duplication", 0.0),
    "delays": ("network", "slow", 0.0),
    "stalls": ("disk", "stall", 0.0),
    "rejections": ("executor", "rejects", 0.0),
    "failed-starts": ("executor", "fails_to_start", 0.0),
    "ends": ("executor", "mean_lifetime_s", 0.0),
    "short-logs": ("", "log_entries", 0),
    "skews": ("", "clock_skew_max_s", 0.0),
    "wrong-years": ("", "wrong_year", 0.0),
    "old-versions": ("", "old", 0.0),
}
"""Continuous faults: name → (part, field, the value that turns them off)."""


def clock_offset(faults: Faults, rng: Rng) -> float:
    """Draw the offset of a wall clock."""
    is_wrong_year = faults.wrong_year and rng.chance(faults.wrong_year)
    most = WRONG_YEAR_MAX_S if is_wrong_year else faults.clock_skew_max_s
    return rng.uniform(-most, most)


def hurried(faults: Faults, times: float) -> Faults:
    """Return the faults with events ``times`` times as frequent, and outages shorter by the same
    factor."""
    spans = [name for name in attrs.fields_dict(Faults) if name.endswith(("every_s", "max_s"))]
    spans.remove("clock_skew_max_s")
    return attrs.evolve(faults, **{name: getattr(faults, name) / times for name in spans})


def limited_to(faults: Faults, names: Collection[str]) -> Faults:
    """Turn off each continuous fault (:data:`CONSTANT`) that is not in ``names``."""
    for name, (part, field, none) in CONSTANT.items():
        if name not in names:
            holder = getattr(faults, part) if part else faults
            without = attrs.evolve(holder, **{field: none})
            faults = attrs.evolve(faults, **{part: without}) if part else without
    return faults

"""Old disks and interrupted starts never lose an acknowledged write in silence."""

from __future__ import annotations

import pytest

from unfair_histories import InterruptedStart, OldDisks, covering, scenarios, violations


@pytest.mark.parametrize(
    "scenario",
    [
        OldDisks((3, 3, 3), True, "1", "replaced", 2, "down", "none"),
        OldDisks((3, 3, 4), True, "1", "removed", 2, "down", "none"),
        OldDisks((1, 2, 3), True, "1", "removed", 1, "down", "cut off"),
        InterruptedStart((3, 3), "0", "up", "one has the log", "lost disk"),
        InterruptedStart((3, 3), "default", "none", "one votes", "lost disk"),
    ],
    ids=str,
)
def test_the_invariants_hold(scenario) -> None:
    assert violations(scenario, 1) == []


@pytest.mark.long
def test_the_invariants_hold_for_every_pair_of_circumstances() -> None:
    chosen = enumerate(covering(list(scenarios())))
    assert {one: found for seed, one in chosen if (found := violations(one, seed))} == {}

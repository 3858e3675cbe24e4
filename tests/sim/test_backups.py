"""Swarms that share a backup location have one writer, and restore what they acknowledged."""

from __future__ import annotations

from collections import Counter

import pytest

from support.backup_simulation import BackupSimulation

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seeds", [(0, 41), pytest.param(range(1, 31), marks=pytest.mark.release)])
def test_the_backup_has_one_writer_and_restores_a_prefix(seeds) -> None:
    counts: Counter[str] = Counter()
    for seed in seeds:
        simulation = BackupSimulation(seed)
        assert simulation.run() == [], f"seed {seed}"
        counts.update(simulation.counts)
    assert counts["restores"] and counts["clean stops"] and counts["writes"]

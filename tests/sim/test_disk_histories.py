"""Simulated groups with a state on disk apply every acknowledged command exactly once."""

import pytest

from sim.disk_histories import run_history

pytestmark = pytest.mark.long


@pytest.mark.seeds("seed", range(20), others=pytest.mark.release)
def test_a_history_has_no_violation(seed):
    history = run_history(seed)
    assert not history.violations
    assert history.acknowledged


def test_a_seed_determines_its_history():
    assert run_history(1).sequence == run_history(1).sequence

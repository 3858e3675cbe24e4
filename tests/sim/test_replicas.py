"""A platform deploys, scales and moves replicas: the swarm and its acknowledged writes survive."""

from __future__ import annotations

import pytest

from pyswarm.sim import Simulation


def check(seed: int) -> None:
    simulation = Simulation(seed, workload="replicas")
    assert not simulation.run().violations
    assert simulation.workload.steps_taken and simulation.workload.confirmed


@pytest.mark.seeds("seed", range(2, 4))
def test_the_swarm_survives_a_platform(seed: int) -> None:
    check(seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4, 8))
def test_the_swarm_survives_more_histories(seed: int) -> None:
    check(seed)

"""Replicas form one swarm, whatever the partitions, restarts and lost disks."""

from __future__ import annotations

import pytest

from formation_simulation import FormationSimulation
from pyswarm.node.formation import Formation, NoAnswer, PeerState, Wait


@pytest.mark.parametrize("seeds", [range(40), pytest.param(range(40, 600), marks=pytest.mark.long)])
def test_one_swarm(seeds: range) -> None:
    founded = []
    for seed in seeds:
        simulation = FormationSimulation(seed)
        simulation.run()
        founded.append(simulation.founded)
    assert max(founded) > 1  # some histories lose every disk, and must then found a swarm again


def test_a_peer_that_leaves_the_dns_name_is_still_waited_for() -> None:
    formation = Formation(PeerState("run"), managers=1)
    formation.add_peers(["a", "b"])
    formation.add_peers(["a"])
    assert formation.own.peers == ("a", "b")
    decision = formation.step({"a": formation.own, "b": NoAnswer("unreachable", "timed out")})
    assert isinstance(decision, Wait) and decision.reason.details["peers"] == ["b"]

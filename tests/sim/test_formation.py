"""Replicas form one swarm, whatever the partitions, restarts and lost disks."""

from __future__ import annotations

import pytest

from pyswarm._core.node.formation import (
    FORGET_AFTER_S,
    Formation,
    FoundSwarm,
    NoAnswer,
    PeerState,
    Wait,
)
from support.formation_simulation import FormationSimulation

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    "seeds", [range(40), pytest.param(range(40, 600), marks=pytest.mark.release)]
)
def test_replicas_form_exactly_one_swarm_under_faults(seeds: range) -> None:
    founded = []
    for seed in seeds:
        simulation = FormationSimulation(seed)
        simulation.run()
        founded.append(simulation.founded)
    assert max(founded) > 1  # some histories lose every disk, and must then found a swarm again


SILENT = NoAnswer("unreachable", "timed out")


def test_a_peer_that_leaves_the_dns_name_is_forgotten_only_after_a_while() -> None:
    formation = Formation(PeerState("run"), expect=1)
    formation.list_peers(["a", "b"], 0.0)
    formation.list_peers(["a"], FORGET_AFTER_S - 1)
    decision = formation.step({"a": formation.own, "b": SILENT})
    assert isinstance(decision, Wait) and decision.reason.details["peers"] == ["b"]
    formation.list_peers(["a"], FORGET_AFTER_S)
    assert formation.own.peers == ("a",)


def test_an_unlisted_peer_with_state_is_not_forgotten() -> None:
    formation = Formation(PeerState("run"), expect=1)
    formation.list_peers(["a", "b"], 0.0)
    formation.step({"a": formation.own, "b": PeerState("other", swarm_id="swarm")})
    formation.list_peers(["a"], 10 * FORGET_AFTER_S)
    assert formation.own.peers == ("a", "b")


@pytest.mark.parametrize(
    ("is_first", "other", "founds"),
    [
        (True, SILENT, True),
        (True, PeerState("other", swarm_id="swarm"), False),
        (False, SILENT, False),
        (None, SILENT, False),
    ],
)
def test_only_the_first_of_a_list_founds_without_the_others(
    is_first: bool | None, other: PeerState | NoAnswer, founds: bool
) -> None:
    formation = Formation(PeerState("run"), expect=1)
    formation.list_peers(["a", "b"], 0.0)
    survey = {"a": formation.own, "b": other}
    formation.step(survey, is_first=is_first)
    assert isinstance(formation.step(survey, is_first=is_first), FoundSwarm) is founds

"""Shortcuts by which replicas would found two swarms."""

from __future__ import annotations

from typing import Any

import attrs

from planted.table import Patch, planted
from pyswarm.node.formation import Formation, states_of


@planted("formation", seed=5, finds="one swarm")
def founds_without_the_silent_peers(patch: Patch) -> None:
    """Enough replicas without state found a swarm, although other peers do not answer."""
    obstacle = Formation._obstacle

    def careless(self: Formation, survey: Any, is_first: bool | None) -> Any:
        return obstacle(self, states_of(survey), is_first)

    patch.setattr(Formation, "_obstacle", careless)


@planted("formation", seed=305, finds="one swarm")
def founds_after_one_survey(patch: Patch) -> None:
    """Answers that were given at different times are taken for the state at one instant."""
    patch.setattr(Formation, "_is_confirmed", lambda self, previous: True)


@planted("formation", seed=1236, finds="one swarm")
def ignores_the_peers_of_peers(patch: Patch) -> None:
    """A replica founds a swarm although its peers know a replica that it does not."""
    obstacle = Formation._obstacle

    def credulous(self: Formation, survey: Any, is_first: bool | None) -> Any:
        states = states_of(survey).items()
        agreeing = {addr: attrs.evolve(one, peers=self.own.peers) for addr, one in states}
        return obstacle(self, {**survey, **agreeing}, is_first)

    patch.setattr(Formation, "_obstacle", credulous)

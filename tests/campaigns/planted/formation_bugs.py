"""Shortcuts by which replicas would found two swarms."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs

from campaigns.planted.table import Histories, Patch, Report, planted
from pyswarm._core.node.formation import Formation, states_of
from support.formation_simulation import FormationSimulation

A, B, C, D = (f"10.0.0.{number}" for number in range(1, 5))


class Replicas(FormationSimulation):
    """Four replicas that take their steps when a script says so."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._addrs, self._unlisted, self._refresh_rate = [A, B, C, D], [], 0.0
        self._disks = dict.fromkeys(self._addrs, "")
        self._processes = {addr: self._replica(addr) for addr in self._addrs}

    def begin(self, addr: str, *, unknown: str = "") -> None:
        """Start a replica with an empty disk, up to the first question of its first survey. Its DNS
        answers never list ``unknown``."""
        self._disks[addr], self._processes[addr] = "", self._replica(addr)
        self._unlisted = [unknown]
        self.advance(addr, 2)
        self._unlisted = []

    def advance(self, addr: str, steps: int = 30) -> None:
        """Let one replica run; by default, for long enough to found or join a swarm."""
        for _ in range(steps):
            next(self._processes[addr], None)


def scenario(script: Callable[[Replicas], None]) -> Histories:
    def play(seed: int, patch: Patch, report: Report) -> None:
        replicas = Replicas(seed)
        script(replicas)
        try:
            replicas._step()
        except AssertionError as violation:
            report(violation)

    return Histories(play, is_scripted=True)


@scenario
def two_replicas_cannot_reach_each_other(replicas: Replicas) -> None:
    replicas._cuts |= {(A, B), (B, A)}
    for addr in D, C, B, A:
        replicas.begin(addr)
    replicas.advance(A)
    replicas.advance(B)


@planted(two_replicas_cannot_reach_each_other, finds="one swarm")
def founds_without_the_silent_peers(patch: Patch) -> None:
    """Enough replicas without state found a swarm, although other peers do not answer."""
    bootstrap_error = Formation._bootstrap_error

    def careless(self: Formation, survey: Any, is_first: bool | None) -> Any:
        return bootstrap_error(self, states_of(survey), is_first)

    patch.setattr(Formation, "_bootstrap_error", careless)


@scenario
def a_swarm_moves_during_a_survey(replicas: Replicas) -> None:
    """If A asks D last, it finds every replica empty, although one of them is always a member."""
    replicas._disks[D] = "first"
    for addr in C, B, A:
        replicas.begin(addr)
    replicas.advance(A, 2)
    replicas.advance(B)
    replicas.begin(D)
    replicas.advance(A)


@planted(a_swarm_moves_during_a_survey, finds="one swarm")
def founds_after_one_survey(patch: Patch) -> None:
    """Answers that were given at different times are taken for the state at one instant."""
    patch.setattr(Formation, "_is_confirmed", lambda self, previous: True)


@scenario
def two_replicas_do_not_know_each_other(replicas: Replicas) -> None:
    for addr, unknown in (D, ""), (C, ""), (B, A), (A, B):
        replicas.begin(addr, unknown=unknown)
    replicas.advance(A)
    replicas.advance(B)


@planted(two_replicas_do_not_know_each_other, finds="one swarm")
def ignores_the_peers_of_peers(patch: Patch) -> None:
    """A replica founds a swarm although its peers know a replica that it does not."""
    bootstrap_error = Formation._bootstrap_error

    def credulous(self: Formation, survey: Any, is_first: bool | None) -> Any:
        states = states_of(survey).items()
        agreeing = {addr: attrs.evolve(one, peers=self.own.peers) for addr, one in states}
        return bootstrap_error(self, {**survey, **agreeing}, is_first)

    patch.setattr(Formation, "_bootstrap_error", credulous)

"""Recoveries that overlap leave one swarm."""

from __future__ import annotations

import pytest

from pyswarm.env import Rng
from pyswarm.model.replicas import ReplicaPolicy
from pyswarm.node.inputs import RefuseDisk
from pyswarm.node.manager import RECOVERING
from pyswarm.sim import World
from pyswarm.sim.replica_set import ReplicaSet, is_ready


@pytest.mark.parametrize("apart_s", [0.0, 0.4, 1.2])
def test_only_one_of_two_chosen_survivors_becomes_the_only_voter(apart_s) -> None:
    world = World(1)
    replicas = ReplicaSet(world, Rng(1), ReplicaPolicy(5, 5, True), 0.0)
    first, second, *lost = hosts = [replicas.add() for _ in range(5)]
    assert world.run_until(lambda: all(map(is_ready, hosts)), 20)
    world.run(1.0)
    for host in lost:
        replicas.delete(host)
    world.run(3.0)
    recovered = []
    world.recovered = lambda host, version: recovered.append(host)

    # An operator has repeated the call while the first survivor did not answer.
    world.send_input(first, RefuseDisk(RECOVERING))
    world.run(apart_s)
    world.send_input(second, RefuseDisk(RECOVERING))

    assert world.run_until(lambda: is_ready(first) and is_ready(second), 30)
    assert len(recovered) == 1
    assert len(first.set_aside + second.set_aside) == 1

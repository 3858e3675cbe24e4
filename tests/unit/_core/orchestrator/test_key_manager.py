"""The key of encrypted networks is rotated every twelve hours while any such network exists."""

from __future__ import annotations

from pyswarm._core.orchestrator.key_manager import INTERVAL_S, KeyManager
from support.reconciler_harness import WHY, ReconcilerHarness


def test_the_secret_is_replaced_while_there_are_encrypted_networks() -> None:
    world = ReconcilerHarness(reconcilers=[KeyManager], ingress=False)
    world.network("plain")
    world.run(3 * INTERVAL_S)
    assert world.store.swarm.network_key_clock == 0
    network = world.network("bank", driver_options={"encrypted": ""})
    numbers = []
    for _ in range(3):
        numbers.append(world.store.swarm.network_key_clock)
        world.run(INTERVAL_S)
    assert numbers == [numbers[0], numbers[0] + 1, numbers[0] + 2]
    world.turn(lambda tx: tx.delete("network", network.id, WHY))
    last = world.store.swarm.network_key_clock
    world.run(2 * INTERVAL_S)
    assert world.store.swarm.network_key_clock == last

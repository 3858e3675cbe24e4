"""A step of the combined histories in which an operator demotes a replica and promotes it again."""

from __future__ import annotations

from collections.abc import Callable

from pyswarm._base.env import Rng
from pyswarm._core.node.rights import role_for
from pyswarm._core.sim.steps import Steps, pause
from pyswarm._core.sim.workloads.services import node_update
from pyswarm._core.sim.world import SimulatedHost, World
from pyswarm.model import Role

RETRY_S = 0.5  # how long the operator waits before repeating a request
DOWN_MAX_S = 2.0  # the longest time for which a host that crashes between the requests stays down


def demote_and_promote(
    world: World, voters: list[SimulatedHost], start: Callable[[SimulatedHost], None], rng: Rng
) -> Steps:
    """Take the manager role from one of the voters, perhaps the leader, and give it back. Any voter
    may crash in between, and so miss the promotion."""
    node_id = rng.choice(voters).node_id
    yield from _change_role(world, node_id, Role.WORKER)
    yield from pause(world, rng.choice((0.0, 0.0, 1.0)))
    if rng.chance(0.7):
        victim = rng.choice(voters)
        world.crash(victim)
        life = victim.life

        def restart() -> None:
            if victim.life == life and victim.can_start:
                start(victim)

        world.at(rng.uniform(0.0, DOWN_MAX_S), restart)
    yield from _change_role(world, node_id, Role.MANAGER)
    world.noted("role changes", node_id)


def _change_role(world: World, node_id: str, role: Role) -> Steps:
    """Request a role until the leader would issue certificates for it, or the node is gone. A
    replica that has missed its demotion may replace its node, since it cannot drop its log."""
    while any(host.node_id == node_id for host in world.hosts.values()):
        leader = world.leader()
        if leader is not None and leader.machine is not None:
            node = leader.machine.store.node(node_id)
            if node is None or role_for(node) is role:
                return
            world.request(leader, node_update(node, desired_role=role), lambda *_: None)
        yield from pause(world, RETRY_S)

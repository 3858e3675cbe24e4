"""Rolling updates of services that have more replicas than fit."""

from __future__ import annotations

import pytest

from pyswarm.model import (
    Availability,
    IPAMConfig,
    IPAMOptions,
    NetworkAttachmentConfig,
    Placement,
    PortConfig,
    PublishMode,
    TaskState,
    UpdateConfig,
    UpdateState,
)
from support.reconciler_harness import ReconcilerHarness, make_spec

WEB = "service-web"
QUICK = UpdateConfig(monitor=1.0)
ONE_PER_NODE = Placement(max_replicas=1)


def running(world: ReconcilerHarness) -> list[str]:
    return sorted(task.spec.container.image for task in world.live(WEB))


def fewest_running(world: ReconcilerHarness, seconds: int) -> int:
    counts = []
    for _ in range(4 * seconds):
        world.run(0.25)
        counts.append(len(running(world)))
    return min(counts)


@pytest.mark.parametrize("scarce", ["nodes", "host ports", "addresses"])
def test_waiting_slots_do_not_hold_up_running_ones(scarce: str) -> None:
    world = ReconcilerHarness(4)
    ipam = IPAMOptions(configs=(IPAMConfig("192.168.0.0/28"),))
    needs = {
        "nodes": {"placement": ONE_PER_NODE},
        "host ports": {"ports": [PortConfig(80, 80, publish_mode=PublishMode.HOST)]},
        "addresses": {"networks": (NetworkAttachmentConfig(world.network("n", ipam=ipam).id),)},
    }[scarce]
    world.create(make_spec(replicas=14, update=QUICK, **needs))
    world.run(2)
    world.node(world.tasks(WEB, slot=1)[0].node_id, availability=Availability.DRAIN)
    world.run(3)
    before = len(running(world))
    assert 3 <= before < 14
    world.change(WEB, image="app:2")
    assert fewest_running(world, 16) == before - 1, "one slot at a time"
    assert running(world) == ["app:2"] * before
    assert world.status(WEB).state is UpdateState.COMPLETED
    waiting = [*world.live(WEB, TaskState.NEW), *world.live(WEB, TaskState.PENDING)]
    assert [task.spec.container.image for task in waiting] == ["app:2"] * (14 - before)


def test_a_spec_that_fits_nowhere_stops_only_its_first_slot() -> None:
    world = ReconcilerHarness(3)
    world.create(make_spec(replicas=50, update=QUICK, placement=ONE_PER_NODE))
    world.run(2)
    world.change(WEB, image="app:2", placement=Placement(constraints=("node.labels.gpu==yes",)))
    world.run(30)
    assert running(world) == ["app:1"] * 2
    world.rollback(WEB)
    world.run(30)
    assert running(world) == ["app:1"] * 3


def test_a_drain_during_the_update_does_not_stall_it() -> None:
    world = ReconcilerHarness(3)
    port = PortConfig(80, 80, publish_mode=PublishMode.HOST)
    world.create(make_spec(replicas=3, update=QUICK, ports=[port]))
    world.run(2)
    world.change(WEB, image="app:2")
    world.node(world.tasks(WEB, slot=1)[0].node_id, availability=Availability.DRAIN)
    world.run(10)
    assert running(world) == ["app:2"] * 2
    assert world.status(WEB).state is UpdateState.COMPLETED


def test_an_update_of_only_waiting_slots_is_still_monitored() -> None:
    world = ReconcilerHarness(3)
    world.create(
        make_spec(replicas=3, update=QUICK, placement=Placement(("node.labels.gpu==yes",)))
    )
    world.change(WEB, image="app:2", placement=Placement())
    world.report(world.tasks(WEB, slot=1)[-1], TaskState.REJECTED, "No such image")
    assert world.status(WEB).state is UpdateState.PAUSED

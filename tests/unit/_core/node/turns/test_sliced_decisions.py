"""A large decision is made in slices, so the node stays responsive, and commits at once."""

from __future__ import annotations

from pyswarm._core.node import Wake
from pyswarm.errors import InvalidArgument, Unavailable
from pyswarm.model import service_spec
from pyswarm.model.requests import CreateService, Together
from support.stepped_cluster import SteppedCluster


def stack(count: int, *more: CreateService) -> Together:
    names = [f"web-{number}" for number in range(count)]
    return Together((*[CreateService(service_spec(name, image="web")) for name in names], *more))


def test_a_stack_is_decided_in_slices_and_committed_at_once() -> None:
    cluster = SteppedCluster.formed(1)
    leader = cluster["m1"]
    large = cluster.send("m1", stack(500))
    assert leader.is_deciding
    small = cluster.send("m1", CreateService(service_spec("late", image="web")))
    assert not list(leader.store.services()), "readers see settled state only"
    slices = 0
    while leader.is_deciding:
        assert leader.node.wake_at() <= cluster.now, "the next slice is due at once"
        cluster.step("m1", Wake(cluster.wall(leader)))
        slices += 1
    assert slices > 10
    cluster.pump()
    assert [leader.replies[token][1] for token in (large, small)] == [None, None]
    made = [
        (kinds.count("service"), kinds.count("task"))
        for commit in leader.commits
        if "service" in (kinds := [one.kind for one in commit.changes if one.old is None])
    ]
    assert made == [(500, 500), (1, 1)], "what came meanwhile had its own turn"
    cluster.check()


def test_a_step_that_is_refused_late_leaves_nothing_of_the_earlier_slices() -> None:
    cluster = SteppedCluster.formed(1)
    bad = CreateService(service_spec("-", image="web"))
    token = cluster.send("m1", stack(100, bad))
    assert cluster["m1"].is_deciding
    cluster.pump()
    assert isinstance(cluster["m1"].replies[token][1], InvalidArgument)
    assert not list(cluster["m1"].store.services())
    cluster.check()


def test_a_leader_that_steps_down_between_slices_has_applied_nothing() -> None:
    cluster = SteppedCluster.formed(3)
    leader = next(one for one in cluster.hosts.values() if one.leads)
    token = cluster.send(leader.name, stack(500))
    assert leader.is_deciding
    leader.node.manager.resign("a test")
    leader.node.manager.replica.step_down()
    cluster.step(leader.name, Wake(cluster.wall(leader)))
    error = leader.replies[token][1]
    assert isinstance(error, Unavailable)
    assert error.details["outcome"] == "not_applied"

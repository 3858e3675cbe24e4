"""A large decision is made in slices, so the node stays responsive, and commits at once."""

from __future__ import annotations

from pyswarm.errors import InvalidArgument, Unavailable
from pyswarm.model import service_spec
from pyswarm.model.requests import CreateService, Together
from pyswarm.node import Wake
from unit.node.stepped_cluster import Bench


def stack(count: int, *more: CreateService) -> Together:
    names = [f"web-{number}" for number in range(count)]
    return Together((*[CreateService(service_spec(name, image="web")) for name in names], *more))


def test_a_stack_is_decided_in_slices_and_committed_at_once() -> None:
    bench = Bench.formed(1)
    leader = bench["m1"]
    large = bench.send("m1", stack(500))
    assert leader.is_deciding
    small = bench.send("m1", CreateService(service_spec("late", image="web")))
    assert not list(leader.store.services()), "readers see settled state only"
    slices = 0
    while leader.is_deciding:
        assert leader.node.wake_at() <= bench.now, "the next slice is due at once"
        bench.step("m1", Wake(bench.wall(leader)))
        slices += 1
    assert slices > 10
    bench.pump()
    assert [leader.replies[token][1] for token in (large, small)] == [None, None]
    made = [
        (kinds.count("service"), kinds.count("task"))
        for commit in leader.commits
        if "service" in (kinds := [one.kind for one in commit.changes if one.old is None])
    ]
    assert made == [(500, 500), (1, 1)], "what came meanwhile had its own turn"
    bench.check()


def test_a_step_that_is_refused_late_leaves_nothing_of_the_earlier_slices() -> None:
    bench = Bench.formed(1)
    bad = CreateService(service_spec("-", image="web"))
    token = bench.send("m1", stack(100, bad))
    assert bench["m1"].is_deciding
    bench.pump()
    assert isinstance(bench["m1"].replies[token][1], InvalidArgument)
    assert not list(bench["m1"].store.services())
    bench.check()


def test_a_leader_that_steps_down_between_slices_has_applied_nothing() -> None:
    bench = Bench.formed(3)
    leader = next(one for one in bench.stations.values() if one.leads)
    token = bench.send(leader.name, stack(500))
    assert leader.is_deciding
    leader.node.manager.resign("a test")
    leader.node.manager.replica.step_down()
    bench.step(leader.name, Wake(bench.wall(leader)))
    error = leader.replies[token][1]
    assert isinstance(error, Unavailable)
    assert error.details["outcome"] == "not_applied"

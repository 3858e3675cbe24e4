"""A leader is lost at every point of a turn, and each request is applied once and atomically."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm._core.node.base.inputs import Wake
from pyswarm.errors import InvalidArgument, SwarmError, Unavailable
from pyswarm.model import TaskState, service_spec
from pyswarm.model.requests import CreateService, UpdateService
from support.stepped_cluster import Packet, SteppedCluster, SteppedHost, is_append

WEB = CreateService(service_spec("web", image="web", replicas=2))


def is_vote_of(name: str, packet: Packet) -> bool:
    return packet.sender == name and type(getattr(packet.message, "message", None)).__name__ in (
        "VoteRequest",
    )


def assert_unknown(error: SwarmError) -> None:
    assert isinstance(error, Unavailable)
    assert error.outcome == "unknown"
    assert "same request id" in error.hint


def assert_applied_once(cluster: SteppedCluster, request_id: str, body: Any = WEB) -> Any:
    """Retry a request twice with the same id, and check that all managers have one service."""
    leader = cluster.settle()
    first = cluster.ask(leader.name, body, request_id)
    again = cluster.ask("m3" if leader.name != "m3" else "m2", body, request_id)
    cluster.settle()
    assert again.id == first.id
    for host in cluster.managers():
        store = host.store
        assert [one.id for one in store.services()] == [first.id]
        assert len(store.tasks_of_service(first.id)) == 2
        assert store.get("request", request_id) is not None
    cluster.check()
    return first


def assert_resigned(old: SteppedHost, leadership: Any, reconcilers: list[Any]) -> None:
    """Check that the former leader has dropped its leadership state and its reconcilers."""
    assert old.leadership is not leadership
    if old.leadership is not None:
        assert not any(one is other for one in old.leadership.reconcilers for other in reconcilers)


@pytest.fixture
def cluster() -> SteppedCluster:
    return SteppedCluster.formed(3)


def test_queued_requests_are_told_that_they_were_not_applied(cluster: SteppedCluster) -> None:
    cluster.is_lost = is_append
    first = cluster.send("m1", WEB, "first")
    waiting = cluster.send(
        "m1", CreateService(service_spec("late", image="late", replicas=1)), "waiting"
    )
    cluster.cut_off("m1")
    assert_unknown(cluster.error("m1", first))
    error = cluster.error("m1", waiting)
    assert isinstance(error, Unavailable)
    assert error.outcome == "not_applied"
    cluster.new_leader(besides="m1")
    assert_applied_once(cluster, "first")


def test_request_decided_but_not_proposed_is_not_applied(
    cluster: SteppedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = cluster["m1"]
    leadership, reconcilers = leader.leadership, leader.leadership.reconcilers
    version = leader.store.version

    def propose(replica: Any, data: bytes) -> int:
        raise Unavailable("raft: this member is not the leader")

    with monkeypatch.context() as patch:
        patch.setattr(type(leader.node.manager.replica), "propose", propose)
        token = cluster.send("m1", WEB, "r")
        assert_unknown(cluster.error("m1", token))
    assert leader.store.version == version
    assert not list(leader.store.services())
    assert_resigned(leader, leadership, reconcilers)
    assert_applied_once(cluster, "r")


def test_leadership_lost_at_a_tick_opens_no_turn(cluster: SteppedCluster) -> None:
    """Work may be due at the same tick at which the replica steps down."""
    leader = cluster["m1"]
    leadership, replica = leader.leadership, leader.node.manager.replica
    told: list[Any] = []
    leadership.submit_internal(WEB, lambda written, error: told.append(error))
    replica.step_down()
    cluster.step("m1", Wake(cluster.wall(leader)))
    assert not [event for event in leader.events if event.event == "turn.failed"]
    assert leader.leadership is not leadership
    (error,) = told
    assert isinstance(error, Unavailable)
    assert error.outcome == "not_applied"
    cluster.settle()
    cluster.check()


def test_suspended_follower_does_not_consider_its_peers_unreachable(
    cluster: SteppedCluster,
) -> None:
    """Otherwise it would reject commands at once, as if the quorum were lost."""
    cluster.crash("m1")
    follower = cluster["m2"]
    cluster.now += 10.0
    cluster.step("m2", Wake(cluster.wall(follower)))
    assert follower.node.manager.no_leader_error().details["reachable"] == 3
    cluster.cut_off("m2")
    cluster.wait(3.0)
    assert follower.node.manager.no_leader_error().details["reachable"] == 1


@pytest.mark.parametrize("synced", [False, True], ids=["proposed", "persisted locally"])
@pytest.mark.parametrize("crashes", [False, True], ids=["cut off", "crashed"])
def test_entry_proposed_but_not_replicated_is_discarded(
    cluster: SteppedCluster, synced: bool, crashes: bool
) -> None:
    """The entry is only in the old leader's log, so the other managers continue without it."""
    leader = cluster["m1"]
    leadership, reconcilers = leader.leadership, leader.leadership.reconcilers
    leader.is_disk_held = not synced
    cluster.is_lost = is_append
    token = cluster.send("m1", WEB, "r")
    cluster.pump()
    assert leadership._turn is not None
    assert bool(leader.unsynced) is not synced
    assert not list(leader.store.services()), "readers see settled state only"
    if crashes:
        cluster.crash("m1")
        cluster.is_lost = lambda packet: False
    else:
        cluster.cut_off("m1")
    new = cluster.new_leader(besides="m1")
    assert not list(new.store.services())
    if crashes:
        leader.is_disk_held = False
        cluster.start("m1")
    else:
        assert_unknown(cluster.error("m1", token))
        assert_resigned(leader, leadership, reconcilers)
    first = assert_applied_once(cluster, "r")
    assert first.version > leadership.term, "written by the new leader"


def test_locally_persisted_entry_commits_once_after_reelection(cluster: SteppedCluster) -> None:
    """The leader steps down with the entry in its log, and commits it in its next term."""
    leader = cluster["m1"]
    leadership, reconcilers = leader.leadership, leader.leadership.reconcilers
    cluster.is_lost = is_append
    token = cluster.send("m1", WEB, "r")
    cluster.pump()
    leader.node.manager.replica.step_down()
    cluster.is_lost = lambda packet: is_vote_of("m2", packet) or is_vote_of("m3", packet)
    assert_unknown(cluster.error("m1", token))
    cluster.wait_until(lambda: leader.leads)
    assert leader.leadership.term > leadership.term
    assert_resigned(leader, leadership, reconcilers)
    cluster.wait_until(lambda: bool(list(leader.store.services())))
    version = next(leader.store.services()).version
    assert assert_applied_once(cluster, "r").version >= version


def test_entry_replicated_to_one_follower_is_applied_once(cluster: SteppedCluster) -> None:
    """Only that follower can win now; it commits the entry, and a retry finds the record."""
    leader = cluster["m1"]
    cluster.is_lost = lambda packet: is_append(packet) and packet.to == "m3"
    cluster.is_held = lambda packet: packet.to == "m1"
    token = cluster.send("m1", WEB, "r")
    cluster.pump()
    cluster.is_held = lambda packet: False
    cluster.cut_off("m1")
    new = cluster.new_leader(besides="m1")
    assert new.name == "m2"
    [service] = new.store.services()
    assert_unknown(cluster.error("m1", token))
    assert not list(leader.store.services())
    again = cluster.ask("m2", WEB, "r")
    assert again.id == service.id
    assert assert_applied_once(cluster, "r").id == service.id


def test_entry_committed_without_the_leader_knowing_is_applied_once(
    cluster: SteppedCluster,
) -> None:
    leader = cluster["m1"]
    cluster.is_held = lambda packet: packet.to == "m1"
    token = cluster.send("m1", WEB, "r")
    cluster.pump()
    assert not list(leader.store.services())
    cluster.is_held = lambda packet: False
    cluster.cut_off("m1")
    new = cluster.new_leader(besides="m1")
    [service] = new.store.services()
    assert_unknown(cluster.error("m1", token))
    assert assert_applied_once(cluster, "r").id == service.id
    assert len([one for one in leader.commits if one.version == service.version]) <= 1


def test_retry_after_a_lost_answer_is_applied_once(cluster: SteppedCluster) -> None:
    """The follower's caller is told that the outcome is unknown; a retry finds it done."""
    cluster.is_lost = lambda packet: packet.to == "m3"
    token = cluster.send("m3", WEB, "r")
    cluster.pump()
    [service] = cluster["m1"].store.services()
    cluster.crash("m1")
    assert_unknown(cluster.error("m3", token))
    cluster.is_lost = lambda packet: False
    cluster.new_leader(besides="m1")
    cluster.start("m1")
    assert assert_applied_once(cluster, "r").id == service.id


def test_a_refusal_is_remembered_across_leaders(cluster: SteppedCluster) -> None:
    """A request id keeps its first outcome, even if the state has changed since."""
    stale = UpdateService("nosuchservice", 1, service_spec("web", image="web"))
    token = cluster.send("m1", stale, "r")
    first = cluster.error("m1", token)
    cluster.cut_off("m1")
    new = cluster.new_leader(besides="m1")
    second = cluster.error(new.name, cluster.send(new.name, stale, "r"))
    assert type(second) is type(first)
    assert str(second) == str(first)
    bad = CreateService(service_spec("web", image="web", replicas=1))
    third = cluster.error(new.name, cluster.send(new.name, bad, "r"))
    assert str(third) == str(first), "the id decides, not what is asked"


def test_a_refused_request_leaves_nothing_but_its_record(cluster: SteppedCluster) -> None:
    leader = cluster["m1"]

    def contents() -> dict[str, int]:
        kinds = ("service", "task", "network", "secret", "config", "node")
        return {kind: leader.store.count(kind) for kind in kinds}

    before, records = contents(), leader.store.count("request")
    bad = CreateService(service_spec("web!", image="web", replicas=3))
    assert isinstance(cluster.error("m1", cluster.send("m1", bad, "r")), InvalidArgument)
    assert contents() == before
    assert leader.store.count("request") == records + 1
    cluster.settle()
    cluster.check()


def test_a_new_leader_knows_nothing_of_anyone_until_they_report(cluster: SteppedCluster) -> None:
    cluster.ask("m1", WEB)
    cluster.settle()
    cluster.crash("m1")
    new = cluster.new_leader(besides="m1")
    crashed = new.store.node("node-m1")
    assert crashed is not None
    assert str(crashed.state) == "unknown"
    assert crashed.message.startswith('Node moved to "unknown" state due to leadership change')
    cluster.wait(40.0)
    crashed = new.store.node("node-m1")
    assert crashed is not None
    assert (str(crashed.state), crashed.message) == (
        "down",
        'heartbeat failure for node in "unknown" state',
    )
    running = [t for t in new.store.tasks() if t.state is TaskState.RUNNING and t.node_id]
    wanted = [t for t in running if t.desired_state is TaskState.RUNNING]
    assert len(wanted) == 2
    assert all(task.node_id != "node-m1" for task in wanted)


def test_cluster_time_never_goes_back_whatever_wall_clocks_say() -> None:
    cluster = SteppedCluster()
    cluster.found("m1")
    for number, skew in ((2, -500.0), (3, -1000.0)):
        cluster.add(f"m{number}").skew_s = skew
    for number in (2, 3):
        cluster.join(f"m{number}", "SWMTKN-1-manager")
    cluster.wait_until(lambda: cluster.is_formed(3))
    cluster.ask("m1", WEB)
    cluster.settle()
    cluster.cut_off("m1")
    new = cluster.new_leader(besides="m1")
    cluster.wait(5.0)
    cluster.ask(new.name, CreateService(service_spec("late", image="late")))
    cluster.settle()
    for host in cluster.managers():
        stamps = [commit.stamp for commit in host.commits]
        assert stamps == sorted(stamps)
    late = new.store.by_name("service", "late")
    web = new.store.by_name("service", "web")
    assert late.created_at >= web.created_at + 5.0

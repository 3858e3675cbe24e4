"""Joining, leaving, promotion and demotion, and the Raft membership changes that follow."""

from __future__ import annotations

from math import nextafter

import pytest

from pyswarm._core.agent.events import Tick
from pyswarm._core.node import FromPeer
from pyswarm._core.node.base.calls import HandOver, Leave
from pyswarm._core.node.base.messages import JoinReply, RaftPacket
from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.model import NodeSpec, NodeState, Role, SwarmSpec, replace, service_spec
from pyswarm.model.requests import CreateService, LeaveNode, RemoveNode, UpdateNode
from pyswarm.model.session import SessionRefused
from pyswarm.raft import Role as RaftRole
from support.stepped_cluster import MANAGER_TOKEN, WORKER_TOKEN, Packet, SteppedCluster


def voters(cluster: SteppedCluster) -> int:
    leader = cluster.leader()
    assert leader is not None
    return len(leader.node.manager.replica.configuration.voters)


def set_role(cluster: SteppedCluster, name: str, role: Role, *, via: str = "") -> None:
    leader = cluster.leader()
    assert leader is not None
    node = leader.store.node(cluster[name].node.node_id)
    assert node is not None
    spec = replace(node.spec, desired_role=role)
    cluster.ask(via or leader.name, UpdateNode(node.id, node.version, spec))


def wait_for_voters(cluster: SteppedCluster, number: int) -> None:
    cluster.wait_until(lambda: cluster.leader() is not None and voters(cluster) == number)
    cluster.settle()


# -- joining


@pytest.mark.parametrize("via", ["m1", "m2"])
def test_a_wrong_token_is_refused_wherever_it_is_shown(via: str) -> None:
    cluster = SteppedCluster.formed(2)
    cluster.add("x")
    cluster.ask_to_join("x", "SWMTKN-1-wrong", via=via)
    cluster.wait_until(lambda: "x" in cluster.joins)
    error = cluster.joins["x"].error
    assert isinstance(error, InvalidArgument)
    assert str(error) == "A valid join token is necessary to join this cluster"
    assert cluster["m1"].store.count("node") == 2


def test_joining_twice_with_one_request_id_makes_one_node() -> None:
    cluster = SteppedCluster.formed(1)
    cluster.add("w1")
    answers: list[JoinReply] = []
    for _ in range(2):
        cluster.ask_to_join("w1", WORKER_TOKEN, via="m1", request_id="join once")
        cluster.wait_until(lambda: "w1" in cluster.joins)
        answers.append(cluster.joins["w1"])
    assert answers[0].node_id == answers[1].node_id
    assert answers[0].role is Role.WORKER
    assert answers[0].swarm_id == "swarm"
    assert cluster["m1"].store.count("node") == 2


def test_joining_through_a_worker_is_refused() -> None:
    cluster = SteppedCluster.formed(1, 1)
    cluster.add("x")
    cluster.ask_to_join("x", WORKER_TOKEN, via="w1")
    cluster.wait_until(lambda: "x" in cluster.joins)
    assert isinstance(cluster.joins["x"].error, FailedPrecondition)


def test_joining_manager_becomes_a_raft_member() -> None:
    cluster = SteppedCluster.formed(3)
    store = cluster["m1"].store
    members = {}
    for node in store.nodes():
        assert node.role is Role.MANAGER
        assert node.manager is not None
        members[node.manager.member_id] = node.manager.addr
    assert members == {1: "m1", 2: "m2", 3: "m3"}
    assert all(one.identity.role is Role.MANAGER for one in cluster.managers())
    cluster.check()


# -- promoting and demoting


def test_promotion_and_demotion_change_role_and_membership() -> None:
    cluster = SteppedCluster.formed(1, 2)
    for name in ("w1", "w2"):
        set_role(cluster, name, Role.MANAGER)
    wait_for_voters(cluster, 3)
    assert cluster["w1"].identity.role is Role.MANAGER
    assert cluster.ask("w2", CreateService(service_spec("web", image="web")))
    cluster.settle()
    cluster.check()
    set_role(cluster, "w1", Role.WORKER)
    wait_for_voters(cluster, 2)
    cluster.wait_until(lambda: cluster["w1"].node.manager is None)
    assert cluster["w1"].identity.role is Role.WORKER
    assert cluster["w1"].disk.record.member_id == 0
    leader = cluster.settle()
    node = leader.store.node(cluster["w1"].node.node_id)
    assert node is not None
    assert (node.role, node.manager, node.state) == (Role.WORKER, None, NodeState.READY)
    cluster.check()


def test_promoted_again_a_node_gets_a_new_raft_id() -> None:
    cluster = SteppedCluster.formed(3)
    set_role(cluster, "m3", Role.WORKER)
    wait_for_voters(cluster, 2)
    cluster.wait_until(lambda: cluster["m3"].node.manager is None)
    set_role(cluster, "m3", Role.MANAGER)
    wait_for_voters(cluster, 3)
    cluster.wait_until(lambda: cluster["m3"].node.manager is not None)
    assert cluster["m3"].node.manager.replica.id == 4, "ids are never given twice"
    cluster.settle()
    cluster.check()


@pytest.mark.parametrize("managers", [2, 3])
def test_demoted_leader_hands_over_and_becomes_a_worker(managers: int) -> None:
    """The leader commits its own removal from Raft, and then another manager takes over."""
    cluster = SteppedCluster.formed(managers)
    set_role(cluster, "m1", Role.WORKER, via="m2")
    new = cluster.new_leader(besides="m1")
    cluster.wait_until(lambda: cluster["m1"].node.manager is None)
    leader = cluster.settle()
    assert leader.name == new.name
    assert voters(cluster) == managers - 1
    node = leader.store.node("node-m1")
    assert node is not None
    assert (node.role, node.manager) == (Role.WORKER, None)
    assert cluster["m1"].identity.role is Role.WORKER
    assert cluster.ask(leader.name, CreateService(service_spec("web", image="web")))
    cluster.wait(20.0)
    assert leader.store.node("node-m1").state is NodeState.READY, "its agent found the new leader"
    cluster.settle()
    cluster.check()


def test_requests_of_a_leader_that_demotes_itself_are_answered() -> None:
    cluster = SteppedCluster.formed(3)
    node = cluster["m1"].store.node("node-m1")
    assert node is not None
    spec = replace(node.spec, desired_role=Role.WORKER)
    tokens = [cluster.send("m1", UpdateNode(node.id, node.version, spec))]
    tokens += [
        cluster.send("m1", CreateService(service_spec(f"s{n}", image="web"))) for n in range(5)
    ]
    answers = [cluster.answer("m1", token) for token in tokens]
    assert answers[0][1] is None
    leader = cluster.settle()
    done = [value.id for value, error in answers[1:] if error is None]
    assert all(leader.store.service(id) is not None for id in done)
    assert leader.store.count("service") == len(done)


def test_the_last_manager_cannot_be_demoted() -> None:
    cluster = SteppedCluster.formed(1, 1)
    with pytest.raises(FailedPrecondition) as caught:
        set_role(cluster, "m1", Role.WORKER)
    assert str(caught.value) == "attempting to demote the last manager of the swarm"
    assert cluster["m1"].leads


def test_a_demoted_last_voter_serves_until_its_successor_has_caught_up() -> None:
    """Its removal is refused for now, which must not make it probe the members in every step."""
    cluster = SteppedCluster.formed(1, 1)
    cluster.crash("w1")
    node = next(one for one in cluster["m1"].store.nodes() if one.id != "node-m1")
    cluster.ask("m1", UpdateNode(node.id, node.version, NodeSpec(desired_role=Role.MANAGER)))
    cluster.wait(1.0)
    set_role(cluster, "m1", Role.WORKER)
    cluster.wait(3.0)
    machine = cluster["m1"].node
    machine.step(cluster.now, Tick())
    assert not machine.step(cluster.now, Tick())
    assert cluster.ask("m1", CreateService(service_spec("web", image="web")))
    cluster.start("w1")
    cluster.wait_until(lambda: cluster["m1"].node.manager is None)
    assert cluster.settle().name == "w1"
    assert cluster["w1"].store.count("service") == 1


def test_a_promoted_node_that_is_away_does_not_vote() -> None:
    """A learner that never catches up blocks nothing, and can be demoted again."""
    cluster = SteppedCluster.formed(1, 1)
    cluster.crash("w1")
    leader = cluster["m1"]
    node = next(one for one in leader.store.nodes() if one.id != "node-m1")
    spec = replace(node.spec, desired_role=Role.MANAGER)
    cluster.ask("m1", UpdateNode(node.id, node.version, spec))
    cluster.wait(3.0)
    configuration = leader.node.manager.replica.configuration
    assert [member.voter for member in configuration.members] == [True, False]
    assert cluster.ask("m1", CreateService(service_spec("web", image="web")))
    node = leader.store.node(node.id)
    assert node is not None
    spec = replace(node.spec, desired_role=Role.WORKER)
    cluster.ask("m1", UpdateNode(node.id, node.version, spec))
    cluster.wait(1.0)
    assert len(leader.node.manager.replica.configuration.members) == 1
    cluster.start("w1")
    cluster.wait(20.0)
    assert cluster["w1"].node.manager is None
    assert leader.store.node(node.id).state is NodeState.READY


# -- leaving


def test_a_worker_leaves_and_is_removed() -> None:
    cluster = SteppedCluster.formed(1, 1)
    leader = cluster["m1"]
    id = cluster["w1"].node.node_id
    text = f"node {id} is not down and can't be removed"
    with pytest.raises(FailedPrecondition) as caught:
        cluster.ask("m1", RemoveNode(id))
    assert str(caught.value) == text
    cluster.ask("m1", LeaveNode(id))
    node = leader.store.node(id)
    assert node is not None
    assert (node.state, node.message) == (NodeState.DOWN, "node left the swarm")
    cluster.ask("m1", RemoveNode(id))
    assert leader.store.node(id) is None
    cluster.wait(20.0)
    assert id not in leader.leadership.dispatcher.session_ids()


def test_leaving_manager_gives_up_its_raft_membership() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.ask("m2", LeaveNode(cluster["m3"].node.node_id, True))
    wait_for_voters(cluster, 2)
    cluster.wait_until(lambda: cluster["m3"].node.manager is None)
    leader = cluster.settle()
    left = leader.store.node(cluster["m3"].node.node_id)
    assert (left.left_seat, left.role, left.manager) == (True, Role.WORKER, None)
    assert left.spec.desired_role is Role.MANAGER
    spec = replace(left.spec, desired_role=Role.WORKER)
    cluster.ask(leader.name, UpdateNode(left.id, left.version, spec))
    cluster.ask(leader.name, RemoveNode(left.id))
    cluster.settle()
    cluster.check()


def test_a_removed_node_cannot_come_back() -> None:
    cluster = SteppedCluster.formed(1, 1)
    id = cluster["w1"].node.node_id
    cluster.crash("w1")
    cluster.ask("m1", RemoveNode(id, True))
    cluster.start("w1")
    cluster.wait(10.0)
    assert cluster["m1"].store.node(id) is None
    assert id not in cluster["m1"].leadership.dispatcher.session_ids()


def test_a_leader_that_stops_hands_over() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.settle()
    before = cluster.now
    cluster.stop("m1")
    new = cluster.new_leader(besides="m1")
    assert cluster.now - before < 0.5, "nobody waits for an election timeout"
    cluster.wait_until(lambda: cluster["m1"].halted == "stopped")
    assert new.node.manager.replica.role is RaftRole.LEADER
    assert cluster.ask(new.name, CreateService(service_spec("web", image="web")))


def test_a_member_joins_by_snapshot() -> None:
    spec = SwarmSpec()
    raft = replace(spec.raft, snapshot_interval=5, log_entries_for_slow_followers=0)
    cluster = SteppedCluster.formed(1, spec=replace(spec, raft=raft))
    for number in range(12):
        cluster.ask("m1", CreateService(service_spec(f"s{number}", image="web")))
    assert any(one.event == "log.compacted" for one in cluster["m1"].events)
    cluster.join("m2", MANAGER_TOKEN)
    wait_for_voters(cluster, 2)
    assert cluster["m2"].store.count("service") == 12
    assert cluster["m2"].commits[0].version > 5, "what came before was in the snapshot"
    cluster.check()


def test_restarted_founder_rejoins_without_initializing_a_new_swarm() -> None:
    cluster = SteppedCluster.formed(3)
    set_role(cluster, "m1", Role.WORKER, via="m2")
    cluster.wait_until(lambda: cluster["m1"].node.manager is None)
    leader = cluster.settle()
    cluster.ask(leader.name, CreateService(service_spec("web", image="web")))
    set_role(cluster, "m1", Role.MANAGER)
    wait_for_voters(cluster, 3)
    assert cluster["m1"].store.count("node") == 3
    assert cluster["m1"].store.by_name("service", "web") is not None
    cluster.check()


def test_a_demotion_that_would_lose_the_quorum_is_refused() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.crash("m3")
    cluster.wait(3.0)
    text = "can't remove member from the raft: this would result in a loss of quorum"
    for name in ("m1", "m2"):
        with pytest.raises(FailedPrecondition) as caught:
            set_role(cluster, name, Role.WORKER)
        assert str(caught.value) == text
    leader = cluster.leader()
    assert leader is not None
    [lost] = [node for node in leader.store.nodes() if node.hostname == "m3"]
    spec = replace(lost.spec, desired_role=Role.WORKER)
    cluster.ask("m1", UpdateNode(lost.id, lost.version, spec))
    cluster.wait_until(lambda: voters(cluster) == 2)
    assert cluster.ask("m1", CreateService(service_spec("web", image="web")))


def test_manager_that_left_can_be_demoted_while_needed_for_quorum() -> None:
    """It is removed from Raft as soon as that does not endanger the quorum."""
    cluster = SteppedCluster.formed(3)
    cluster.crash("m2")
    cluster.wait(3.0)
    cluster.ask("m1", LeaveNode(cluster["m3"].node.node_id, True))
    cluster.wait(3.0)
    assert voters(cluster) == 3
    leader = cluster.leader()
    assert leader is not None
    [left] = [node for node in leader.store.nodes() if node.hostname == "m3"]
    assert left.manager is not None
    cluster.ask(leader.name, UpdateNode(left.id, left.version, NodeSpec(desired_role=Role.WORKER)))
    cluster.start("m2")
    wait_for_voters(cluster, 2)
    cluster.wait_until(lambda: cluster["m3"].node.manager is None)
    assert cluster.ask("m1", CreateService(service_spec("web", image="web")))
    cluster.check()


def test_leaving_worker_notifies_the_leader_and_halts() -> None:
    cluster = SteppedCluster.formed(1, 1)
    id = cluster["w1"].node.node_id
    assert cluster.answer("w1", cluster.call("w1", Leave())) == (None, None)
    cluster.wait_until(lambda: cluster["w1"].halted == "left")
    cluster.wait(1.0)
    node = cluster["m1"].store.node(id)
    assert node is not None
    assert (node.state, node.message) == (NodeState.DOWN, "node left the swarm")
    cluster.ask("m1", RemoveNode(id))


def test_leader_hands_over_on_request_unless_it_is_alone() -> None:
    cluster = SteppedCluster.formed(3)
    before = cluster.now
    assert cluster.answer("m1", cluster.call("m1", HandOver())) == (None, None)
    new = cluster.new_leader(besides="m1")
    assert cluster.now - before < 0.5
    assert cluster["m1"].machine is not None
    assert cluster.ask("m1", CreateService(service_spec("web", image="web")))
    cluster.settle()
    cluster.check()
    assert new.leads
    alone = SteppedCluster.formed(1)
    assert alone.answer("m1", alone.call("m1", HandOver())) == (None, None)
    assert alone["m1"].leads, "there is nobody else"


def test_a_leader_does_not_spin_while_a_transfer_holds_back_a_restart() -> None:
    cluster = SteppedCluster.formed(3)
    manager = cluster["m1"].node.manager
    cluster.call("m1", HandOver())
    assert manager.replica.transferee is not None
    manager.leadership._supervisor.wake_at = lambda: 0.0  # as if a restart delay had ended
    assert manager.wake_at() > cluster.now


def test_a_leader_does_not_spin_if_rounding_puts_its_wall_clock_before_a_run(monkeypatch) -> None:
    cluster = SteppedCluster.formed(1)
    leadership = cluster["m1"].node.manager.leadership
    clock, schedules = leadership.clock, leadership._schedules
    due = clock.wall(clock.at(cluster.now)) + 0.001
    monkeypatch.setattr(type(clock), "wall", lambda self, at: nextafter(due, 0))
    schedules.are_used = True
    schedules._due.set("job", due)
    leadership.work(now := clock.monotonic_at(due))
    assert leadership.wake_at() > now


def test_demotion_before_the_log_arrives_ends_the_membership() -> None:
    """The node is demoted before it receives any Raft message, and must still drop its replica."""
    cluster = SteppedCluster.formed(2, 1)
    cluster.is_lost = lambda packet: (
        isinstance(packet.message, RaftPacket) and is_for_worker(packet)
    )
    set_role(cluster, "w1", Role.MANAGER)
    cluster.wait_until(lambda: cluster["w1"].node.manager is not None)
    set_role(cluster, "w1", Role.WORKER)
    cluster.wait_until(lambda: cluster["w1"].node.manager is None)
    assert cluster["w1"].node.identity.role is Role.WORKER
    cluster.is_lost = lambda packet: False
    set_role(cluster, "w1", Role.MANAGER)
    wait_for_voters(cluster, 3)


def is_for_worker(packet: Packet) -> bool:
    return packet.to.startswith("w1")


def test_follower_answers_do_not_delay_the_halt_of_a_removed_node() -> None:
    """Answers from followers must not reset the ten-second timer of the leader's rejections."""
    cluster = SteppedCluster.formed(2, 1)
    cluster.is_lost = is_for_worker
    leader, follower = cluster["m1"].identity, cluster["m2"].identity
    for _ in range(4):
        refusal = SessionRefused("", "not_found", "node not found")
        cluster.step("w1", FromPeer(leader, "m1:2377", refusal))
        other = SessionRefused("", "unavailable", "this manager does not lead", "m1:2377")
        cluster.step("w1", FromPeer(follower, "m2:2377", other))
        cluster.wait(4.0)
    assert cluster["w1"].machine is None or cluster["w1"].node.halted

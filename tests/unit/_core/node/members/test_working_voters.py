"""Only members that work at this moment count when votes are moved."""

from __future__ import annotations

import attrs
import pytest

from pyswarm._core.node import FromPeer
from pyswarm._core.node.base.join import REMOVED_AFTER_S
from pyswarm._core.node.base.messages import RaftPacket
from pyswarm._core.node.members.voters import REPLACE_AFTER_S
from pyswarm.errors import FailedPrecondition
from pyswarm.model import Role, replace, service_spec
from pyswarm.model.requests import CreateService, LeaveNode, UpdateNode
from pyswarm.model.session import SessionRefused
from pyswarm.model.settings.replicas import REPLICA_LABEL, ReplicaPolicy
from support import stepped_cluster
from support.stepped_cluster import MANAGER_TOKEN, SteppedCluster

WEB = CreateService(service_spec("web", image="web", replicas=0))


def demotion(cluster: SteppedCluster, name: str) -> UpdateNode:
    node = cluster["m1"].store.node(cluster[name].node.node_id)
    return UpdateNode(node.id, node.version, replace(node.spec, desired_role=Role.WORKER))


def voters(cluster: SteppedCluster) -> list[str]:
    ids = cluster.leader().node.manager.replica.committed_configuration.voters
    return [host.name for host in cluster.hosts.values() if host.member_id in ids]


def test_a_demotion_just_after_a_crash_is_refused() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.crash("m3")
    cluster.wait(0.1)
    with pytest.raises(FailedPrecondition, match="loss of quorum"):
        cluster.ask("m1", demotion(cluster, "m2"))
    assert cluster.ask("m1", WEB).spec.name == "web"


def test_the_manager_that_has_just_crashed_can_be_demoted() -> None:
    cluster = SteppedCluster.formed(3)
    request = demotion(cluster, "m3")
    cluster.crash("m3")
    cluster.ask("m1", request)
    cluster.wait_until(lambda: voters(cluster) == ["m1", "m2"], 0.5)


def test_a_manager_that_leaves_just_after_a_crash_keeps_its_vote_for_now() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.crash("m3")
    cluster.ask("m2", LeaveNode(cluster["m2"].node.node_id, True))
    cluster.wait(2.0)
    assert cluster.ask("m1", WEB).spec.name == "web"


@pytest.fixture
def with_spare(monkeypatch) -> SteppedCluster:
    """Three replicas that vote, and the spare ``m4``."""
    plain, labels = stepped_cluster.description, {REPLICA_LABEL: ReplicaPolicy(3, 1).label}
    monkeypatch.setattr(
        stepped_cluster, "description", lambda name: attrs.evolve(plain(name), engine_labels=labels)
    )
    cluster = SteppedCluster.formed(3)
    cluster.join("m4", MANAGER_TOKEN)
    cluster.wait(1.0)
    return cluster


@pytest.mark.parametrize("name", ["m1", "m3"], ids=["leader", "follower"])
def test_a_voter_whose_disk_hangs_gives_its_vote_to_a_spare(with_spare, name: str) -> None:
    cluster = with_spare
    cluster[name].is_disk_held = True
    cluster.ask("m2", WEB)
    cluster.wait(2 * REPLACE_AFTER_S + 3)
    assert voters(cluster) == [other for other in cluster.hosts if other != name]


def test_a_second_election_does_not_delay_the_replacement_of_a_crashed_leader(with_spare) -> None:
    cluster = with_spare
    cluster.crash("m1")
    leader = cluster.new_leader(besides="m1")
    cluster.wait(REPLACE_AFTER_S - 2)
    leader.node.manager.replica.transfer_leadership()
    cluster.new_leader(besides=leader.name)
    cluster.wait(2.5)
    assert voters(cluster) == ["m2", "m3", "m4"]


@pytest.mark.parametrize("first", ["m1", "m2"])
def test_a_spare_has_the_vote_within_five_seconds_of_a_crash(with_spare, first) -> None:
    cluster = with_spare
    cluster.crash(first)
    cluster.wait(4.5)
    assert voters(cluster) == sorted({"m1", "m2", "m3", "m4"} - {first})


def test_a_replica_that_is_removed_before_it_has_a_log_halts_to_join_again(with_spare) -> None:
    """It still has a worker's certificate, with which no leader readmits it."""
    cluster = with_spare
    cluster.is_lost = lambda packet: packet.to == "m5" and isinstance(packet.message, RaftPacket)
    machine = cluster.join("m5", MANAGER_TOKEN).node
    cluster.wait_until(lambda: machine.manager is not None)
    cluster.is_lost = lambda packet: packet.to == "m5"
    for _ in range(2):
        refusal = SessionRefused("", "not_found", "node not found")
        cluster.step("m5", FromPeer(cluster["m1"].identity, "m1", refusal))
        cluster.wait(REMOVED_AFTER_S)
    assert (machine.halted, machine.disk_refusal) == (True, "outdated")

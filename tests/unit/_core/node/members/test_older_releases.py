"""Nodes before 1.5 are refused, and a swarm that they stored is migrated only without them.

``tests/released`` has the same cases with the real releases. Here, an old host runs the current
code without its floor, and reports an earlier format.
"""

from contextlib import ExitStack, contextmanager
from unittest.mock import Mock, patch

import attrs
import pytest

from pyswarm._core.node.formation import Formation, Join, NoAnswer, PeerState
from pyswarm._core.node.members.releases import format_of_log
from pyswarm._core.replicas.requests import Ask, Listing, Resolve
from pyswarm._core.replicas.startup import Arguments, Resume, Startup
from pyswarm._core.replicas.supervisor import Supervisor
from pyswarm.errors import FailedPrecondition
from pyswarm.model import NodeState, Role
from pyswarm.model.encoding.formats import FORMAT_LABEL, OLDEST_FORMAT
from pyswarm.model.session import OpenSession, SessionOpened
from pyswarm.model.settings.replicas import ReplicaPolicy
from support import stepped_cluster
from support.stepped_cluster import SteppedCluster

OLD = OLDEST_FORMAT - 1
BOTH_WAYS = "through 1.5, or stop all nodes first"
WITH_FLOOR = (
    *("model.encoding.formats", "_core.node.machine", "_core.node.leadership"),
    *("_core.node.members.releases", "_core.node.members.upgrade"),
)


class MixedCluster(SteppedCluster):
    """A swarm of format 11. ``formats`` has the hosts that run an earlier release."""

    def __init__(self):
        super().__init__()
        self.formats = dict.fromkeys(("m1", "m2", "m3", "w1"), OLD)

    @contextmanager
    def release_of(self, name):
        with ExitStack() as patches:
            if name in self.formats:
                for module in WITH_FLOOR:
                    patches.enter_context(patch(f"pyswarm.{module}.OLDEST_FORMAT", 1))
                patches.enter_context(patch("pyswarm._core.node.machine.FORMAT", 1))
                own = self.formats[name]
                patches.enter_context(patch("pyswarm._core.dispatch.dispatcher.FORMAT", own))
            yield

    def step(self, name, input):
        with self.release_of(name):
            super().step(name, input)

    def start(self, name, bootstrap=None):
        description = stepped_cluster.description(name)
        if name in self.formats:
            labels = {FORMAT_LABEL: str(self.formats[name])}
            description = attrs.evolve(description, engine_labels=labels)
        with (
            patch.object(stepped_cluster, "description", lambda name: description),
            self.release_of(name),
        ):
            super().start(name, bootstrap and attrs.evolve(bootstrap, format=OLD))

    def upgrade(self, *names, to=None):
        for name in names:
            self.crash(name)
            del self.formats[name]
            if to is not None:
                self.formats[name] = to
        for name in names:
            self.start(name)

    def disk_format(self, name):
        disk = self[name].disk
        log = disk.log(disk.record.member_id)
        return format_of_log(log.entries, log.snapshot)

    def migrate_without_m3(self):
        for name in ("m3", "w1"):
            self.crash(name)
        self.upgrade("m1", "m2")
        self.wait_until(lambda: self.leader() and self.leader().store.swarm.format > OLD)


@pytest.fixture
def cluster():
    return MixedCluster.formed(managers=3, workers=1)


def test_a_manager_that_starts_beside_an_older_leader_stops_with_its_disk_unchanged(cluster):
    cluster.upgrade("m2")
    cluster.wait_until(lambda: cluster["m2"].halted)
    assert BOTH_WAYS in cluster["m2"].halt_error.message
    cluster.wait(2)
    assert cluster["m1"].leads
    assert [cluster.disk_format(name) for name in ("m1", "m2", "m3")] == [OLD] * 3


def test_a_manager_stops_beside_an_older_one_that_has_no_leader(cluster):
    cluster.crash("m3")
    cluster.is_lost = lambda packet: isinstance(packet.message, SessionOpened)
    cluster.upgrade("m1")
    cluster.wait_until(lambda: cluster["m1"].halted)
    assert "node m2 runs a release before pyswarm 1.5" in cluster["m1"].halt_error.message
    assert cluster.disk_format("m1") == OLD


def test_the_votes_of_managers_whose_release_is_unknown_elect_nobody(cluster):
    cluster.crash("m3")
    cluster.is_lost = lambda packet: isinstance(packet.message, OpenSession)
    cluster.upgrade("m1")
    for _ in range(100):
        cluster.tick()
        assert cluster.leader() is None
    assert cluster.disk_format("m1") == OLD


def test_a_majority_migrates_after_a_full_stop_and_a_late_manager_follows(cluster):
    cluster.migrate_without_m3()
    assert cluster.leader().store.swarm.format == OLDEST_FORMAT
    assert cluster.leader().store.swarm.state_quota
    cluster.upgrade("m3", "w1")
    cluster.settle()
    assert cluster["m3"].store.swarm.format == OLDEST_FORMAT
    cluster.check()


def test_managers_that_take_each_other_for_workers_in_sessions_still_elect_a_leader(cluster):
    step = cluster.step

    def as_worker(name, input):  # as the runtime does for replicas that the store lacks
        if type(getattr(input, "message", None)) is OpenSession:
            input = attrs.evolve(input, identity=attrs.evolve(input.identity, role=Role.WORKER))
        step(name, input)

    cluster.step = as_worker
    cluster.migrate_without_m3()
    assert cluster.disk_format(cluster.leader().name) == OLDEST_FORMAT


def test_a_late_manager_restores_the_quorum_before_its_release_is_stored(cluster):
    cluster.migrate_without_m3()
    cluster.crash("m2" if cluster["m1"].leads else "m1")
    cluster.upgrade("m3")
    cluster.wait_until(lambda: cluster["m3"].node.agent.session_id)


def test_a_manager_that_was_not_upgraded_gets_no_entry_that_it_cannot_read(cluster):
    cluster.migrate_without_m3()
    cluster.is_lost = lambda packet: packet.sender == "m3" and type(packet.message) is OpenSession
    cluster.start("m3")
    cluster.wait(3)
    assert cluster.disk_format("m3") == OLD


@pytest.mark.parametrize("name", ["m3", "w1"])
def test_an_older_node_is_told_why_and_does_not_disturb_a_migrated_swarm(cluster, name):
    cluster.migrate_without_m3()
    leader = cluster.leader()
    cluster.start(name)
    cluster.wait(10)
    assert BOTH_WAYS in str(cluster[name].node.agent._session.outage.reason_at(leader.name))
    assert leader.leads and not cluster[name].halted
    assert leader.store.node(cluster[name].identity.node_id).state is not NodeState.READY
    assert [event.event for event in leader.events].count("peer.refused") == 1


def test_a_worker_stops_under_an_older_leader(cluster):
    cluster.upgrade("w1")
    cluster.wait_until(lambda: cluster["w1"].halted)
    assert BOTH_WAYS in cluster["w1"].halt_error.message
    cluster.wait(1)
    assert cluster["m1"].store.node(cluster["w1"].identity.node_id).state is not NodeState.READY


def upgrade_to_1_5(cluster, *names):
    for name in names:
        cluster.upgrade(name, to=OLDEST_FORMAT)
        cluster.settle()
    return next(host.name for host in cluster.managers() if not host.leads)


def test_a_manager_stops_instead_of_cutting_off_an_older_worker_of_a_1_5_swarm(cluster):
    follower = upgrade_to_1_5(cluster, "m1", "m2", "m3")
    cluster.wait_until(lambda: cluster["w1"].node.agent.session_id)
    cluster.upgrade(follower)
    cluster.wait_until(lambda: cluster[follower].halted)
    assert "node w1 runs a release before" in cluster[follower].halt_error.message


def test_an_upgrade_through_1_5_need_not_wait_for_its_format_or_for_a_dead_worker(cluster):
    cluster.crash("w1")
    follower = upgrade_to_1_5(cluster, "m1", "m2", "m3")
    cluster.wait(40)
    for name in sorted(("m1", "m2", "m3"), key=lambda name: name != follower):
        if name == follower:
            assert "cannot be undone" in cluster[name].node.manager.undo_window.describe(0.0)
        cluster.upgrade(name)
        cluster.settle()
    assert not any(host.halted for host in cluster.hosts.values())
    assert cluster.leader().store.swarm.format == OLDEST_FORMAT
    cluster.check()


def test_followers_that_have_caught_up_in_an_old_format_vote_for_each_other_at_once(cluster):
    cluster.crash("w1")
    upgrade_to_1_5(cluster, "m1", "m2", "m3")
    cluster.wait(40)
    followers = [host for host in cluster.managers() if not host.leads]
    for host in followers:
        cluster.upgrade(host.name)
        cluster.settle()
    for host, peer in (followers, followers[::-1]):
        assert host.store.swarm.format == OLD
        assert host.node._releases.admits(peer.identity.node_id, host.store)


# -- Cluster.form

OLDER_PEER = {"m3": NoAnswer("older-release", is_member=True)}


def new_startup():
    return Startup(Arguments(policy=ReplicaPolicy(3, 3)), Mock(now=lambda: 0.0, entropy=bytes))


def run_beside_an_older_peer(coroutine, **others):
    answers = {Resolve: Listing(("m3", *others)), Ask: OLDER_PEER | others}
    try:
        request = next(coroutine)
        while True:
            request = coroutine.send(answers[type(request)])
    except StopIteration as end:
        return end.value


def test_a_replica_restarts_beside_an_older_one_only_after_the_migration(cluster):
    def restart():
        disk = cluster["m1"].disk
        choice = new_startup().choose_node(disk.record, disk.log(disk.record.member_id))
        return run_beside_an_older_peer(choice)

    with pytest.raises(FailedPrecondition, match=BOTH_WAYS):
        restart()
    cluster.migrate_without_m3()
    assert isinstance(restart(), Resume)


def test_a_late_replica_joins_its_upgraded_swarm_although_an_older_one_still_runs(cluster):
    disk = cluster["m1"].disk
    choice = new_startup().choose_node(disk.record, disk.log(disk.record.member_id))
    leader = PeerState("other", swarm_id=disk.record.identity.swarm_id, is_leader=True)
    assert isinstance(run_beside_an_older_peer(choice, m2=leader), Resume)


def test_a_replica_without_state_is_stopped_by_an_older_one_unless_it_finds_an_upgraded_swarm():
    formation = Formation(own := PeerState("own"), 3)
    with pytest.raises(FailedPrecondition, match=BOTH_WAYS):
        formation.step({"new": own, **OLDER_PEER})
    leader = PeerState("other", swarm_id="swarm", token="token", is_leader=True)
    assert isinstance(formation.step({"new": own, "m1": leader, **OLDER_PEER}), Join)


def test_no_recovery_begins_while_an_older_replica_runs(cluster):
    cluster.migrate_without_m3()
    with pytest.raises(FailedPrecondition, match=BOTH_WAYS):
        run_beside_an_older_peer(Supervisor(new_startup(), cluster["m1"].node).plan_recovery())


def test_the_leader_ends_the_start_of_an_older_replica(cluster):
    cluster.migrate_without_m3()
    supervisor = Supervisor(new_startup(), cluster.leader().node)
    with pytest.raises(FailedPrecondition, match=BOTH_WAYS):
        supervisor.note_caller(PeerState("old", swarm_id="swarm", format=OLD))

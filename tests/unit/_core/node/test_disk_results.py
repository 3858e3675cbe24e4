"""How a manager handles disk results (saved snapshots, failed writes and key wrapping), and what
happens to the other managers when a new cluster is forced."""

from __future__ import annotations

import pytest

from pyswarm._core.node import KeysWrapped, Persisted, SnapshotSaved
from pyswarm._core.node.snapshots import SAVE_RETRY_S
from pyswarm.errors import Unavailable
from pyswarm.model import NodeState, Role, SwarmSpec, replace, service_spec
from pyswarm.model.requests import CreateService, LeaveNode, UpdateNode, UpdateSwarm
from pyswarm.raft import HardState
from pyswarm.raft.pipeline import RETRY_SECONDS
from support.stepped_cluster import SteppedCluster, SteppedHost


def small_log(interval: int = 8, keep: int = 0, keep_old: int = 0) -> SwarmSpec:
    spec = SwarmSpec()
    raft = replace(
        spec.raft,
        snapshot_interval=interval,
        log_entries_for_slow_followers=keep,
        keep_old_snapshots=keep_old,
    )
    return replace(spec, raft=raft)


def create(cluster: SteppedCluster, first: int, last: int, via: str = "m1") -> None:
    for number in range(first, last):
        cluster.ask(via, CreateService(service_spec(f"s{number}", image="web", replicas=0)))


def events(host: SteppedHost, name: str) -> int:
    return sum(one.event == name for one in host.events)


# -- snapshots


def test_the_log_is_cut_only_when_the_snapshot_is_saved() -> None:
    cluster = SteppedCluster.formed(3, spec=small_log())
    m1 = cluster["m1"]
    create(cluster, 0, 4)
    m1.is_disk_held = True
    create(cluster, 4, 20)  # the other two are a majority
    assert len(m1.snapshots) == 1, "one at a time"
    index, _ = m1.snapshots[0]
    raft = m1.node.manager.replica.status()
    assert raft.snapshot_index < index and raft.first_index <= index
    assert m1.store.count("service") == 20, "turns go on"
    m1.is_disk_held = False
    cluster.pump()
    raft = m1.node.manager.replica.status()
    assert raft.snapshot_index >= index and raft.first_index > index
    cluster.tick()  # the followers learn of the last commit
    cluster.check()


def test_a_snapshot_that_cannot_be_saved_is_tried_again_later() -> None:
    cluster = SteppedCluster.formed(3, spec=small_log())
    m1 = cluster["m1"]
    m1.is_disk_held = True
    create(cluster, 0, 12)
    index, member_id = m1.snapshots.popleft()
    before = m1.node.manager.replica.status().snapshot_index
    cluster.step("m1", SnapshotSaved(index, member_id, "no room"))
    assert events(m1, "snapshot.failed") == 1
    create(cluster, 12, 24)
    assert not m1.snapshots, "not at once"
    assert m1.node.manager.replica.status().snapshot_index == before
    m1.is_disk_held = False
    cluster.wait(SAVE_RETRY_S + 1)
    assert m1.node.manager.replica.status().snapshot_index > index
    cluster.check()


def test_result_for_another_snapshot_is_ignored() -> None:
    cluster = SteppedCluster.formed(1, spec=small_log(interval=10_000))
    member_id = cluster["m1"].node.manager.replica.id
    cluster.step("m1", SnapshotSaved(3, member_id))
    assert cluster["m1"].node.manager.replica.status().snapshot_index == 0


# -- writes that are refused


def refuse(cluster: SteppedCluster, name: str, *, is_final: bool = False) -> list[int]:
    """Fail all pending writes of a host, and return their numbers."""
    host = cluster[name]
    readies, host.unsynced = list(host.unsynced), type(host.unsynced)()
    host.disk.pending.clear()
    for ready in readies:
        cluster.step(name, Persisted(ready.number, host.member_id, "no room", is_final))
    return [ready.number for ready in readies]


def test_failed_writes_are_retried_in_order() -> None:
    """Later writes wait behind the failed ones, even if those fail again."""
    cluster = SteppedCluster.formed(3)
    m3 = cluster["m3"]
    m3.is_disk_held = True
    create(cluster, 0, 3)
    refused = refuse(cluster, "m3")
    assert refused == sorted(refused) and m3.node.manager.disk_error == "no room"
    create(cluster, 3, 9)
    assert not m3.unsynced, "nothing is submitted before what was refused"
    cluster.wait(RETRY_SECONDS + 0.2)
    again = [ready.number for ready in m3.unsynced]
    assert again[: len(refused)] == refused and again == sorted(again) and len(again) > len(refused)
    assert refuse(cluster, "m3") == again
    assert events(m3, "disk.failed") == 1, "said once"
    cluster.wait(RETRY_SECONDS + 0.2)
    m3.is_disk_held = False
    cluster.settle()
    assert m3.node.manager.disk_error == "" and events(m3, "disk.recovered") == 1
    assert m3.store.count("service") == 9
    log = m3.disk.log(3)
    assert [entry.index for entry in log.entries] == list(range(1, log.entries[-1].index + 1))
    cluster.crash("m3")
    cluster.start("m3")
    cluster.settle()
    cluster.check()


def test_late_write_failure_causes_no_duplicate_write() -> None:
    """Repeating the write after later ones would truncate entries that were already
    acknowledged."""
    cluster = SteppedCluster.formed(3)
    m3 = cluster["m3"]
    m3.is_disk_held = True
    create(cluster, 0, 3)
    (first, *others), m3.unsynced = list(m3.unsynced), type(m3.unsynced)()
    m3.disk.pending.clear()
    assert others
    cluster.step("m3", Persisted(first.number, m3.member_id, "no room"))
    cluster.wait(RETRY_SECONDS + 0.2)
    assert [ready.number for ready in m3.unsynced][:2] == [first.number, others[0].number]
    for ready in others:  # late failures of the first attempt
        cluster.step("m3", Persisted(ready.number, m3.member_id, "no room"))
    m3.is_disk_held = False
    cluster.pump()
    assert m3.node.manager.disk_error == ""
    m3.is_disk_held = True
    create(cluster, 3, 6)
    waiting = [ready.number for ready in m3.unsynced]
    cluster.wait(2 * RETRY_SECONDS)
    now_waiting = [ready.number for ready in m3.unsynced]
    assert waiting and now_waiting == sorted(set(now_waiting))
    m3.is_disk_held = False
    cluster.settle()
    cluster.check()


def test_member_that_cannot_write_neither_leads_nor_campaigns() -> None:
    cluster = SteppedCluster.formed(3)
    m1 = cluster["m1"]
    m1.is_disk_held = True
    token = cluster.send("m1", CreateService(service_spec("web", image="web")))
    cluster.pump()
    if not m1.unsynced:
        cluster.wait(0.5)
    refuse(cluster, "m1")
    assert not m1.leads
    cluster.answer("m1", token)
    cluster.wait_until(lambda: cluster["m2"].leads or cluster["m3"].leads)
    for name in ("m2", "m3"):
        cluster.crash(name)
    for _ in range(10):
        cluster.wait(2.0)
        refuse(cluster, "m1")
    assert m1.node.manager.replica.role.name == "FOLLOWER", "it does not stand for election"
    error = cluster.error("m1", cluster.send("m1", CreateService(service_spec("x", image="web"))))
    assert isinstance(error, Unavailable)
    assert "cannot write its log: no room" in error.message
    assert error.details["reachable"] == 1 and error.details["managers"] == 3


def test_permanently_failed_disk_gets_no_more_writes() -> None:
    cluster = SteppedCluster.formed(3)
    m3 = cluster["m3"]
    m3.is_disk_held = True
    create(cluster, 0, 2)
    assert refuse(cluster, "m3", is_final=True)
    create(cluster, 2, 6)
    cluster.wait(5 * RETRY_SECONDS)
    assert not m3.unsynced and m3.store.count("service") == 6
    m3.is_disk_held = False
    cluster.crash("m3")
    cluster.start("m3")
    cluster.settle()
    cluster.check()


# -- keys


def lock(cluster: SteppedCluster, key: bytes, via: str = "m1") -> int:
    swarm = cluster[via].store.swarm
    spec = replace(swarm.spec, autolock=bool(key))
    body = UpdateSwarm(swarm.version, spec, rotate_unlock_key=key or None)
    version: int = cluster.ask(via, body).version
    cluster.settle()
    return version


def test_every_manager_wraps_its_keys_and_no_worker() -> None:
    cluster = SteppedCluster.formed(3, workers=1)
    founded = cluster["m1"].wrapped
    assert founded is not None and founded[0] == b""
    version = lock(cluster, b"k" * 32)
    for name in ("m1", "m2", "m3"):
        assert cluster[name].wrapped == (b"k" * 32, version)
    assert cluster["w1"].wrapped is None
    cluster["m2"].wrapped = None
    create(cluster, 0, 3)
    assert cluster["m2"].wrapped is None, "said once"
    cluster.crash("m2")
    cluster.start("m2")
    cluster.settle()
    assert cluster["m2"].wrapped == (b"k" * 32, version), "and at the start of each life"
    version = lock(cluster, b"", via="m2")
    assert cluster["m3"].wrapped == (b"", version)


def test_a_snapshot_from_the_leader_brings_the_key() -> None:
    cluster = SteppedCluster.formed(3, spec=small_log())
    cluster.cut_off("m3")
    swarm = cluster["m1"].store.swarm
    spec = replace(swarm.spec, autolock=True)
    cluster.ask("m1", UpdateSwarm(swarm.version, spec, rotate_unlock_key=b"k" * 32))
    create(cluster, 0, 15)
    assert cluster["m3"].wrapped is not None and cluster["m3"].wrapped[0] == b""
    cluster.settle()
    assert cluster["m3"].wrapped is not None and cluster["m3"].wrapped[0] == b"k" * 32


def test_a_demoted_manager_is_unlocked() -> None:
    cluster = SteppedCluster.formed(3)
    lock(cluster, b"k" * 32)
    node = cluster["m1"].store.node("node-m1")
    assert node is not None
    m3 = next(one for one in cluster["m1"].store.nodes() if one.addr == "m3")
    spec = replace(m3.spec, desired_role=Role.WORKER)
    cluster.ask("m1", UpdateNode(m3.id, m3.version, spec))
    cluster.wait_until(lambda: cluster["m3"].node.manager is None)
    assert cluster["m3"].wrapped == (b"", 0)


def test_old_data_keys_go_with_a_snapshot() -> None:
    cluster = SteppedCluster.formed(1, spec=small_log(interval=10_000))
    manager = cluster["m1"].node.manager
    create(cluster, 0, 3)
    last = manager.replica.last_index
    cluster.step("m1", KeysWrapped(False))
    cluster.wait(1.0)
    assert manager.snapshots.count == 0
    cluster.step("m1", KeysWrapped(True))
    cluster.wait(1.0)
    assert manager.snapshots.count == 1 and manager.replica.status().snapshot_index >= last
    cluster.wait(1.0)
    assert manager.snapshots.count == 1


# -- a new cluster by force


@pytest.mark.parametrize("leaves", [False, True])
def test_a_forced_swarm_dismisses_the_lost_managers(leaves: bool) -> None:
    cluster = SteppedCluster.formed(3, workers=1)
    create(cluster, 0, 2)
    others = [one.id for one in cluster["m3"].store.nodes() if one.addr in ("m1", "m2")]
    if leaves:
        cluster.ask("m1", LeaveNode(others[1], True))
        cluster.wait_until(lambda: cluster["m3"].store.node(others[1]).manager is None)
    for name in ("m1", "m2", "m3"):
        cluster.crash(name)
    m3 = cluster["m3"]
    cluster.force_new_cluster("m3", epoch=7)
    record = m3.disk.record
    cluster.wait_until(lambda: m3.leads and m3.store.node(others[0]).role is Role.WORKER)
    for id in others:
        node = m3.store.node(id)
        assert node.spec.desired_role is Role.WORKER and node.manager is None
        assert not node.left_seat
    own = m3.store.node(record.identity.node_id)
    assert own.manager is not None and own.manager.epoch == 7
    assert own.spec.desired_role is Role.MANAGER
    assert m3.store.count("service") == 2
    down = [NodeState.DOWN] * 2
    cluster.wait_until(lambda: [m3.store.node(id).state for id in others] == down)
    worker = next(one for one in m3.store.nodes() if one.addr == "w1")
    assert worker.state is NodeState.READY, "the worker found its manager again"
    assert len(m3.node.manager.replica.configuration.members) == 1
    # Old managers that return belong to another epoch, so they are ignored.
    cluster.start("m1")
    cluster.start("m2")
    cluster.wait(5.0)
    assert m3.leads and m3.node.manager.replica.epoch == 7
    create(cluster, 2, 3, via="m3")
    assert m3.store.count("service") == 3
    assert HardState(epoch=7).epoch == m3.node.manager.replica.epoch


def test_restarted_manager_assumes_peers_are_reachable_at_first() -> None:
    """Otherwise it would report a lost quorum before any peer had time to answer."""
    cluster = SteppedCluster.formed(3)
    cluster.crash("m3")
    cluster.cut_off("m1", "m2")
    cluster.start("m3")
    error = cluster["m3"].node.manager.no_leader_error()
    assert error.details == {"reachable": 3, "managers": 3, "outcome": "not_applied"}
    cluster.wait(3.0)
    assert cluster["m3"].node.manager.no_leader_error().details["reachable"] == 1

"""Compaction, snapshots, and starting again from a disk."""

from __future__ import annotations

from copy import deepcopy

import pytest

from pyswarm._core.node import NodeRecord, manager
from pyswarm._core.node.snapshots import SnapshotRestorer, SnapshotTaker, restore
from pyswarm._core.store import Store, snapshot as store_snapshot
from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.model import SwarmSpec, TaskState, replace, service_spec
from pyswarm.model.requests import CreateService
from pyswarm.raft import DiskLost
from support.stepped_cluster import SteppedCluster


def small_log(interval: int = 8, keep: int = 0) -> SwarmSpec:
    spec = SwarmSpec()
    raft = replace(spec.raft, snapshot_interval=interval, log_entries_for_slow_followers=keep)
    return replace(spec, raft=raft)


def create(cluster: SteppedCluster, *names: str, via: str = "m1") -> None:
    for name in names:
        cluster.ask(via, CreateService(service_spec(name, image="web", replicas=2)))


def numbered(first: int, last: int) -> list[str]:
    return [f"s{number}" for number in range(first, last)]


def test_a_follower_that_was_away_installs_a_snapshot() -> None:
    cluster = SteppedCluster.formed(3, spec=small_log())
    cluster.cut_off("m3")
    create(cluster, *numbered(0, 15))
    leader = cluster["m1"].node.manager.replica
    assert leader.status().first_index > cluster["m3"].store.version + 1, (
        "the log alone is too short"
    )
    old_store = cluster["m3"].store
    cluster.settle()
    assert cluster["m3"].store is not old_store
    assert cluster["m3"].store.count("service") == 15
    cluster.check()
    create(cluster, "after", via="m3")
    cluster.settle()
    cluster.check()


def test_a_snapshot_is_decoded_slice_by_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    """Meanwhile the follower still receives its leader's messages, and keeps its old store."""
    monkeypatch.setattr(store_snapshot, "CHUNK_OBJECTS_MAX", 1)
    cluster = SteppedCluster.formed(3, spec=small_log())
    cluster.cut_off("m3")
    create(cluster, *numbered(0, 15))
    old_store, follower = cluster["m3"].store, cluster["m3"].node.manager
    decode, moments = SnapshotRestorer.step, []

    def step(restorer: SnapshotRestorer) -> Store | None:
        assert follower.store is old_store and follower.is_restoring
        moments.append(cluster.now)
        return decode(restorer)

    monkeypatch.setattr(SnapshotRestorer, "step", step)
    cluster.heal()
    cluster.wait_until(lambda: len(moments) > 5)
    term = follower.replica.term
    cluster.settle()
    assert len(moments) > 30 and len(set(moments)) > 5, "over many steps"
    assert follower.replica.term == term, "and nobody called an election"
    assert not follower.is_restoring
    assert cluster["m3"].store.count("service") == 15
    cluster.check()


def test_a_follower_that_installed_a_snapshot_can_lead() -> None:
    cluster = SteppedCluster.formed(3, spec=small_log())
    cluster.cut_off("m3")
    create(cluster, *numbered(0, 15))
    cluster.settle()
    cluster.crash("m1")
    cluster.wait_until(lambda: cluster.leader() is not None)
    leader = cluster.leader()
    assert leader is not None
    if leader.name != "m3":
        leader.node.manager.replica.transfer_leadership()
        cluster.wait_until(lambda: cluster["m3"].leads)
    create(cluster, "after", via="m3")
    assert cluster["m3"].store.count("service") == 16
    cluster.start("m1")
    cluster.settle()
    cluster.check()


@pytest.mark.parametrize("interval", [0, 4, 10_000])
def test_single_manager_recovers_its_state_from_disk(interval: int) -> None:
    """Acknowledged writes are recovered from the snapshot and the log."""
    cluster = SteppedCluster.formed(1, spec=small_log(interval))
    create(cluster, *numbered(0, 10))
    cluster.wait(1.0)
    digest, version = cluster["m1"].store.digest(), cluster["m1"].store.version
    term = cluster["m1"].leadership.term
    cluster.crash("m1")
    cluster.start("m1")
    cluster.wait_until(lambda: cluster["m1"].store.version >= version)
    if cluster["m1"].store.version == version:
        assert cluster["m1"].store.digest() == digest
    cluster.wait_until(lambda: cluster["m1"].leads)
    assert cluster["m1"].leadership.term > term
    assert cluster["m1"].store.count("service") == 10
    cluster.wait(20.0)
    tasks = [t for t in cluster["m1"].store.tasks() if t.desired_state is TaskState.RUNNING]
    assert len(tasks) == 20
    assert all(task.state is TaskState.RUNNING for task in tasks)
    create(cluster, "after")


def test_all_managers_crash_and_come_back() -> None:
    cluster = SteppedCluster.formed(3, spec=small_log())
    create(cluster, *numbered(0, 10))
    cluster.settle()
    for name in ("m1", "m2", "m3"):
        cluster.crash(name)
    for name in ("m3", "m2", "m1"):
        cluster.start(name)
    leader = cluster.settle()
    assert leader.store.count("service") == 10
    cluster.check()


def test_unsynced_writes_lost_in_a_crash_are_replicated_again() -> None:
    cluster = SteppedCluster.formed(3)
    cluster["m3"].is_disk_held = True
    create(cluster, "web")
    cluster.crash("m3")
    cluster["m3"].is_disk_held = False
    cluster.start("m3")
    cluster.settle()
    assert cluster["m3"].store.by_name("service", "web") is not None
    cluster.check()


@pytest.mark.long
def test_snapshots_are_split_and_reassembled() -> None:
    cluster = SteppedCluster.formed(1)
    create(cluster, *numbered(0, 500))
    store = cluster["m1"].store
    taker = SnapshotTaker(store, store.version)
    steps = 0
    while not taker.step():
        steps += 1
    assert steps > 1
    assert restore(taker.chunks).digest() == store.digest()
    whole = b"".join(taker.chunks)
    tiny = [whole[at : at + 7] for at in range(0, len(whole), 7)]
    assert restore(tiny).digest() == store.digest()
    with pytest.raises(InvalidArgument, match="in the middle"):
        restore([whole[:-3]])


def test_node_record_is_saved_and_round_trips() -> None:
    cluster = SteppedCluster.formed(2, 1)
    record = cluster["m2"].disk.record
    assert record is not None
    assert record.member_id == 2
    assert record.identity == cluster["m2"].identity
    assert NodeRecord.from_bytes(record.to_bytes()) == record
    worker = cluster["w1"].disk.record
    assert worker is not None
    assert worker.member_id == 0
    assert {one.addr for one in worker.managers} == {"m1", "m2"}


@pytest.mark.parametrize("data", [b"", b"{}", b"[]", b"\xff", b'{"format": 1, "node_id": 3}'])
def test_corrupt_node_record_is_rejected(data: bytes) -> None:
    with pytest.raises(InvalidArgument, match="cannot be read"):
        NodeRecord.from_bytes(data)


def test_node_record_of_an_unknown_format_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="format 2, this version reads 1"):
        NodeRecord.from_bytes(b'{"format": 2}')


@pytest.mark.parametrize("syncs", range(8))
def test_crash_during_init_leaves_a_swarm_or_halts_the_node(syncs: int) -> None:
    cluster = SteppedCluster()
    host = cluster.found("m1", is_disk_held=True)
    for _ in range(syncs):
        if host.unsynced:
            cluster.sync("m1")
    cluster.crash("m1")
    host.is_disk_held = False
    cluster.start("m1")
    cluster.wait(5.0)
    if host.halted:
        assert host.halted == "failed"
        assert isinstance(host.halt_error, FailedPrecondition)
        assert str(host.halt_error) == "This node stopped before its swarm was created."
        assert syncs < 3
    else:
        assert host.leads
        assert host.store.has_swarm
        assert syncs > 0


@pytest.mark.parametrize("changes_leader", [False, True])
def test_manager_with_a_rolled_back_log_halts(changes_leader: bool) -> None:
    cluster = SteppedCluster.formed(3)
    cluster.crash("m3")
    copy = deepcopy(cluster["m3"].disk)
    cluster.start("m3")
    cluster.settle()
    create(cluster, "later")
    cluster.settle()
    cluster.crash("m3")
    latest, cluster["m3"].disk = cluster["m3"].disk, copy
    if changes_leader:
        cluster["m1"].node.manager.replica.transfer_leadership()
        cluster.wait_until(lambda: cluster["m2"].leads)
    cluster.start("m3")
    cluster.wait_until(lambda: cluster["m3"].halted == "failed")
    error = cluster["m3"].halt_error
    assert isinstance(error, DiskLost)
    assert "join it again" in error.hint
    cluster.settle()
    for name in ("m1", "m2"):
        told = [one for one in cluster[name].events if one.event == "peer.disk-lost"]
        assert len(told) == 1, name
    cluster["m3"].disk = latest
    cluster.start("m3")
    cluster.settle()
    assert cluster["m3"].store.count("service") == 1
    cluster.check()


@pytest.mark.parametrize("managers", [1, 3])
def test_a_long_log_is_applied_over_several_steps(
    monkeypatch: pytest.MonkeyPatch, managers: int
) -> None:
    monkeypatch.setattr(manager, "APPLY_BYTES_MAX", 1000)
    cluster = SteppedCluster.formed(managers)
    create(cluster, *numbered(0, 30))
    host, step, counts = cluster[f"m{managers}"], cluster.step, set()

    def counting_step(name: str, input: object) -> None:
        step(name, input)
        counts.add(host.store.count("service"))
        assert not host.leads or host.store.count("service") == 30

    cluster.crash(host.name)
    monkeypatch.setattr(cluster, "step", counting_step)
    cluster.start(host.name)
    cluster.wait_until(lambda: 30 in counts)
    assert len(counts) > 5
    cluster.settle()
    cluster.check()


def test_a_snapshot_in_progress_is_dropped_when_the_leaders_snapshot_arrives() -> None:
    cluster = SteppedCluster.formed(3, spec=small_log())
    cluster.cut_off("m3")
    create(cluster, *numbered(0, 20))
    follower = cluster["m3"].node.manager
    follower.snapshots.require_at(follower.replica.applied_index)
    follower.snapshots.index = 0
    follower.work(cluster.now)
    assert follower.snapshots.taker is not None
    # Raft replaces its log on the last chunk, one step before the manager learns of it.
    follower.replica._s.log.restore(cluster["m1"].node.manager.replica._s.snapshot)
    count = follower.snapshots.count
    follower.work(cluster.now)
    assert follower.snapshots.taker is None and follower.snapshots.count == count

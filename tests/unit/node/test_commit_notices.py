"""When followers learn that an entry is committed."""

from __future__ import annotations

from pyswarm.model.requests import AcquireLock
from pyswarm.node import Wake
from pyswarm.node.notices import HOLD_S
from unit.node.stepped_cluster import SteppedCluster


def write(cluster: SteppedCluster, via: str, name: str) -> None:
    cluster.ask(via, AcquireLock(name, name, 60.0, "node", 1))


def entries_behind(cluster: SteppedCluster) -> int:
    return cluster["m1"].store.version - min(cluster[one].store.version for one in ("m2", "m3"))


def rested() -> SteppedCluster:
    cluster = SteppedCluster.formed(3)
    cluster.wait(2.0)
    return cluster


def test_only_back_to_back_writes_hold_the_notice_and_only_briefly() -> None:
    cluster = rested()
    write(cluster, "m1", "first")
    assert entries_behind(cluster) == 0
    for name in ("second", "third"):
        write(cluster, "m1", name)
        assert entries_behind(cluster) == 1
    assert cluster["m1"].node.wake_at() == cluster.now + HOLD_S
    cluster.now += HOLD_S
    cluster.step("m1", Wake(cluster.wall(cluster["m1"])))
    cluster.pump()
    assert entries_behind(cluster) == 0
    write(cluster, "m1", "after a pause")
    assert entries_behind(cluster) == 0


def test_a_follower_that_forwards_a_request_learns_of_its_commit_at_once() -> None:
    cluster = rested()
    write(cluster, "m1", "first")
    write(cluster, "m1", "second")
    for via, behind in (("m2", 1), ("m2", 1), ("m3", 1), ("m1", 0), ("m3", 1)):
        write(cluster, via, f"via {via} at {cluster['m1'].store.version}")
        assert cluster[via].store.version == cluster["m1"].store.version
        assert entries_behind(cluster) == behind
    cluster.now += HOLD_S
    cluster.step("m1", Wake(cluster.wall(cluster["m1"])))
    cluster.pump()
    assert entries_behind(cluster) == 0


def test_a_read_on_a_follower_includes_a_commit_whose_notice_is_held() -> None:
    cluster = rested()
    write(cluster, "m1", "first")
    write(cluster, "m1", "second")
    token = cluster.read("m2")
    cluster.pump()
    assert cluster["m2"].replies[token] == (None, None)
    assert cluster["m2"].store.get("lock", "second") is not None

"""When followers learn that an entry is committed."""

from __future__ import annotations

from pyswarm.model.requests import AcquireLock
from pyswarm.node import Wake
from pyswarm.node.notices import HOLD_S
from unit.node.stepped_cluster import Bench


def write(bench: Bench, via: str, name: str) -> None:
    bench.ask(via, AcquireLock(name, name, 60.0, "node", 1))


def entries_behind(bench: Bench) -> int:
    return bench["m1"].store.version - min(bench[one].store.version for one in ("m2", "m3"))


def rested() -> Bench:
    bench = Bench.formed(3)
    bench.wait(2.0)
    return bench


def test_only_back_to_back_writes_hold_the_notice_and_only_briefly() -> None:
    bench = rested()
    write(bench, "m1", "first")
    assert entries_behind(bench) == 0
    for name in ("second", "third"):
        write(bench, "m1", name)
        assert entries_behind(bench) == 1
    assert bench["m1"].node.wake_at() == bench.now + HOLD_S
    bench.now += HOLD_S
    bench.step("m1", Wake(bench.wall(bench["m1"])))
    bench.pump()
    assert entries_behind(bench) == 0
    write(bench, "m1", "after a pause")
    assert entries_behind(bench) == 0


def test_a_follower_that_forwards_a_request_learns_of_its_commit_at_once() -> None:
    bench = rested()
    write(bench, "m1", "first")
    write(bench, "m1", "second")
    for via, behind in (("m2", 1), ("m2", 1), ("m3", 1), ("m1", 0), ("m3", 1)):
        write(bench, via, f"via {via} at {bench['m1'].store.version}")
        assert bench[via].store.version == bench["m1"].store.version
        assert entries_behind(bench) == behind
    bench.now += HOLD_S
    bench.step("m1", Wake(bench.wall(bench["m1"])))
    bench.pump()
    assert entries_behind(bench) == 0


def test_a_read_on_a_follower_includes_a_commit_whose_notice_is_held() -> None:
    bench = rested()
    write(bench, "m1", "first")
    write(bench, "m1", "second")
    token = bench.read("m2")
    bench.pump()
    assert bench["m2"].replies[token] == (None, None)
    assert bench["m2"].store.get("lock", "second") is not None

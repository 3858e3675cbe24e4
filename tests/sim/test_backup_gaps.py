"""A restore says when the backup was not being written at the requested time, and finds that time
although the clock was wrong at another."""

from __future__ import annotations

import pytest

from pyswarm._core.backups import history, layout
from pyswarm._core.backups.founding import Founder
from pyswarm._core.backups.reader import Reader
from pyswarm._core.node.base.inputs import Wake
from sim.failing_store import restored_names, started

pytestmark = pytest.mark.long


def cluster_time(one) -> float:
    return one.host.machine.manager.clock.at(one.world.local(one.host))


def restore_at(one, time: float) -> history.Found:
    return one.store.read(history.restore_at(Reader(one.codec), "", time))


def outage(one, *writes: str) -> float:
    """Cut the store off for a minute, and return a time near the end of it."""
    one.store.cut_off.add(one.host.name)
    for name in writes:
        one.create(name)
    one.outage(60.0)
    time = cluster_time(one)
    one.store.cut_off.clear()
    one.world.run(70.0)
    return time


def test_a_time_within_an_outage_has_a_gap_only_if_there_were_writes():
    one = started()
    idle, busy = outage(one), outage(one, "missed")
    assert restore_at(one, idle).gap == restore_at(one, cluster_time(one)).gap == ""
    found = restore_at(one, busy)
    assert not list(found.restored.store.all("config")) and "not being written" in found.gap


def live(one, name: str, skew_s: float) -> float:
    """Set the wall clock, write once cluster time has followed, and return a time after that."""
    one.host.clock_skew_s = skew_s
    one.world.send_input(one.host, Wake(one.world.wall(one.host)))
    assert one.wait(lambda: abs(cluster_time(one) - one.world.wall(one.host)) < 1.0, 200.0)
    one.create(name)
    one.world.run(40.0)
    time = cluster_time(one)
    one.world.run(10.0)
    return time


@pytest.mark.parametrize(
    "skews",
    [(0, 7200, 0), (0, -7200, 0), (0, -7200), (0, 7200), (0, 7200, 3600, -3600, 0, 900, 0)],
    ids=str,
)
def test_every_time_is_found_although_the_clock_has_jumped(skews):
    one = started()
    times = [live(one, f"write-{number}", skew_s) for number, skew_s in enumerate(skews)]
    for number, time in enumerate(times):
        assert restored_names(one, time) == [f"write-{earlier}" for earlier in range(number + 1)]
    assert restore_at(one, times[-1]).gap == "" and one.violations == []
    assert len(restored_names(one, max(times) + 1000.0)) == len(skews)


@pytest.mark.parametrize("skews, expected", [((0, -550, 0), 1), ((0, 550, 0), 3)], ids=str)
def test_a_time_that_the_clock_showed_twice_means_the_moment_when_it_was_right(skews, expected):
    one = started()
    times = []
    for number, skew_s in enumerate(skews):
        times.append(live(one, f"write-{number}", skew_s))
        one.world.run(450.0)
    assert len(restored_names(one, times[expected - 1])) == expected
    assert "ambiguous" in restore_at(one, times[expected - 1]).gap


def test_a_time_that_the_clock_skipped_is_reported():
    one = started()
    time = live(one, "early", 0)
    live(one, "late", 7200)
    assert restored_names(one, time + 3600) == ["early"]
    assert "never showed that time" in restore_at(one, time + 3600).gap


def test_a_time_between_a_clean_stop_and_a_restore_has_no_gap():
    one = started()
    writer, one.writer, one.healthy_since = one.writer, None, float("inf")
    one.world.run(1.0)
    one.store.read(writer.flush())
    one.store.read(Founder(reader := Reader(one.codec), lambda: 0.0).attempt(None))
    claim = one.store.read(reader.head())
    first = claim.successor(claim.owner, time=claim.time + 100.0, index=claim.index + 1)
    one.store.objects[layout.record_name(first.sequence)] = one.codec.encode(first, reader.key)
    assert restore_at(one, claim.time + 50.0).gap == ""

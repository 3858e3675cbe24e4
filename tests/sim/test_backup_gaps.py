"""A restore says when the backup was not being written at the requested time."""

from __future__ import annotations

from pyswarm.backups import history, layout
from pyswarm.backups.founding import Founder
from pyswarm.backups.reader import Reader
from sim.test_failing_store import started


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

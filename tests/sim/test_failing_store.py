"""The backup keeps its rules on a store that fails, stalls, runs full or lists in any order."""

from __future__ import annotations

import gc
import sys

import pytest

from pyswarm._core.backups import history, layout, requests, writer
from pyswarm._core.backups.founding import Empty, Founder
from pyswarm._core.backups.reader import Reader
from pyswarm._core.backups.requests import Create, Delete, Get, List
from pyswarm.errors import DamagedBackup, NotABackup
from sim.failing_store import restored_names, run, started

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seeds", [range(12), range(12, 50)])
def test_the_backup_keeps_its_rules(seeds):
    failed, counts = run(seeds)
    assert failed == {}
    assert counts["reads: done"] and counts["flaky"] and counts["fill"] and counts["lags compared"]


def test_a_burst_on_a_slow_link_is_backed_up_and_restored_without_a_silence():
    one, outcomes = started(bandwidth=125_000.0), []
    for number in range(20):  # at once, so that entries are too large for a record
        one.create(f"large-{number}", 450_000)
    one.world.run(5.0)
    assert one.wait(lambda: one.writer.is_current, 300.0)
    coroutine = requests.retrying(history.restore_at(Reader(one.codec), "", None))
    one.view.run(one.other, coroutine, lambda *outcome: outcomes.append(outcome), lambda: True)
    assert one.wait(lambda: bool(outcomes), 200.0)
    assert len(list(outcomes[0][0].restored.store.all("config"))) == 20
    assert one.violations == []


def test_a_snapshot_that_the_records_need_does_not_wait_for_a_long_listing(monkeypatch):
    def list_for_an_hour(self, head):
        yield requests.Pause(3600.0)
        return 0

    monkeypatch.setattr(writer.Writer, "_check_objects", list_for_an_hour)
    one = started()
    one.writer._broken = one.writer.head.snapshot
    one.create("later")
    assert one.wait(lambda: restored_names(one) == ["later"], 10.0)


def test_an_entry_that_no_record_can_carry_goes_into_a_snapshot(monkeypatch):
    monkeypatch.setattr(writer, "LARGE_RECORD_S", 2.0)
    one = started(bandwidth=125_000.0)
    one.create("large", 450_000)
    written_at = one.host.machine.manager.clock.at(one.world.local(one.host))
    one.world.run(5.0)
    lagging = one.store.read(history.restore_at(Reader(one.codec), "", None))
    assert "lagging" in lagging.gap and lagging.restored.state.record.state_time <= written_at
    assert one.wait(lambda: one.writer.is_current, 60.0)
    assert restored_names(one) == ["large"] and one.violations == []


def test_a_store_that_is_slow_to_answer_is_given_more_time(monkeypatch):
    one = started()
    one.healthy_since = float("inf")
    monkeypatch.setattr(requests, "STALL_S", 0.004)  # below the simulated latency
    one.world.run(30.0)
    one.create("late")
    one.world.run(1.0)
    assert one.wait(lambda: one.writer.is_current, 60.0)


def test_a_full_store_recovers_once_its_history_expires():
    one = started(keep=20.0)
    for number in range(30):
        one.create(f"config-{number}")
        one.world.run(1.0)
    one.store.quota, one.healthy_since = one.store.used - 1000, float("inf")
    one.store.refused = (Create,)  # as if the first deletions had not made room yet
    one.create("late")
    one.world.run(60.0)
    reader = Reader(one.codec)
    first, head = one.store.read(history.span(reader, ""))
    assert first.sequence > head.oldest and one.store.read(reader.verify(head)) == 0
    one.store.refused = ()
    assert one.wait(lambda: one.writer.is_current, 10.0) and "late" in restored_names(one)


@pytest.mark.parametrize("kind", [Get, List, Delete])
def test_uploads_go_on_while_another_kind_of_request_is_refused(kind):
    one = started(keep=10.0)
    one.store.refused = (kind,)
    one.world.run(70.0)
    one.create("late")
    one.world.run(3.0)
    assert "late" in restored_names(one) and one.violations == []
    assert one.writer.duties.problems(float("inf")) and one.writer.duties.failures < 40


@pytest.mark.parametrize("skew_s", [0.0, -7200.0, 7200.0])
def test_the_lag_of_the_next_leader_begins_at_the_last_record(skew_s):
    one = started()
    one.world.run(100.0)
    one.store.refused, one.host.clock_skew_s = (Create,), skew_s
    one.create("lost")
    one.outage(40.0)
    one.restart(8.0)
    one.outage(5.0)
    age_s = one.world.now - one.acknowledged[0][1]
    assert age_s <= one.writer.lag_s and one.violations == []
    assert skew_s or one.writer.lag_s < age_s + 10.0


def test_a_leader_that_cannot_read_the_backup_reports_the_swarms_age():
    one = started()
    one.world.run(100.0)
    one.store.cut_off.add(one.host.name)
    one.restart(8.0)
    one.outage(2.0)
    assert one.writer.lag_s == pytest.approx(one.world.now, abs=5.0)


def test_a_verification_begins_again_if_all_its_states_expire():
    one = started(keep=10.0)
    stalls = [60.0]

    def stall_once(done, total, unit):
        while stalls:
            one.world.run(stalls.pop())

    reader, began_with = Reader(one.codec), max(one.records)
    reader.on_progress = stall_once
    first, head, unchecked = one.store.read(history.verify(reader, ""))
    assert began_with < first.sequence <= head.sequence and unchecked == 0


def test_the_next_leader_removes_the_parts_of_an_interrupted_snapshot():
    one = started()
    leftover = layout.snapshot_name(max(one.records) + 1, bytes(8)) + "-1"
    one.store.objects[leftover] = b"part"
    one.restart(4.0)
    one.world.run(5.0)
    assert leftover not in one.store.objects


@pytest.mark.parametrize("order", ["sorted", "reversed", "hashed"])
def test_the_head_is_found_with_few_requests_despite_a_gap(order):
    one = started(order=order)
    head = one.records[max(one.records)]
    for _ in range(200):
        head = head.successor(head.owner)
        data = one.codec.encode(head, layout.backup_key(one.host.machine.manager.store.swarm))
        one.store.objects[layout.record_name(head.sequence)] = data
    del one.store.objects[layout.record_name(100)]
    one.view.page_names, outcomes = 80, []
    one.view.run(
        one.other, Reader(one.codec).head(), lambda *end: outcomes.append(end), lambda: True
    )
    one.writer = None
    one.world.run(1.0)
    assert outcomes == [(head, None)] and one.view.requests == 3


def test_a_location_with_any_part_of_a_state_is_not_empty():
    one = started()
    objects = one.store.objects

    def attempt():
        return one.store.read(Founder(Reader(one.codec), lambda: 0.0).attempt(None))

    for name in [name for name in objects if name.startswith("log/ff")]:
        del objects[name]
    with pytest.raises(NotABackup, match="first upload has not finished"):
        attempt()
    objects[layout.snapshot_name(7, bytes(8)) + "-0"] = b"part"
    with pytest.raises(DamagedBackup, match="log/ is missing"):
        attempt()
    objects.clear()
    objects.update({"log/202701050930": b"foreign", "snapshots/._1": b"foreign"})
    assert attempt() == Empty()


def test_a_record_under_another_name_is_damage_and_not_a_wrong_secret():
    one = started()
    one.world.run(10.0)
    objects = one.store.objects
    objects[layout.record_name(max(one.records))] = objects[layout.record_name(1)]
    with pytest.raises(DamagedBackup, match=f"has the contents of {layout.record_name(1)}"):
        restored_names(one)


def test_a_restored_store_is_freed_without_a_garbage_collection():
    one = started()
    one.create("entry")
    one.world.run(2.0)
    gc.disable()
    try:
        restored = one.store.read(history.restore_at(Reader(one.codec), "", None)).restored
        restored.as_sole_manager(one.other.addr, one.rng)
        store = restored.store
        restored.release_store()
        assert sys.getrefcount(store) <= 2  # the variable, and the argument
    finally:
        gc.enable()

"""The disk's thread groups writes, keeps jobs in order, and answers every request."""

import asyncio
import os
import threading
from unittest.mock import Mock

import pytest
import trio
from storage_helpers import IDENTITY, Answers, Log, batch, blocked

from pyswarm.errors import Cancelled, ContractViolation
from pyswarm.storage import DiskThread, FileStorage, writer
from pyswarm.storage.writer import until_done

pytestmark = pytest.mark.usefixtures("closes_its_files")


class Recorder(list):
    def write(self, items):
        self.append("".join(items))


@pytest.fixture
def disk():
    disk = DiskThread(lambda job: job())
    yield disk
    disk.close()


def test_waiting_writes_form_groups_that_end_at_a_job_or_at_the_limit(disk, monkeypatch):
    monkeypatch.setattr(writer, "GROUP_ITEMS_MAX", 3)
    groups = Recorder()
    with blocked(disk):
        for item in "abcde!fg":
            disk.run(lambda: groups.append("!")) if item == "!" else disk.submit(groups, item)
    disk.close()
    assert groups == ["abc", "de", "!", "fg"]
    assert (disk.times.groups, disk.times.items) == (3, 7)


def test_an_error_is_logged_only_if_nobody_waits_for_it(disk, caplog):
    disk.run(lambda: None)
    disk.run(lambda: int("awaited"), Answers())
    disk.run(lambda: int("unnoticed"))
    disk.close()
    assert ["unnoticed" in message for message in caplog.messages] == [True]


def test_work_in_slices_excludes_inline_writes_and_is_cancelled_by_closing(disk):
    answers, is_running = Answers(), threading.Event()

    def endless():
        try:
            while True:
                yield is_running.set()
        finally:
            answers("cleaned up")

    disk.estimate.expected = 0.0
    assert disk.write_here(Recorder(), "a", Answers())
    disk.estimate.expected = disk.estimate.paused_until = 0.0
    disk.run_in_slices(endless(), answers)
    assert is_running.wait(60)
    assert not disk.write_here(Recorder(), "b", answers)
    disk.close()
    assert list(map(type, answers.errors)) == [str, Cancelled]


def test_answers_go_to_the_loop_that_is_running_now():
    disk, answers = DiskThread(), []

    async def close_while_cancelled():
        disk.run(lambda: None, answers.append)
        with trio.move_on_after(0):
            await disk.aclose()
        assert answers == [None]

    with pytest.raises(ZeroDivisionError):
        trio.run(until_done, lambda done: disk.run(lambda: 1 / 0, done))
    disk.run(lambda: None)
    trio.run(close_while_cancelled)


@pytest.mark.parametrize(
    ("seconds", "pause", "stays_inline"),
    [(0.0005, 0, True), (0.01, 9, False), (0.025, 0, False), (0.025, 9, True)],
)
def test_a_slow_inline_write_hands_the_next_to_the_thread(
    disk, monkeypatch, seconds, pause, stays_inline
):
    groups, waited = Recorder(), 0
    monkeypatch.setattr(writer, "SCHEDSTAT", "")
    monkeypatch.setattr(writer, "perf_counter", lambda: len(groups) * seconds + waited)
    disk.estimate.expected = 0.0
    assert disk.write_here(groups, "a", Answers())
    if seconds >= writer.STALL_SECONDS:  # the pause applies even if the disk seems quick again
        disk.estimate.expected = 0.0
    waited = pause
    assert disk.write_here(groups, "b", Answers()) == stays_inline


def test_a_stuck_write_is_visible_and_can_be_abandoned(disk):
    assert disk.pending_write is None
    with blocked(disk):
        thread = disk._thread
        assert disk.pending_write == 0 and not disk.is_closed
        disk.abandon()
        assert disk.is_closed
    thread.join(60)
    assert not thread.is_alive() and disk.pending_write is None


def test_quick_writes_on_the_thread_are_measured_and_enable_inline_writes(disk, monkeypatch):
    monkeypatch.setattr(writer, "perf_counter", lambda: 0.0)
    for _ in range(9):
        disk.submit(Recorder(), "a")  # each writer has a group of its own
    disk.close()
    assert disk.is_closed and disk.estimate.is_quick(0.0) and sum(disk.times.buckets) == 9


def test_the_wait_for_a_core_is_read_from_the_kernel(tmp_path, monkeypatch):
    (tmp_path / "schedstat").write_text("1 2000000000 3")
    monkeypatch.setattr(writer, "SCHEDSTAT", tmp_path / "schedstat")
    waits = writer.RunQueueWait()
    assert waits.seconds() == 2
    waits.close()


async def test_a_given_way_to_deliver_answers_also_applies_inside_a_loop(disk):
    disk.run(lambda: None, answers := Answers())
    disk.close()
    assert answers.errors == [None]


def test_an_asyncio_task_gets_its_answer_in_its_own_loop():
    async def main():
        answers, disk = [], DiskThread()
        disk.run(lambda: None, answers.append)
        disk.close()
        assert answers == []
        await asyncio.sleep(0)
        assert answers == [None]

    asyncio.run(main())


def test_an_asyncio_task_waits_for_its_job_and_gets_its_error(disk):
    async def main():
        async with asyncio.timeout(60):
            await until_done(lambda done: disk.run(lambda: 1 / 0, done))

    with pytest.raises(ZeroDivisionError):
        asyncio.run(main())


def test_writes_on_the_loop_leave_no_file_open(disk):
    recorder, before = Recorder(), len(os.listdir("/dev/fd"))
    for item in "abc":
        disk.estimate = writer.SyncEstimate()
        disk.estimate.expected = 0.0
        assert disk.write_here(recorder, item, lambda error: None)
    disk.close()
    assert recorder == ["a", "b", "c"] and len(os.listdir("/dev/fd")) <= before


def test_a_load_sees_the_writes_that_were_in_flight(tmp_path, monkeypatch):
    log, is_waiting = Log(tmp_path), threading.Event()
    disk = log.storage.disk
    monkeypatch.setattr(writer, "time", Mock(sleep=lambda seconds: is_waiting.set()))
    disk.run(is_waiting.wait)
    log.storage.submit(batch(term=9), Answers())
    try:
        loaded = FileStorage(tmp_path / "raft", IDENTITY, log.ring, disk).load()
    finally:
        is_waiting.set()
        log.close()
    assert loaded.hard_state.term == 9


def test_a_load_does_not_wait_for_a_thread_that_has_died(tmp_path, monkeypatch):
    log, deaths = Log(tmp_path), []
    disk = log.storage.disk
    monkeypatch.setattr(threading, "excepthook", deaths.append)
    monkeypatch.setattr(
        writer, "SCHEDSTAT", str(tmp_path / "none")
    )  # the thread would not close it
    monkeypatch.setattr(writer, "time", Mock(sleep=lambda seconds: pytest.fail("the load waits")))
    monkeypatch.setattr(log.storage, "tidy", Mock(side_effect=MemoryError))
    log.storage.submit(batch(term=9), Answers())
    disk._thread.join()
    assert [death.exc_type for death in deaths] == [MemoryError]
    assert FileStorage(tmp_path / "raft", IDENTITY, log.ring, disk).load().hard_state.term == 9
    log.close()


def test_a_load_waits_for_work_in_slices(tmp_path, monkeypatch):
    log, is_running, is_waiting = Log(tmp_path), threading.Event(), threading.Event()
    disk, steps = log.storage.disk, []

    def slices():
        while not is_waiting.is_set():
            yield is_running.set()
        steps.append("finished")

    answers = Answers()
    disk.run_in_slices(slices(), Answers())
    disk.run(lambda: None, answers)
    assert is_running.wait(60) and answers.wait(1) == [None]
    monkeypatch.setattr(writer, "time", Mock(sleep=lambda seconds: is_waiting.set()))
    try:
        FileStorage(tmp_path / "raft", IDENTITY, log.ring, disk).load()
        assert steps == ["finished"]
    finally:
        log.close()


def test_a_closed_disk_refuses_further_work(disk):
    disk.close()
    with pytest.raises(ContractViolation, match="the disk is closed"):
        disk.run(lambda: None)

"""The disk's thread groups writes, keeps jobs in order, and answers every request."""

import threading

import pytest
import trio
from storage_helpers import Answers, blocked

from pyswarm.errors import Cancelled
from pyswarm.storage import DiskThread, writer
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

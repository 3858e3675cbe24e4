"""Small batches on a fast disk are written on the event loop, all others on the disk thread."""

from __future__ import annotations

import errno
import os
import signal
import threading
import time
from contextlib import closing
from unittest.mock import Mock

import pytest
import trio
from storage_helpers import IDENTITY, batch, entries, entry, snapshot

from pyswarm.raft import Entry, EntryKind
from pyswarm.storage import DiskFull, DiskThread, FileStorage, writer
from pyswarm.storage.files import SystemFiles
from pyswarm.storage.filestorage import PROMPT_BYTES_MAX, PROMPT_ENTRIES_MAX
from pyswarm.storage.writer import (
    INLINE_PAUSE_SECONDS,
    INLINE_SECONDS,
    STALL_SECONDS,
    RunQueueWait,
    SyncEstimate,
)

pytestmark = pytest.mark.real_time


class StorageHarness:
    """A storage whose disk thread queues its callbacks in ``heard``.

    ``answers`` has the results.
    """

    def __init__(self, path, *, files=None, segment_bytes=16 * 1024 * 1024) -> None:
        self.path = path
        self.heard = []
        self.told = threading.Event()
        self.disk = DiskThread(self._hear)
        self.storage = FileStorage(
            path / "raft", IDENTITY, None, self.disk, files=files, segment_bytes=segment_bytes
        )
        self.storage.load()
        self.answers = []

    def _hear(self, job) -> None:
        self.heard.append(job)
        self.told.set()

    def put(self, item, *, prompt=True) -> bool:
        """Write ``item``; True if that was done before ``submit`` returned."""
        before = len(self.answers)
        self.told.clear()
        self.storage.submit(item, self.answers.append, prompt=prompt)
        here = len(self.answers) > before
        if not here:
            assert self.told.wait(60)
            self.heard.pop()()
            while self.disk._finished != self.disk._submitted:
                time.sleep(0.001)  # the thread has answered, and is about to be idle
        assert len(self.answers) == before + 1
        return here

    def quick(self) -> StorageHarness:
        self.put(batch(term=1))  # makes the first segment
        self.disk.estimate.expected = 0.0
        return self

    def indexes(self) -> list[int]:
        self.disk.close()
        self.storage.close_blocking()
        found = FileStorage(self.path / "raft", IDENTITY, None, DiskThread()).load()
        return [one.index for one in found.entries]


def test_fast_disk_is_written_inline(tmp_path) -> None:
    harness = StorageHarness(tmp_path).quick()
    assert harness.put(batch(entry(1), term=2))
    harness.disk.estimate.expected = 0.0
    assert not harness.put(batch(entry(2)), prompt=False)
    harness.disk.estimate.expected = 0.0
    assert harness.put(batch(entry(3)))
    assert harness.answers == [None] * 4
    assert harness.disk.times.items == 4
    assert harness.indexes() == [1, 2, 3]


def test_disk_is_assumed_slow_until_measured(tmp_path) -> None:
    harness = StorageHarness(tmp_path)
    assert not harness.put(batch(term=1))
    harness.disk.estimate.expected = 2 * INLINE_SECONDS
    assert not harness.put(batch(entry(1)))
    assert harness.indexes() == [1]


def test_inline_write_does_not_overtake_queued_writes(tmp_path) -> None:
    """While the disk thread has queued work, later writes go to the thread as well."""
    harness = StorageHarness(tmp_path).quick()
    gate, order = threading.Event(), []
    harness.disk.run(lambda: gate.wait(60))
    for index in (1, 2):
        done = lambda error, index=index: order.append(index)  # noqa: E731
        harness.storage.submit(batch(entry(index)), done, prompt=True)
    assert order == []
    gate.set()
    assert harness.indexes() == [1, 2]
    for job in harness.heard:
        job()
    assert order == [1, 2]


def test_answers_come_in_order(tmp_path) -> None:
    """A result that the thread has not yet delivered still comes before those of later writes."""
    harness = StorageHarness(tmp_path).quick()
    harness.told.clear()
    harness.storage.submit(batch(entry(1)), harness.answers.append)
    assert harness.told.wait(60)
    while harness.disk._finished != harness.disk._submitted:
        time.sleep(0.001)
    before = len(harness.answers)
    harness.told.clear()
    harness.storage.submit(batch(entry(2)), harness.answers.append, prompt=True)
    assert len(harness.answers) == before
    assert harness.told.wait(60)
    assert harness.indexes() == [1, 2]


@pytest.mark.parametrize(
    "item",
    [
        batch(*entries(1, PROMPT_ENTRIES_MAX + 1)),
        batch(entry(1, 1, b"x" * (PROMPT_BYTES_MAX + 1))),
        batch(snap=snapshot(3)),
    ],
    ids=["many entries", "many bytes", "a snapshot"],
)
def test_large_writes_go_to_the_thread(tmp_path, item) -> None:
    harness = StorageHarness(tmp_path).quick()
    assert not harness.put(item)
    harness.disk.close()


def test_the_thread_makes_a_new_segment(tmp_path) -> None:
    harness = StorageHarness(tmp_path, segment_bytes=8192).quick()
    assert harness.put(batch(entry(1, 1, b"x" * 4000)))
    harness.disk.estimate.expected = 0.0
    assert not harness.put(batch(entry(2, 1, b"x" * 4000)))
    assert harness.indexes() == [1, 2]


def test_full_disk_fails_inline_writes_like_threaded_ones(tmp_path) -> None:
    class Full(SystemFiles):
        full = False

        def write(self, fd, data, offset, *, sync) -> None:
            if self.full:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            super().write(fd, data, offset, sync=sync)

    files = Full()
    harness = StorageHarness(tmp_path, files=files).quick()
    files.full = True
    assert harness.put(batch(entry(1)))
    assert isinstance(harness.answers[-1], DiskFull)
    files.full = False
    harness.disk.estimate.expected = 0.0
    assert not harness.put(batch(entry(1))), "it begins a new segment"
    assert harness.answers[-1] is None
    assert harness.indexes() == [1]


def test_speed_estimate_follows_the_disk() -> None:
    estimate = SyncEstimate()
    assert not estimate.is_quick(0.0)
    for _ in range(20):
        estimate.add(0.0002)
    assert estimate.is_quick(0.0)
    for _ in range(20):
        estimate.add(0.004)
    assert not estimate.is_quick(0.0)
    for _ in range(40):
        estimate.add(0.0002)
    assert estimate.is_quick(0.0)


def test_thread_timings_inflated_by_lock_waits_are_discounted() -> None:
    estimate = SyncEstimate()
    for _ in range(10):
        for seconds in (0.005, 0.004, 0.0002, 0.007):
            estimate.add_threaded(seconds)
    assert estimate.is_quick(0.0)
    for _ in range(40):
        estimate.add_threaded(0.004)
    assert not estimate.is_quick(0.0)


def test_inline_stall_suspends_inline_writes_for_a_while() -> None:
    estimate = SyncEstimate()
    estimate.expected = 0.0
    estimate.add_inline(STALL_SECONDS / 2, 100.0)
    assert estimate.is_quick(100.0)
    estimate.add_inline(STALL_SECONDS, 100.0)
    assert not estimate.is_quick(100.0 + 0.9 * INLINE_PAUSE_SECONDS)
    assert estimate.is_quick(100.0 + INLINE_PAUSE_SECONDS)


def test_a_busy_core_does_not_make_the_disk_slow(tmp_path, monkeypatch) -> None:
    """The disk is fast, but other processes occupy the CPU for longer than a slow write takes."""

    class Queue:
        waited = 0.0

        def seconds(self, since: float = 0.0) -> float:
            return self.waited

        def close(self) -> None: ...

    class Busy(SystemFiles):
        def write(self, *args, **options) -> None:
            began = time.perf_counter()
            super().write(*args, **options)
            time.sleep(2 * STALL_SECONDS)
            queue.waited += time.perf_counter() - began

    queue = Queue()
    monkeypatch.setattr(writer, "RunQueueWait", lambda: queue)
    harness = StorageHarness(tmp_path, files=Busy()).quick()
    assert harness.put(batch(entry(1)))
    assert harness.disk.estimate.paused_until == 0.0, "the loop may write the next one, too"
    assert harness.disk.times.seconds >= 2 * 2 * STALL_SECONDS, "the metrics tell what callers felt"
    assert harness.indexes() == [1]


def test_cpu_wait_time_is_read_where_the_kernel_reports_it(monkeypatch) -> None:
    waits = RunQueueWait()
    before = waits.seconds()
    time.sleep(0.001)
    assert waits.seconds() >= before >= 0.0
    waits.close()
    monkeypatch.setattr(writer, "SCHEDSTAT", "/proc/no-such-file")
    waits = RunQueueWait()
    assert waits.seconds() == 0.0
    waits.close()


@pytest.mark.usefixtures("default_sigint")
def test_keyboard_interrupt_is_not_treated_as_a_disk_failure(tmp_path) -> None:
    """The interrupt is raised after the write completes, and the storage accepts the next write."""

    class Interrupted(SystemFiles):
        armed = False

        def write(self, *args, **options) -> None:
            super().write(*args, **options)
            if self.armed:
                self.armed = False
                signal.raise_signal(signal.SIGINT)

    files = Interrupted()
    harness = StorageHarness(tmp_path, files=files).quick()

    async def main() -> None:
        files.armed = True
        assert harness.put(batch(entry(1), term=2))
        assert harness.answers == [None, None]
        await trio.sleep_forever()  # trio delivers the interrupt at this checkpoint

    with pytest.raises(KeyboardInterrupt):
        trio.run(main)
    harness.put(batch(entry(2)))
    assert harness.answers == [None] * 3
    assert harness.indexes() == [1, 2]


def test_small_writes_rarely_preallocate_blocks(tmp_path) -> None:
    ends = []

    class Watched(SystemFiles):
        def write(self, fd, data, offset, *, sync) -> None:
            if data.endswith(bytes(1000)):
                ends.append(offset + len(data))
            super().write(fd, data, offset, sync=sync)

    harness = StorageHarness(tmp_path, files=Watched(), segment_bytes=100_000)
    for index in range(1, 221):
        harness.put(batch(Entry(index, 1, EntryKind.NORMAL, b"x" * 500)))
    assert ends == [65_536, 100_000, 65_536], "never beyond a segment, and anew in the next"
    assert harness.indexes() == list(range(1, 221))


def test_a_write_is_refused_if_no_event_loop_could_receive_its_answer() -> None:
    with closing(DiskThread()) as disk, pytest.raises(RuntimeError, match="async context"):
        disk.submit(Mock(), batch(entry(1)))

"""A full disk rejects writes and recovers; a failing disk stops. No partial write counts."""

from __future__ import annotations

import errno

import pytest
from storage_crash_files import FailingFiles
from storage_helpers import IDENTITY, Answers, Log, batch, entries, entry, snapshot

from pyswarm.storage import DiskFull, DiskThread, FileStorage, StateFile, WriteFailed

pytestmark = pytest.mark.real_time


OPERATIONS = ["create", "allocate", "write", "sync", "rename", "sync_directory"]


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize("when", ["first write", "in a segment", "at a roll", "snapshot"])
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EMFILE], ids=errno.errorcode.get)
def test_a_full_disk_refuses_and_recovers(tmp_path, operation, when, code) -> None:
    files = FailingFiles()
    log = Log(tmp_path, files=files, segment_bytes=4096)
    written = 0
    if when != "first write":
        log.put(batch(*entries(1, 3), term=1))
        written = 3
    if when == "at a roll":
        log.put(batch(entry(4, 1, b"x" * 3500)))
        written = 4
    item = batch(*entries(written + 1, written + 9))
    if when == "snapshot":
        item = batch(*entries(written + 1, written + 9), snap=snapshot(3))
    files.code, files.at = code, {operation}
    error = log.write(item)
    assert error is None or isinstance(error, DiskFull)
    if error is not None:
        again = log.write(item)
        assert again is None or isinstance(again, DiskFull)
        files.code = 0
        if again is not None:
            log.put(item)
    files.code = 0
    log.put(batch(entry(written + 10)))
    log.close()
    found = Log(tmp_path, segment_bytes=4096).recovered
    base = found.snapshot.index if found.snapshot else 0
    assert [e.index for e in found.entries] == list(range(base + 1, written + 11))
    assert base == (3 if when == "snapshot" else 0)


@pytest.mark.parametrize("operation", OPERATIONS)
def test_after_a_refusal_nothing_else_is_taken(tmp_path, operation) -> None:
    """A group whose sync failed may still be complete in the file.

    The next segment records where the log ended, and the same entries are then written again.
    """
    files = FailingFiles()
    log = Log(tmp_path, files=files, segment_bytes=4096)
    log.put(batch(*entries(1, 3), term=1))
    files.code, files.at = errno.ENOSPC, {operation}
    refused = batch(*entries(4, 9, 2), term=2)
    error = log.write(refused)
    files.code = 0
    if error is not None:
        assert log.write(batch(term=3)) is error
        assert log.write(batch(term=3), refused) is error
        log.put(refused, batch(term=3))
    found = Log(tmp_path, segment_bytes=4096).recovered
    assert found.entries == entries(1, 3) + entries(4, 9, 2)
    assert found.hard_state.term == (2 if error is None else 3)


def test_a_refused_group_must_be_repeated_from_its_first_batch(tmp_path) -> None:
    log = Log(tmp_path, files=(files := FailingFiles()))
    log.put(batch(entry(1), term=1))
    new_term, append = batch(term=2), batch(entry(2, 2))
    files.code, files.at = errno.ENOSPC, {"write"}
    assert isinstance(log.write(new_term, append), DiskFull)
    files.code = 0
    assert isinstance(log.write(append), DiskFull)
    log.put(new_term, append)
    log.close()
    found = Log(tmp_path).recovered
    assert (found.hard_state.term, found.entries) == (2, (entry(1), entry(2, 2)))


def test_a_failing_disk_stops_the_storage(tmp_path) -> None:
    files = FailingFiles()
    log = Log(tmp_path, files=files)
    log.put(batch(*entries(1, 3), term=1))
    files.code, files.at = errno.EIO, {"sync"}
    assert isinstance(log.write(batch(entry(4))), WriteFailed)
    files.code = 0
    error = log.write(batch(entry(4)))
    assert isinstance(error, WriteFailed) and error.outcome == "unknown"
    log.close()
    found = Log(tmp_path).recovered
    assert found.entries == entries(1, 3)


def test_gap_in_entry_indexes_is_rejected(tmp_path) -> None:
    log = Log(tmp_path)
    log.put(batch(*entries(1, 3), term=1))
    assert "ends at 3" in str(log.write(batch(entry(5))))


def test_batches_queued_behind_a_failed_write_fail_too(tmp_path) -> None:
    """The disk thread must not write the second batch after the first has failed."""
    files = FailingFiles()
    heard: list = []
    disk = DiskThread(heard.append)  # answers are delivered when the test says so
    storage = FileStorage(tmp_path / "raft", IDENTITY, None, disk, files=files)
    storage.load()
    files.code, files.at = errno.ENOSPC, {"create"}
    answers = Answers()
    storage.submit(batch(entry(1), term=1), answers)
    wait_for(lambda: len(heard) == 1)
    files.code = 0
    storage.submit(batch(term=2), answers)  # the failure has not been delivered yet
    wait_for(lambda: len(heard) == 2)
    for tell in heard:
        tell()
    assert [type(error) for error in answers.errors] == [DiskFull, DiskFull]
    storage.submit(batch(entry(1), term=1), answers)  # in order, once more
    storage.submit(batch(term=2), answers)
    wait_for(lambda: len(heard) >= 3)
    disk.close()
    for tell in heard[2:]:
        tell()
    assert answers.errors[2:] == [None, None]
    storage.close_blocking()
    found = FileStorage(tmp_path / "raft", IDENTITY, None, DiskThread()).load()
    assert found.entries == entries(1, 1) and found.hard_state.term == 2


def wait_for(condition) -> None:
    import time

    for _ in range(20_000):
        if condition():
            return
        time.sleep(0.001)
    raise AssertionError("it did not come")


@pytest.mark.parametrize("operation", OPERATIONS)
def test_state_file_recovers_from_a_full_disk(tmp_path, operation) -> None:
    files = FailingFiles()
    state = StateFile(tmp_path / "state", None, DiskThread(), files=files)
    assert state.write([{"a": b"1"}]) is None
    files.code, files.at = errno.ENOSPC, {operation}
    first = state.write([{"b": b"2"}])
    second = state.write([{"a": b"3"}])
    files.code = 0
    assert all(error is None or isinstance(error, DiskFull) for error in (first, second))
    assert state.write([{}]) is None  # what failed is written with whatever comes next
    state.close_blocking()
    found = StateFile(tmp_path / "state", None, DiskThread())
    assert (found.load("a"), found.load("b")) == (b"3", b"2")


def test_failed_disk_job_does_not_affect_the_next(tmp_path) -> None:
    disk = DiskThread(lambda job: job())
    answers = Answers()

    def fails() -> None:
        raise DiskFull("no room")

    disk.run(fails, answers)
    disk.run(lambda: None, answers)
    errors = answers.wait(2)
    disk.close()
    assert isinstance(errors[0], DiskFull) and errors[1] is None


def test_an_unexpected_exception_is_a_failed_write(tmp_path, monkeypatch, closes_its_files) -> None:
    files = FailingFiles()
    log = Log(tmp_path, files=files)
    state = StateFile(tmp_path / "state", None, log.storage.disk, files=files)
    log.put(batch(entry(1)))
    assert state.write([{"a": b"1"}]) is None
    monkeypatch.setattr(files, "write", lambda *_, **__: 1 / 0)
    for error in (log.write(batch(entry(2))), *(state.write([{"a": b"2"}]) for _ in range(2))):
        assert isinstance(error, WriteFailed) and isinstance(error.__cause__, ZeroDivisionError)


@pytest.mark.parametrize("refused", [batch(entry(2)), batch(entry(2, 2), term=2)])
def test_a_write_whose_sync_failed_is_not_recovered(tmp_path, refused, closes_its_files) -> None:
    files = FailingFiles()
    log = Log(tmp_path, files=files)
    log.put(batch(entry(1), term=1))
    files.code, files.at = errno.ENOSPC, {"sync"}
    assert isinstance(log.write(refused), DiskFull)
    assert Log(tmp_path).recovered.entries == (entry(1),)
    files.code = 0
    log.storage.roll()
    log.close()
    found = Log(tmp_path).recovered
    assert (found.entries, found.hard_state.term, found.notes) == ((entry(1),), 1, ())


def test_a_refused_first_write_after_a_restart_keeps_the_log(tmp_path) -> None:
    log = Log(tmp_path)
    log.put(batch(*entries(1, 3), term=1))
    log.close()
    log = Log(tmp_path, files=(files := FailingFiles()))
    files.code, files.at = errno.ENOSPC, {"allocate"}
    assert isinstance(log.write(batch(entry(4))), DiskFull)
    log.close()
    assert Log(tmp_path).recovered.entries == entries(1, 3)

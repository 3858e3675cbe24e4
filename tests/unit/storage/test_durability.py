"""Each kind of write is durable when it is acknowledged, and so is whatever a restart has read."""

import errno
import os
import sys
from types import SimpleNamespace

import pytest
from storage_crash_files import CrashFiles, FailingFiles
from storage_helpers import Log, Model, batch, entries, entry, snapshot

from pyswarm._io.host.paths import sync_data
from pyswarm.storage import DiskFull, DiskThread, StateFile

pytestmark = pytest.mark.usefixtures("closes_its_files")

HISTORIES = {
    "first write": [],
    "append": [batch(entry(4))],
    "empty batch": [batch()],
    "append with a vote": [batch(entry(4), term=2)],
    "new segment": [batch(snap=snapshot(2)), batch(entry(4, 1, b"x" * 2000))],
    "snapshot at the end": [batch(snap=snapshot(3)), batch(entry(4))],
    "snapshot of a replaced entry": [batch(*entries(3, 4, 2)), batch(snap=snapshot(3, 2))],
    "snapshot before a replaced entry": [
        batch(entry(4, 2)),
        batch(*entries(5, 6, 3)),
        batch(entry(6, 4)),
        batch(snap=snapshot(5, 3)),
    ],
    "older term": [batch(entry(4, 3)), batch(*entries(4, 5, 2)), batch(snap=snapshot(4, 2))],
    "snapshot twice": [batch(entry(10, 2), snap=snapshot(9, 2)), batch(snap=snapshot(9, 2))],
    "snapshot after a received one": [
        batch(entry(4, 3)),
        batch(snap=snapshot(9, 2)),
        batch(*entries(10, 11, 3)),
        batch(snap=snapshot(10, 3)),
    ],
    "term before a replaced one": [
        batch(entry(4, 2), entry(5, 4)),
        batch(*entries(5, 6, 3)),
        batch(snap=snapshot(4, 2)),
    ],
}


@pytest.mark.parametrize("history", HISTORIES.values(), ids=HISTORIES)
def test_an_acknowledged_batch_survives_a_power_loss(tmp_path, history):
    files, model = CrashFiles(), Model()
    log = Log(tmp_path / "live", sealed=False, files=files, segment_bytes=1024)
    for item in [batch(*entries(1, 3), term=1), *history]:
        log.put(item)
        model.apply(item)
    assert len(files.path_by_fd) == 1
    files.survive(tmp_path / "live", tmp_path / "left", "dropped")
    assert model.matches(Log(tmp_path / "left", sealed=False).recovered)


def test_a_group_with_a_gap_between_its_batches_is_refused(tmp_path):
    assert Log(tmp_path).write(batch(entry(1)), batch(entry(3))) is not None


def test_a_segment_is_durable_before_the_manifest_names_it(tmp_path):
    class Checking(CrashFiles):
        def rename(self, source, target):
            for path in target.parent.glob("*.wal"):
                assert self.durable[self.durable_names[path]]
            super().rename(source, target)

    log = Log(tmp_path, files=Checking(), segment_bytes=1024)
    log.put(batch(entry(1)))
    log.close()


def test_a_trailer_is_durable_before_its_segment_is_shortened(tmp_path):
    files = CrashFiles()
    crashed = Log(tmp_path, files=files, segment_bytes=1024)
    crashed.put(batch(entry(1)))
    files.close(*files.path_by_fd)
    log = Log(tmp_path, files=files)
    log.storage.trim()
    log.close()
    assert files.log[-4:] == ["write", "sync", "truncate", "sync"]


@pytest.mark.parametrize(("index", "segments"), [(2, 2), (3, 1)])
def test_a_segment_is_removed_as_soon_as_a_snapshot_covers_it(tmp_path, index, segments):
    log = Log(tmp_path, files=(files := CrashFiles()), segment_bytes=1024)
    log.put(batch(*entries(1, 3)))
    log.storage.roll()
    log.put(batch(snap=snapshot(index)))
    log.close()
    assert sum(path.suffix == ".wal" for path in files.durable_names) == segments


def test_a_restart_syncs_what_a_killed_process_has_left_in_the_cache(tmp_path):
    files, disk = CrashFiles(), DiskThread()
    log, state = (
        Log(tmp_path, sealed=False, files=files),
        StateFile(tmp_path / "state", None, disk, files=files),
    )
    log.put(batch(entry(1)))
    state.write([{"a": b"1"}])
    log.close()
    state.close_blocking()
    Log(tmp_path, sealed=False, files=files)
    StateFile(tmp_path / "state", None, disk, files=files)
    assert all(files.durable[inode] == files.live[inode] for inode in files.names.values())


@pytest.mark.parametrize("size", [0, 9, 2 << 20], ids=["first write", "append", "beyond the file"])
def test_an_acknowledged_value_survives_a_power_loss(tmp_path, size):
    files, disk = CrashFiles(), DiskThread()
    state = StateFile(tmp_path / "live/state", None, disk, files=files)
    values = {"a": b"1", "b": b"x" * size} if size else {"a": b"1"}
    for name, value in values.items():
        assert state.write([{name: value}]) is None
    assert len(files.path_by_fd) == 1
    assert files.log.count("rename state") == 1 + (size > 9)
    files.survive(tmp_path / "live", tmp_path / "left", "dropped")
    found = StateFile(tmp_path / "left/state", None, disk)
    assert ({name: found.load(name) for name in found.names()}, found.notes) == (values, [])


def test_a_flush_writes_only_what_an_earlier_write_could_not(tmp_path):
    files = FailingFiles()
    state = StateFile(tmp_path / "state", None, DiskThread(), files=files)
    for code, changes, is_behind in [
        (errno.ENOSPC, {}, False),
        (errno.ENOSPC, {"a": b""}, True),
        (0, {}, False),
        (errno.ENOSPC, {}, False),
    ]:
        files.code = code
        assert isinstance(state.write([changes]), DiskFull) == state.is_behind == is_behind
    state.close_blocking()


@pytest.mark.parametrize("platform", [sys.platform, "darwin"])
def test_a_segment_has_its_whole_size_from_the_start(tmp_path, monkeypatch, platform):
    files = FailingFiles()
    fd = files.create(tmp_path / "segment")
    monkeypatch.setattr("sys.platform", platform)
    for size in (8192, 1):
        files.allocate(fd, size)
    status = os.fstat(fd)
    files.close(fd)
    assert (status.st_size, status.st_blocks > 0) == (8192, platform == "linux")


def test_a_segment_that_cannot_be_begun_is_closed(tmp_path):
    log = Log(tmp_path, files=(files := FailingFiles()))
    files.code, files.at = errno.ENOSPC, {"allocate"}
    assert isinstance(log.write(batch(entry(1))), DiskFull)
    assert Log(tmp_path).recovered.is_empty


def test_macos_falls_back_to_fsync_only_where_a_full_sync_is_unsupported(monkeypatch):
    codes, synced = [errno.ENOTSUP, errno.EIO], []

    def fail(fd, command):
        raise OSError(codes.pop(0), "failed")

    monkeypatch.setattr("sys.platform", "darwin")
    monkeypatch.setitem(sys.modules, "fcntl", SimpleNamespace(fcntl=fail, F_FULLFSYNC=51))
    monkeypatch.setattr("os.fsync", synced.append)
    sync_data(7)
    with pytest.raises(OSError, match="failed"):
        sync_data(8)
    assert synced == [7]

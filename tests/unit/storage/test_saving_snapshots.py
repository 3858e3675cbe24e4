"""A snapshot is saved in slices between other writes, and replaces older files once it counts."""

import errno

import pytest
from storage_crash_files import CrashFiles, FailingFiles
from storage_helpers import Answers, Log, batch, blocked, entries, entry, snapshot

from pyswarm.storage import DamagedRecords, DiskFull, Identity, OtherNode, snapshots
from pyswarm.storage.snapshots import snapshot_name

pytestmark = pytest.mark.usefixtures("closes_its_files")

LARGE = snapshot(2, 1, (b"x" * 1000,) * 9)


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(snapshots, "SLICE_BYTES", 500)


def stored(root):
    return sorted(int(path.name[:16], 16) for path in root.glob("raft/*.snap*"))


def test_a_write_does_not_wait_for_a_snapshot_that_is_being_saved(tmp_path):
    log, answers = Log(tmp_path), Answers()
    with blocked(log.storage.disk):
        log.storage.save_snapshot(LARGE, lambda error: answers(error or "saved"))
        log.storage.submit(batch(entry(1)), answers)
    assert answers.wait(2) == [None, "saved"]
    log.close()
    assert stored(tmp_path) == [2] and Log(tmp_path).recovered.snapshot is None


@pytest.mark.parametrize("is_finished", [True, False])
def test_a_snapshot_that_is_saved_in_advance_is_written_once(tmp_path, is_finished):
    log, answers = Log(tmp_path, files=(files := CrashFiles())), Answers()
    with blocked(log.storage.disk):
        log.storage.save_snapshot(LARGE, answers)
        if not is_finished:
            log.storage.submit(batch(snap=LARGE), answers)
    if is_finished:
        answers.wait(1)
        log.storage.submit(batch(snap=LARGE), answers)
    assert answers.wait(2) == [None, None]
    log.close()
    assert files.log.count(f"create {snapshot_name(2, 1)}.tmp") == 1
    assert Log(tmp_path).recovered.snapshot == LARGE


def test_a_failed_snapshot_leaves_nothing_and_can_be_written_later(tmp_path):
    log, answers = Log(tmp_path, files=(files := FailingFiles())), Answers()
    files.code, files.at = errno.ENOSPC, {"sync"}
    log.storage.save_snapshot(LARGE, answers)
    assert isinstance(answers.wait(1)[0], DiskFull) and stored(tmp_path) == []
    files.code = 0
    log.storage.submit(batch(snap=LARGE), answers)
    log.close()
    assert answers.errors[1:] == [None] and Log(tmp_path).recovered.snapshot == LARGE


def test_closing_the_log_abandons_a_snapshot(tmp_path):
    log, answers = Log(tmp_path), Answers()
    with blocked(log.storage.disk):
        log.storage.save_snapshot(LARGE, answers)
        log.storage.disk.run(log.storage.close_blocking)
    answers.wait(1)
    log.close()
    assert stored(tmp_path) == []


@pytest.mark.parametrize(("has_old_key", "expected"), [(False, [1, 3, 9]), (True, [3, 9])])
def test_an_old_snapshot_is_kept_unless_its_key_is_being_replaced(tmp_path, has_old_key, expected):
    log, answers = Log(tmp_path), Answers()
    log.put(batch(*entries(1, 4)), batch(snap=snapshot(1)))
    (partial := tmp_path / "raft" / f"{snapshot_name(2, 1)}.tmp").touch()
    (tmp_path / "raft" / snapshot_name(9, 1)).touch()  # saved in advance
    if has_old_key:
        log.ring.add_key()
    log.storage.save_snapshot(snapshot(3), answers, keep_old=1)
    log.storage.submit(batch(snap=snapshot(3)), answers)
    answers.wait(2)
    log.close()
    partial.unlink(missing_ok=True)
    assert stored(tmp_path) == expected


def test_a_snapshot_replaces_one_with_the_same_index_and_no_other_file(tmp_path):
    log = Log(tmp_path)
    log.put(batch(*entries(1, 4)), batch(snap=snapshot(2, 1)))
    log.put(batch(snap=snapshot(2, 2)))
    log.close()
    assert stored(tmp_path) == [2]


@pytest.mark.parametrize(
    ("options", "index", "tail", "error"),
    [
        ({"identity": Identity("swarm1", "other")}, 2, b"", OtherNode),
        ({}, 3, b"", DamagedRecords),
        ({}, 2, b"garbage" * 9, DamagedRecords),
    ],
)
def test_another_file_in_place_of_the_snapshot_is_rejected(tmp_path, options, index, tail, error):
    for name, keys, at in (("own", {}, 2), ("other", options, index)):
        log = Log(tmp_path / name, sealed=False, **keys)
        log.put(batch(snap=snapshot(at)))
        log.close()
    other, own = sorted(tmp_path.glob("*/raft/*.snap"))
    own.write_bytes(other.read_bytes() + tail)
    with pytest.raises(error):
        Log(tmp_path / "own", sealed=False)


def test_the_log_needs_the_data_key_of_its_current_snapshot(tmp_path):
    log = Log(tmp_path)
    log.put(batch(snap=snapshot(2)))
    log.ring.add_key()
    log.storage.roll()
    for index, keys in [(2, {1, 2}), (3, {2})]:
        log.put(batch(snap=snapshot(index)))
        assert log.storage.data_keys_in_use() == keys
    log.close()

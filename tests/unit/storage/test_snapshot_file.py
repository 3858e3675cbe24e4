"""A swarm's snapshot goes to its file as its chunks arrive, and is read from there."""

import errno
import os

import pytest
from storage_crash_files import FailingFiles, QuietFiles
from storage_helpers import IDENTITY, Answers, Log, batch, blocked, snapshot

from pyswarm.storage import (
    DamagedRecords,
    DiskFull,
    DiskThread,
    FileStorage,
    snapshot_file,
    snapshots,
)

pytestmark = pytest.mark.usefixtures("closes_its_files")

CHUNKS = tuple(bytes([number]) * 300 for number in range(9))


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(snapshots, "SLICE_BYTES", 500)
    monkeypatch.setattr(snapshot_file, "BACKLOG_BYTES_MAX", 1000)


def streamed(log, index=2):
    with blocked(log.storage.disk):
        chunks = log.storage._begin_snapshot(snapshot(index))
        for chunk in CHUNKS:
            chunks.append(chunk)
        assert chunks.is_behind and tuple(chunks) == CHUNKS
    answers = Answers()
    log.storage.disk.run_in_slices((None for _ in ()), answers)
    answers.wait(1)
    assert not chunks.is_behind
    return chunks.as_snapshot(snapshot(index))


def load_from_file(root, ring):
    storage = FileStorage(root / "raft", IDENTITY, ring, DiskThread(), files=QuietFiles())
    return storage._load(in_memory=False).snapshot


def names(root):
    return sorted(path.name.partition(".")[2] for path in root.glob("raft/*.snap*"))


@pytest.mark.parametrize("sealed", [True, False])
def test_chunks_leave_memory_and_their_file_becomes_the_snapshot(tmp_path, sealed):
    log = Log(tmp_path, sealed=sealed)
    taken = streamed(log)
    (partial,) = tmp_path.glob("raft/*.tmp")
    os.link(partial, tmp_path / "link")  # a new file cannot reuse the inode
    inode = partial.stat().st_ino
    assert list(taken.chunks._waiting) == [8] and tuple(taken.chunks) == CHUNKS
    log.put(batch(snap=taken))
    log.close()
    assert [path.stat().st_ino for path in tmp_path.glob("raft/*.snap*")] == [inode]
    assert Log(tmp_path, sealed=sealed).recovered.snapshot == snapshot(2, 1, CHUNKS)
    loaded = load_from_file(tmp_path, log.ring)
    assert tuple(loaded.chunks) == CHUNKS and loaded.size == 2700
    assert not loaded.chunks._waiting
    taken.chunks.close()


def test_a_replaced_snapshot_can_be_read_until_its_transfer_ends(tmp_path):
    log = Log(tmp_path)
    log.put(batch(snap=(old := streamed(log))))
    log.put(batch(snap=snapshot(3)))
    log.storage.disk.close()
    assert names(tmp_path) == ["snap"] and tuple(old.chunks) == CHUNKS
    log.close()


def test_a_closed_log_leaves_no_partial_file_of_a_transfer_in_progress(tmp_path):
    log = Log(tmp_path)
    received = streamed(log)
    log.close()
    received.chunks.append(CHUNKS[0] * 2)
    assert names(tmp_path) == []


def test_an_abandoned_transfer_and_a_crash_leave_no_partial_file(tmp_path):
    log = Log(tmp_path)
    (tmp_path / "raft").mkdir(exist_ok=True)
    (tmp_path / "raft" / f"{snapshots.snapshot_name(7, 99)}.tmp").touch()
    first, second = streamed(log), streamed(log)
    assert names(tmp_path) == ["snap.tmp"] * 2
    del first
    log.put(batch(snap=second))
    log.close()
    assert names(tmp_path) == ["snap"]
    second.chunks.close()


def test_the_removal_of_partial_files_spares_a_users_temporary_file(tmp_path):
    log = Log(tmp_path)
    (tmp_path / "raft").mkdir(exist_ok=True)
    (notes := tmp_path / "raft/notes.tmp").touch()
    streamed(log).chunks.close()
    log.close()
    assert notes.exists()


def test_the_removal_of_partial_files_spares_the_current_snapshot(tmp_path):
    log = Log(tmp_path)
    log.put(batch(snap=snapshot(1)))
    streamed(log).chunks.close()
    log.close()
    assert Log(tmp_path).recovered.snapshot == snapshot(1)


@pytest.mark.parametrize("step", ["create", "write", "sync", "rename", "sync_directory"])
def test_a_received_snapshot_is_completed_once_the_disk_has_space(tmp_path, step):
    log = Log(tmp_path, files=(files := FailingFiles()))
    files.code, files.at = errno.ENOSPC, {step}
    received = streamed(log)
    assert isinstance(log.write(batch(snap=received)), DiskFull)
    assert tuple(received.chunks) == CHUNKS
    assert names(tmp_path) == (["snap"] if step == "sync_directory" else [])
    files.code = 0
    log.put(batch(snap=received))
    log.close()
    assert Log(tmp_path).recovered.snapshot == snapshot(2, 1, CHUNKS)
    received.chunks.close()


def test_the_written_part_of_a_received_snapshot_leaves_a_full_disk(tmp_path, caplog):
    log = Log(tmp_path, files=(files := FailingFiles()))
    received = streamed(log)
    files.code, files.at = errno.ENOSPC, {"write"}
    received.chunks.append(CHUNKS[0] * 2)
    log.storage.disk.run_in_slices((None for _ in ()), answers := Answers())
    answers.wait(1)
    assert names(tmp_path) == [] and tuple(received.chunks) == (*CHUNKS, CHUNKS[0] * 2)
    assert "the write will be repeated" in caplog.text
    log.close()


def test_a_received_snapshot_that_left_a_full_disk_does_not_fill_it_again(tmp_path):
    log, answers = Log(tmp_path, files=(files := FailingFiles())), Answers()
    received = streamed(log)
    files.at = {"write"}
    for count, files.code in enumerate((errno.ENOSPC, 0), 1):
        received.chunks.append(CHUNKS[0] * 2)
        log.storage.disk.run_in_slices((None for _ in ()), answers)
        answers.wait(count)
        assert names(tmp_path) == []
    log.close()


def test_an_own_snapshot_frees_its_space_when_the_disk_is_full(tmp_path):
    log, answers = Log(tmp_path, files=(files := FailingFiles())), Answers()
    taken = streamed(log)
    files.code = errno.ENOSPC
    log.storage.save_snapshot(taken, answers)
    assert isinstance(answers.wait(1)[0], DiskFull) and names(tmp_path) == []
    log.close()


def test_an_own_snapshot_that_cannot_be_completed_leaves_no_partial_file(tmp_path):
    log, answers = Log(tmp_path, files=(files := FailingFiles())), Answers()
    taken = streamed(log)
    files.code, files.at = errno.EIO, {"sync"}
    log.storage.save_snapshot(taken, answers)
    assert answers.wait(1)[0].__cause__.errno == errno.EIO and names(tmp_path) == []
    log.close()


def test_a_snapshot_is_written_again_if_its_key_was_replaced_meanwhile(tmp_path):
    log = Log(tmp_path)
    taken = streamed(log)
    log.ring.add_key()
    log.put(batch(snap=taken))
    assert log.storage.data_keys_in_use() == {2} and taken.chunks._fd is None
    log.close()
    assert Log(tmp_path).recovered.snapshot == snapshot(2, 1, CHUNKS)
    taken.chunks.close()


def test_damage_is_found_when_the_file_is_opened_and_when_it_is_read(tmp_path):
    log = Log(tmp_path)
    log.put(batch(snap=snapshot(2, 1, CHUNKS)))
    log.close()
    (path,) = tmp_path.glob("raft/*.snap")
    whole, chunks = path.read_bytes(), load_from_file(tmp_path, log.ring).chunks
    flipped = whole[:1500] + bytes([whole[1500] ^ 1]) + whole[1501:]
    for data in whole[: chunks._offsets[-1]], whole[:-1], whole + b"x", flipped:
        path.write_bytes(data)
        with pytest.raises(DamagedRecords):
            load_from_file(tmp_path, log.ring)
    with pytest.raises(DamagedRecords):
        tuple(chunks)
    assert path.name in chunks.read_error
    chunks.close()


def test_a_forked_child_leaves_the_partial_file_alone(tmp_path, monkeypatch):
    log = Log(tmp_path)
    chunks = streamed(log).chunks
    descriptor = chunks._fd
    monkeypatch.setattr(os, "getpid", lambda: -1)
    log.close()
    assert names(tmp_path) == ["snap.tmp"]
    QuietFiles().close(descriptor)

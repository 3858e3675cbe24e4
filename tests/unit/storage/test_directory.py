"""A node's state directory: the process lock, autolock, and dropping the log."""

from __future__ import annotations

import sys

import pytest
import trio
from storage_helpers import IDENTITY, batch, entries, entry, put, snapshot

from pyswarm.secretstore import UnlockKey
from pyswarm.storage import (
    DirectoryInUse,
    FileDirectory,
    MemoryDirectory,
    MissingFile,
    StorageLocked,
    WrongUnlockKey,
)

KEK = UnlockKey(b"k" * 32)


async def test_directory_is_private_and_its_log_survives_reopening(tmp_path) -> None:
    path = tmp_path / "deep" / "node"
    directory = FileDirectory.open(path)
    assert not directory.has_log()
    directory.state.save("node", b"me")
    log = directory.log(IDENTITY)
    assert log.load().is_empty
    await put(log, batch(*entries(1, 3), term=1))
    assert directory.has_log()
    await directory.aclose()
    await directory.aclose()
    assert path.stat().st_mode & 0o777 == 0o700
    again = FileDirectory.open(path)
    assert again.state.load("node") == b"me"
    assert again.log(IDENTITY).load().entries == entries(1, 3)
    await again.aclose()


async def test_directory_can_be_opened_by_only_one_process(tmp_path) -> None:
    directory = FileDirectory.open(tmp_path)
    with pytest.raises(DirectoryInUse, match="in use by another node in this process"):
        FileDirectory.open(tmp_path)
    code = (
        "import sys; from pyswarm.storage import FileDirectory as D, DirectoryInUse as U\n"
        "try: D.open(sys.argv[1])\n"
        "except U: print('in use')"
    )
    command = [sys.executable, "-c", code, str(tmp_path)]
    other = await trio.run_process(command, capture_stdout=True)
    assert other.stdout == b"in use\n"
    await directory.aclose()
    free = await trio.run_process(command, capture_stdout=True)
    assert free.stdout == b""


async def test_autolock_can_be_enabled_and_disabled(tmp_path) -> None:
    directory = FileDirectory.open(tmp_path)
    directory.state.save("node", b"me")
    log = directory.log(IDENTITY)
    log.load()
    await put(log, batch(*entries(1, 5), term=1))
    key_in_clear = directory.ring._keys[1]
    assert await directory.rewrap(KEK, 4) is True
    assert directory.ring.ids == (1, 2), "the log still needs the old one"
    await put(log, batch(entry(6)), batch(snap=snapshot(6)))
    await directory.state.flush()  # the old key is dropped after the write completes
    assert directory.ring.ids == (2,)
    await directory.aclose()
    for path in tmp_path.rglob("*"):
        assert path.is_dir() or key_in_clear not in path.read_bytes()

    assert FileDirectory.is_locked(tmp_path)
    with pytest.raises(StorageLocked):
        FileDirectory.open(tmp_path)
    with pytest.raises(WrongUnlockKey):
        FileDirectory.open(tmp_path, unlock_key=UnlockKey(b"x" * 32))
    directory = FileDirectory.open(tmp_path, unlock_key=KEK)
    assert directory.state.load("node") == b"me"
    log = directory.log(IDENTITY)
    found = log.load()
    assert found.snapshot == snapshot(6) and found.hard_state.term == 1
    assert await directory.rewrap(None, 9) is True
    await directory.aclose()
    assert not FileDirectory.is_locked(tmp_path)
    await FileDirectory.open(tmp_path).aclose()


async def test_directory_created_with_a_key_is_locked(tmp_path) -> None:
    directory = FileDirectory.open(tmp_path, unlock_key=KEK)
    directory.state.save("node", b"me")
    await directory.aclose()
    with pytest.raises(StorageLocked):
        FileDirectory.open(tmp_path)


async def test_dropping_the_log_removes_its_files(tmp_path) -> None:
    directory = FileDirectory.open(tmp_path)
    log = directory.log(IDENTITY)
    log.load()
    await put(log, batch(*entries(1, 5), term=1), batch(snap=snapshot(3)))
    directory.drop_log()
    await directory.state.flush()
    assert not directory.has_log() and not list((tmp_path / "raft").iterdir())
    log = directory.log(IDENTITY)
    assert log.load().is_empty
    await put(log, batch(entry(1), term=1))
    await directory.aclose()


async def test_missing_key_file_is_reported(tmp_path) -> None:
    directory = FileDirectory.open(tmp_path)
    directory.state.save("node", b"me")
    await directory.aclose()
    (tmp_path / "keys").unlink()
    with pytest.raises(MissingFile, match="keys is missing"):
        FileDirectory.open(tmp_path)


async def test_memory_directory_keeps_and_drops_its_log() -> None:
    directory = MemoryDirectory().open()
    log = directory.log(IDENTITY)
    assert log.load().is_empty
    await put(log, batch(*entries(1, 9), term=1), batch(snap=snapshot(4)))
    log.submit(batch(entry(10)), lambda error: None)  # and the node crashes
    log = directory.log(IDENTITY)
    found = log.load()
    assert found.entries == entries(5, 9) and found.snapshot == snapshot(4)
    await put(log, batch(*entries(7, 8, 2), term=2))
    assert log.load().entries == entries(5, 6) + entries(7, 8, 2)
    await put(log, batch(*entries(21, 22, 4), snap=snapshot(20, 3)))
    assert log.load().entries == entries(21, 22, 4)
    assert directory.has_log()
    directory.drop_log()
    assert not directory.has_log()
    await directory.aclose()


async def test_a_log_keeps_its_id_until_it_is_dropped(tmp_path) -> None:
    directory = FileDirectory.open(tmp_path)
    first = directory.log(IDENTITY).instance
    assert directory.log(IDENTITY).instance == first
    directory.drop_log()
    await directory.state.flush()
    assert directory.log(IDENTITY).instance != first
    await directory.aclose()


async def test_closing_a_log_finishes_its_writes_even_when_cancelled(tmp_path) -> None:
    directory, answers = FileDirectory.open(tmp_path), []
    log = directory.log(IDENTITY)
    log.start_empty()
    log.submit(batch(entry(1)), answers.append)
    with trio.move_on_after(0):
        await log.aclose()
    assert answers == [None] and log.identity == IDENTITY
    assert next(tmp_path.glob("raft/*.wal")).stat().st_size < 1024
    await directory.aclose()


@pytest.mark.usefixtures("closes_its_files")
async def test_closing_closes_the_writer_although_a_later_object_only_read_the_log(tmp_path):
    directory = FileDirectory.open(tmp_path)
    writer = directory.log(IDENTITY)
    writer.load()
    await put(writer, batch(entry(1)))
    assert directory.log(IDENTITY).load().entries == (entry(1),)
    await directory.aclose()

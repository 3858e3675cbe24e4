"""A replaced data key leaves the disk, at whichever step a crash interrupts the replacement."""

from __future__ import annotations

import shutil

import pytest
from storage_helpers import IDENTITY, batch, entries, entry, put, snapshot

from pyswarm.secretstore import UnlockKey
from pyswarm.storage import FileDirectory
from pyswarm.storage.files import SystemFiles

KEK, NEXT = UnlockKey(b"k" * 32), UnlockKey(b"n" * 32)


class CopyingFiles(SystemFiles):
    """Copies the directory after each rename, as a crash would leave it."""

    def __init__(self, path):
        self.path, self.copies, self.is_on = path, [], False

    def rename(self, source, target):
        super().rename(source, target)
        if self.is_on:
            self.copies.append(shutil.copytree(self.path, f"{self.path}-{len(self.copies)}"))


async def manager_directory(path, unlock_key):
    files = CopyingFiles(path)
    directory = FileDirectory.open(path, unlock_key=unlock_key, unlock_key_version=1, files=files)
    directory.state.save("node", b"me")
    log = directory.log(IDENTITY, segment_bytes=1024)
    log.load()
    await put(log, batch(*entries(1, 5), term=1))
    return directory, log, files, directory.ring._keys[1]


@pytest.mark.parametrize("unlock_key", [KEK, None])
async def test_a_demoted_manager_keeps_no_earlier_data_key(tmp_path, unlock_key):
    directory, _, files, old = await manager_directory(tmp_path / "node", unlock_key)
    files.is_on = True
    directory.drop_log()
    await directory.rewrap(None, 0)
    assert old not in directory.ring._keys.values()
    await directory.aclose()
    assert len(files.copies) >= 3
    for path in files.copies:
        crashed = FileDirectory.open(path, unlock_key=unlock_key)
        if unlock_key is not None and not crashed.ring.locked:
            assert old not in crashed.ring._keys.values()
        await crashed.rewrap(None, 0)
        assert old not in crashed.ring._keys.values() and not crashed.ring.locked
        assert crashed.state.load("node") == b"me"
        await crashed.aclose()


@pytest.mark.parametrize(
    ("before", "after", "keys_version"),
    [(KEK, NEXT, 0), (KEK, None, 0), (KEK, KEK, 7), (None, None, 7)],
)
async def test_data_keys_are_replaced_once(tmp_path, before, after, keys_version):
    directory, _, files, old = await manager_directory(tmp_path / "node", before)
    files.is_on = True
    assert await directory.rewrap(after, 7, keys_version=keys_version)
    await directory.aclose()
    assert len(files.copies) >= 2
    for path in files.copies:
        crashed = FileDirectory.open(path, unlock_key=after)
        log = crashed.log(IDENTITY, segment_bytes=1024)
        assert len(log.load().entries) == 5
        assert await crashed.rewrap(after, 8, keys_version=keys_version), "a snapshot is needed"
        await put(log, batch(entry(6)), batch(snap=snapshot(6)))
        await crashed.state.flush()
        assert crashed.ring.ids == (2,) and old not in crashed.ring._keys.values()
        assert not await crashed.rewrap(after, 9, keys_version=keys_version)
        await crashed.aclose()


@pytest.mark.parametrize(("unlock_key", "version"), [(NEXT, 7), (None, 0)])
async def test_the_key_of_a_log_that_is_not_loaded_is_kept(tmp_path, unlock_key, version):
    directory, *_ = await manager_directory(tmp_path, KEK)
    await directory.aclose()
    directory = FileDirectory.open(tmp_path, unlock_key=KEK)
    assert not await directory.rewrap(unlock_key, version)
    assert directory.ring.ids == ((1, 2) if version else (1,))
    assert directory.log(IDENTITY).load().entries == entries(1, 5)
    await directory.aclose()


@pytest.mark.parametrize(
    ("unlock_key", "version", "ids"), [(KEK, 7, (2,)), (None, 7, (1,)), (KEK, 0, (1,))]
)
async def test_without_a_log_a_new_unlock_key_replaces_the_data_key_at_once(
    tmp_path, unlock_key, version, ids
):
    directory = FileDirectory.open(tmp_path)
    directory.state.save("node", b"me")
    assert not await directory.rewrap(unlock_key, version)
    assert directory.ring.ids == ids
    await directory.aclose()


@pytest.mark.parametrize("is_reopened", [False, True])
async def test_a_state_file_whose_values_were_all_deleted_gets_the_new_key(tmp_path, is_reopened):
    directory = FileDirectory.open(tmp_path)
    directory.state.save("node", b"me")
    directory.state.delete("node")
    if is_reopened:
        await directory.aclose()
        directory = FileDirectory.open(tmp_path)
    await directory.rewrap(KEK, 7)
    await directory.aclose()
    assert directory.ring.ids == (2,)
    await FileDirectory.open(tmp_path, unlock_key=KEK).aclose()


async def test_a_log_that_is_loaded_but_not_written_keeps_only_the_keys_that_it_needs(tmp_path):
    directory, *_ = await manager_directory(tmp_path, KEK)
    await directory.aclose()
    async with FileDirectory.open(tmp_path, unlock_key=KEK) as directory:
        await directory.rewrap(NEXT, 7)
        await directory.rewrap(KEK, 8)
        assert directory.ring.ids == (1, 2, 3)
        directory.log(IDENTITY).load()
        await directory.rewrap(KEK, 8)
        assert directory.ring.ids == (1, 3)

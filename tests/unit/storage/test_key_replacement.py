"""A replaced data key leaves the disk, at whichever step a crash interrupts the replacement."""

from __future__ import annotations

import shutil

import pytest
from storage_helpers import IDENTITY, batch, entries, entry, snapshot

from pyswarm.secretstore import UnlockKey
from pyswarm.storage import FileDirectory
from pyswarm.storage.files import SystemFiles
from unit.storage.test_directory import KEK, put

NEXT = UnlockKey(b"n" * 32)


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
    log = directory.log(IDENTITY)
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


@pytest.mark.long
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
        log = crashed.log(IDENTITY)
        assert len(log.load().entries) == 5
        assert await crashed.rewrap(after, 8, keys_version=keys_version), "a snapshot is needed"
        await put(log, batch(entry(6)), batch(snap=snapshot(6)))
        await crashed.state.flush()
        assert crashed.ring.ids == (2,) and old not in crashed.ring._keys.values()
        await crashed.aclose()

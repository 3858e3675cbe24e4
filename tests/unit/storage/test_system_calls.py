"""The real file layer asks the kernel to sync everything that it reports as stored.

The crash tests replace that layer. These tests watch its system calls instead, and keep only what
POSIX guarantees to survive a power failure.
"""

import contextlib
import os
import stat
import sys
from pathlib import Path

import pytest
import trio

import pyswarm
from pyswarm import CallableExecutor, Cluster
from pyswarm._runtime.backups.object_store import DirectoryStore
from pyswarm.executors.volumes import Volumes
from pyswarm.model.specs import VolumeOptions
from pyswarm.storage import FileDirectory, files as files_module
from pyswarm.storage.files import SystemFiles, replace_file, sync_file

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads open files through /proc")


class Device:
    """The synced contents of files and the synced entries of directories, by inode."""

    def __init__(self, root, monkeypatch):
        self.root = root
        self._synced = {}
        self._pins = []  # an inode that is open is not reused
        self._pwritev = os.pwritev
        monkeypatch.setattr(os, "fsync", self._sync)
        monkeypatch.setattr(os, "fdatasync", self._sync)
        monkeypatch.setattr(os, "pwritev", self._write)

    def _inode(self, path):
        self._pins.append(os.open(path, os.O_PATH))
        status = os.fstat(self._pins[-1])
        return status.st_ino, stat.S_ISDIR(status.st_mode)

    def _sync(self, fd):
        path = Path(f"/proc/self/fd/{fd}")
        if not path.is_dir():
            self._synced[self._inode(path)] = path.read_bytes()
            return
        entries = {}
        for entry in path.iterdir():
            with contextlib.suppress(FileNotFoundError):  # another thread has renamed it
                entries[entry.name] = self._inode(entry)
        self._synced[self._inode(path)] = entries

    def _write(self, fd, buffers, offset, flags=0):
        count = self._pwritev(fd, buffers, offset)
        if flags & os.RWF_DSYNC:
            inode = self._inode(f"/proc/self/fd/{fd}")
            old = self._synced.get(inode, b"").ljust(os.fstat(fd).st_size, b"\0")
            self._synced[inode] = old[:offset] + b"".join(buffers)[:count] + old[offset + count :]
        return count

    def after_power_loss(self):
        """Return a new directory with what is left of the root."""
        synced = dict(self._synced)

        def copy(inode, path):
            _, is_directory = inode
            if not is_directory:
                path.write_bytes(synced.get(inode, b""))
                return
            path.mkdir(0o700)
            for name, entry in synced.get(inode, {}).items():
                copy(entry, path / name)

        copy(self._inode(self.root), left := self.root.with_name(f"left-{len(self._pins)}"))
        return left

    def close(self):
        for fd in self._pins:
            os.close(fd)


@pytest.fixture
def device(tmp_path, monkeypatch):
    (tmp_path / "root").mkdir()
    with contextlib.closing(Device(tmp_path / "root", monkeypatch)) as device:
        yield device


@pytest.mark.parametrize("sync", [True, False])
@pytest.mark.parametrize("has_flag", [True, False], ids=["RWF_DSYNC", "fdatasync"])
@pytest.mark.parametrize("bytes_per_call", [100, 3])
def test_a_write_is_complete_and_is_synced_on_request(
    device, monkeypatch, sync, has_flag, bytes_per_call
):
    pwrite, pwritev = os.pwrite, os.pwritev
    monkeypatch.setattr(os, "pwrite", lambda fd, data, at: pwrite(fd, data[:bytes_per_call], at))
    monkeypatch.setattr(
        os, "pwritev", lambda fd, data, *rest: pwritev(fd, [data[0][:bytes_per_call]], *rest)
    )
    if not has_flag:
        monkeypatch.setattr(files_module, "_DSYNC", 0)
    files = SystemFiles()
    fd = files.create(device.root / "log")
    files.sync_directory(device.root)
    files.write(fd, b"an entry", 2, sync=sync)
    files.close(fd)
    assert (device.root / "log").read_bytes() == b"\0\0an entry"
    assert (device.after_power_loss() / "log").read_bytes() == (b"\0\0an entry" if sync else b"")


def test_a_replaced_file_survives(device):
    for data in (b"old", b"new"):
        replace_file(SystemFiles(), device.root / "file", data)
        assert (device.after_power_loss() / "file").read_bytes() == data


def test_a_file_that_another_process_wrote_survives_once_it_is_synced(device):
    (device.root / "file").write_bytes(b"data")
    assert not (device.after_power_loss() / "file").exists()
    sync_file(SystemFiles(), device.root / "file")
    assert (device.after_power_loss() / "file").read_bytes() == b"data"


def test_a_new_directory_survives_with_its_new_parents(device):
    SystemFiles().make_directory(device.root / "a/b/c")
    assert (device.after_power_loss() / "a/b/c").is_dir()


def test_the_first_object_of_a_continuous_backup_survives(device):
    assert DirectoryStore(device.root / "backup").create("snapshots/1", b"data", 1.0)
    assert (device.after_power_loss() / "backup/snapshots/1").read_bytes() == b"data"


def test_a_volume_survives_with_its_options(device):
    Volumes(device.root / "volumes").ensure("data", VolumeOptions(labels={"tier": "db"}))
    assert Volumes(device.after_power_loss() / "volumes").get("data").labels == {"tier": "db"}


def test_an_interrupted_wipe_leaves_no_keys(device):
    FileDirectory.open(device.root).close()
    assert (device.after_power_loss() / "keys").exists()
    (device.root / "raft/manifest").mkdir(parents=True)  # it cannot be unlinked
    with pytest.raises(pyswarm.errors.WriteFailed):
        FileDirectory.wipe(device.root)
    assert not (device.after_power_loss() / "keys").exists()


async def secret_names(state_dir):
    async with Cluster.open(state_dir, executor=CallableExecutor({})) as cluster:
        return [secret.name for secret in await cluster.secrets.list()]


async def test_an_acknowledged_write_survives_in_a_new_state_directory(device):
    state_dir = device.root / "app/state"
    async with Cluster.init(state_dir=state_dir, executor=CallableExecutor({})) as cluster:
        await cluster.secrets.create("token", "x")
        left = device.after_power_loss()
    assert await secret_names(left / "app/state") == ["token"]


async def test_a_backup_and_the_directory_restored_from_it_survive(device):
    async with Cluster.init(executor=CallableExecutor({})) as cluster:
        await cluster.secrets.create("token", "x")
        await cluster.backup(device.root / "backups/monday")
    backup = device.after_power_loss() / "backups/monday"
    await trio.to_thread.run_sync(pyswarm.restore, backup, device.root / "app/state")
    assert await secret_names(device.after_power_loss() / "app/state") == ["token"]


def test_a_wiped_state_does_not_return(device):
    replace_file(SystemFiles(), device.root / "state", b"data")
    FileDirectory.wipe(device.root)
    assert FileDirectory.is_blank(device.after_power_loss())


def test_a_state_that_is_set_aside_is_never_lost_and_does_not_return(device):
    replace_file(SystemFiles(), device.root / "state", b"data")
    FileDirectory.set_aside(device.root)
    left = device.after_power_loss()
    assert list(left.rglob("state")) == [left / "set-aside-1/state"]

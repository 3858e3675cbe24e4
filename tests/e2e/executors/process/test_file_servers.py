"""A host with network file systems. ``tests/e2e/server/test_nfs.py`` uses a real server."""

import errno
import fcntl
import os
import stat
from contextlib import contextmanager

import pytest
import trio

from pyswarm.executors import Exited, ProcessExecutor
from pyswarm.executors.process import isolation, landlock, sandbox
from pyswarm.model import Mount
from support.sandbox import AS_ROOT, run, sh

PATIENCE_S = 60


@contextmanager
def dead_mount(path):
    """Mount a file system whose server never answers."""
    if not os.path.exists("/dev/fuse"):
        pytest.skip("FUSE is not available")
    path.mkdir(parents=True)
    server = os.open("/dev/fuse", os.O_RDWR)
    try:
        sandbox.mount(
            "nas", str(path), "fuse", 0, f"fd={server},rootmode=40000,user_id=0,group_id=0"
        )
        yield
    finally:
        os.close(server)
        sandbox.libc.umount2(bytes(path), sandbox.MNT_DETACH)


@AS_ROOT
@pytest.mark.parametrize("method", [isolation.Method.MOUNTS, isolation.Method.LANDLOCK])
async def test_a_dead_mount_does_not_delay_other_tasks(tmp_path, monkeypatch, method):
    if method is isolation.Method.LANDLOCK and landlock.abi() < landlock.ABI_REFER:
        pytest.skip("no Landlock here")
    monkeypatch.setattr("pyswarm.executors.process.preparation.find_method", lambda *_: method)
    beside = sh("true", mounts=(Mount(str(tmp_path / "cache"), "cache"),))
    async with ProcessExecutor(tmp_path / "state") as executor:
        with (
            isolation.private_paths.hide_from_tasks(tmp_path / "keys"),
            dead_mount(tmp_path / "nas"),
            dead_mount(tmp_path / "state/tasks/t1/work/input"),  # its removal meets this one
            trio.fail_after(PATIENCE_S),
        ):
            exited, _ = await run(beside, executor=executor)
    assert exited == Exited(0)


async def test_files_are_locked_as_nfs_4_requires(tmp_path, monkeypatch):
    def flock(fd, operation, real=fcntl.flock):
        is_read_only = fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
        if operation & fcntl.LOCK_EX and is_read_only and stat.S_ISREG(os.fstat(fd).st_mode):
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        real(fd, operation)

    monkeypatch.setattr(fcntl, "flock", flock)
    for executor in (ProcessExecutor(), ProcessExecutor(tmp_path, live_restore=True)):
        async with executor:
            assert (await run(sh("echo ran"), executor=executor))[1] == ["ran"]

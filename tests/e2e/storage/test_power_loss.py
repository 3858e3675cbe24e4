"""Acknowledged writes and finished backups survive a power failure on real file systems.

The file system is on a loop device. Its image has only what the kernel has sent to that device, so
a copy of the image is what a power failure leaves. Devices that reorder or tear writes are covered
by the crash tests in ``tests/unit/storage``.
"""

import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import pyswarm
from pyswarm import CallableExecutor
from pyswarm.blocking import Cluster

pytestmark = pytest.mark.release

WRITER = Path(__file__).with_name("power_loss_writer.py")
IMAGE_BYTES = 400 * 1024 * 1024  # xfs needs 300 MB
# A periodic commit would hide a missing sync, and could change the image while it is copied.
MOUNT_OPTIONS = {"ext4": "loop,commit=300,noinit_itable", "xfs": "loop", "btrfs": "loop,commit=300"}
AT_THE_END = 0


def run(*command):
    subprocess.run(command, check=True, capture_output=True)


class Disk:
    def __init__(self, kind, directory):
        self.kind, self.path, self.image = kind, directory / "disk", directory / "image"
        self.path.mkdir()
        with self.image.open("wb") as file:
            file.truncate(IMAGE_BYTES)
        run(f"mkfs.{kind}", "-q", self.image)
        self.mount()

    def mount(self):
        run("mount", "-t", self.kind, "-o", MOUNT_OPTIONS[self.kind], self.image, self.path)

    def write_until_power_loss(self, prefix, call, *, sync_another_file=False):
        """Cut the power before the writer's system call number ``call``. Return its writes."""
        command = [sys.executable, WRITER, self.path, prefix, str(call)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as writer:
            try:
                status = os.waitid(os.P_PID, writer.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
                assert status.si_code == os.CLD_STOPPED, "the writer has failed"
                if sync_another_file:  # names can then reach the disk without their data
                    (self.path / prefix).write_text("x")
                    run("sync", self.path / prefix)
                run("cp", "--sparse=always", self.image, left := self.image.with_name("left"))
            finally:
                writer.kill()
            acknowledged = writer.stdout.read().split()
        run("umount", self.path)
        left.replace(self.image)
        self.mount()
        return acknowledged


@pytest.fixture(params=MOUNT_OPTIONS)
def disk(request, tmp_path):
    kind = request.param
    if os.geteuid() or not shutil.which(f"mkfs.{kind}") or not Path("/dev/loop-control").exists():
        pytest.skip(f"needs root, loop devices and mkfs.{kind}")
    disk = Disk(kind, tmp_path)
    yield disk
    run("umount", disk.path)
    disk.image.unlink()


def assert_has_all(state_dir, names):
    with Cluster.open(state_dir, executor=CallableExecutor({})) as cluster:
        stored = {config.name: config.data() for config in cluster.configs.list()}
    assert names
    assert [name for name in names if stored.get(name) != name.encode() * 500] == []


def test_no_acknowledged_write_is_lost(disk):
    rng, acknowledged = random.Random(disk.kind), []
    # The cuts are spread over the first start, restarts, writes, snapshots and a rotation of keys.
    for first in range(1, 160, 20):
        acknowledged += disk.write_until_power_loss(
            f"from{first}", first + rng.randrange(20), sync_another_file=rng.random() < 0.5
        )
    assert_has_all(disk.path / "app/state", acknowledged)


def test_a_finished_backup_can_be_restored(disk, tmp_path):
    acknowledged = disk.write_until_power_loss("monday", AT_THE_END)
    pyswarm.restore(disk.path / "backups/monday", tmp_path / "restored")
    assert_has_all(tmp_path / "restored", acknowledged)

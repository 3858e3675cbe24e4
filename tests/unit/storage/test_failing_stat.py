"""A file that cannot be examined does not count as missing."""

import errno
import os

import pytest

from pyswarm.errors import ReadFailed, WriteFailed
from pyswarm.storage import FileDirectory


@pytest.mark.parametrize(
    ("call", "error"), [(FileDirectory.is_locked, ReadFailed), (FileDirectory.wipe, WriteFailed)]
)
def test_a_directory_on_a_failing_disk_is_neither_unlocked_nor_wiped(
    call, error, tmp_path, monkeypatch
):
    def failing(path, *, stat=os.stat, **options):
        if str(path).startswith(str(tmp_path)):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return stat(path, **options)

    with monkeypatch.context() as disk, pytest.raises(error):
        disk.setattr(os, "stat", failing)
        call(tmp_path)

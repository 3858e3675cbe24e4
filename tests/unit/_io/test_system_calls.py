"""These calls work in every build of Python for Linux."""

import os
import select
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm._io.host.paths import as_private_file
from pyswarm._io.host.system_calls import pidfd_open

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="these are calls of Linux")


def test_a_key_for_ssl_is_not_written_to_a_disk():
    with as_private_file(b"key") as path:
        assert Path(path).read_bytes() == b"key"
        assert os.readlink(path).startswith("/memfd:")


def test_a_process_can_be_followed_by_a_descriptor():
    with subprocess.Popen(["true"]) as process, open(pidfd_open(process.pid), "rb", 0) as file:
        assert select.select([file], [], [], 60)[0] and not os.get_inheritable(file.fileno())
    with pytest.raises(ProcessLookupError):
        pidfd_open(process.pid)

"""The suite as the main program of a container, which inherits every orphaned process."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm._io.host.capabilities import can_make_namespaces
from support.pytest_setup import copy_setup

TESTS = """
import os, subprocess, time

def test_an_orphan_disappears():
    pid = int(subprocess.check_output(["sh", "-c", "sleep 0.01 & echo $!"]))
    deadline = time.monotonic() + 20
    while os.path.exists(f"/proc/{pid}"):
        assert time.monotonic() < deadline
        time.sleep(0.01)

def test_fails():
    assert False
"""


@pytest.mark.long
@pytest.mark.skipif(not can_make_namespaces(), reason="only root makes namespaces")
def test_orphans_are_reaped_and_the_exit_code_is_kept(tmp_path: Path) -> None:
    (tmp_path / "test_orphans.py").write_text(TESTS)
    copy_setup(tmp_path)
    container = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command = [*container, sys.executable, "-m", "pytest", "test_orphans.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert (done.returncode, done.stdout.count("1 failed, 1 passed")) == (1, 1), done.stdout

"""A command as PID 1 of a container, where the kernel drops unhandled signals."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm._io.host.capabilities import can_make_namespaces
from support.swarms import WAIT_S

pytestmark = pytest.mark.long

HELD = """
import sys, time
import pyswarm.cli


class Slow:
    def find_spec(self, name, path, target=None):
        if name == "pyswarm.cli.commands":
            print("starting", flush=True)
            time.sleep(600)


sys.meta_path.insert(0, Slow())
pyswarm.cli.main()
"""


@pytest.mark.skipif(not can_make_namespaces(), reason="only root makes namespaces")
def test_sigterm_during_startup_terminates_pid_1() -> None:
    command = ["unshare", "--pid", "--fork", "--kill-child", sys.executable, "-c", HELD]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as outside:
        assert outside.stdout is not None
        try:
            assert outside.stdout.readline() == "starting\n"
            children = Path(f"/proc/{outside.pid}/task/{outside.pid}/children").read_text()
            subprocess.run(["kill", f"-{signal.SIGTERM.value}", *children.split()], check=True)
            assert outside.wait(WAIT_S) == 128 + signal.SIGTERM
        finally:
            outside.kill()

"""The daemon survives the signals that operators send by habit, and stops cleanly on the others."""

from __future__ import annotations

import signal
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from support.swarms import WAIT_S

pytestmark = pytest.mark.long

STARTER = """
import os, signal, sys
os.umask(0)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGQUIT])
os.execv(sys.executable, [sys.executable, "-m", "pyswarm", "daemon", "--state-dir", "state"])
"""


@pytest.mark.parametrize("last", [signal.SIGQUIT, signal.SIGTERM])
def test_daemon_ignores_habitual_signals_and_stops_cleanly_on_others(
    tmp_path: Path, last: signal.Signals
) -> None:
    command, control = [sys.executable, "-c", STARTER], tmp_path / "state" / "control.sock"
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as daemon:
        try:
            assert any("daemon.ready" in line for line in daemon.stderr)
            assert stat.S_IMODE(control.stat().st_mode) == 0o660
            for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
                daemon.send_signal(number)
                line = daemon.stderr.readline()
                assert "daemon.signal-ignored" in line and number.name in line
            daemon.send_signal(last)
            assert daemon.wait(WAIT_S) == 0 and not control.exists()
        finally:
            daemon.kill()

"""``pyswarm backups``, ``pyswarm restore`` from a continuous backup, and ``daemon --backup``."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time

import pytest

import pyswarm
from pyswarm import blocking
from swarms import WAIT_S, free_ports

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="a daemon")]

COMMAND = [sys.executable, "-m", "pyswarm"]
ENVIRONMENT = {**os.environ, "PYSWARM_SECRET": pyswarm.new_secret()}


def run(*arguments, env=ENVIRONMENT):
    line = [*COMMAND, *map(str, arguments)]
    return subprocess.run(line, env=env, capture_output=True, text=True, check=False)


def test_a_daemons_backup_is_verified_and_restored(tmp_path):
    state, location, addr = tmp_path / "s", tmp_path / "backup", f"127.0.0.1:{free_ports(1)[0]}"
    line = [*COMMAND, "daemon", "--state-dir", state, "--backup", location]
    with subprocess.Popen(line, env=ENVIRONMENT, stderr=subprocess.DEVNULL) as daemon:
        try:
            deadline = time.monotonic() + WAIT_S
            while (done := run("--on", state, "swarm", "init", "--listen-addr", addr)).returncode:
                assert time.monotonic() < deadline and "no daemon" in done.stderr, done.stderr
            with blocking.Cluster.connect(f"unix://{state}/control.sock") as cluster:
                cluster.configs.create("kept", b"x")
        finally:
            daemon.terminate()

    shown = json.loads(run("backups", location, "--verify", "--json").stdout)
    assert shown["is_closed"] and shown["unchecked"] == 0
    wrong = run("backups", location, env={**ENVIRONMENT, "PYSWARM_SECRET": pyswarm.new_secret()})
    assert wrong.returncode == 1 and "another secret" in wrong.stderr
    assert run("restore", location, tmp_path / "new", "--at", "yesterday").returncode == 2
    assert run("restore", location, tmp_path / "new", "--at", shown["latest"]).returncode == 0
    with blocking.Cluster.open(tmp_path / "new") as cluster:
        cluster.wait_ready(timeout=WAIT_S)
        assert (cluster.addr, cluster.configs.get("kept").name) == (addr, "kept")

"""A node in a container whose only writable directory is its state directory."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm._io.host.capabilities import can_make_namespaces

pytestmark = pytest.mark.long

READ_ONLY = """
mount --bind "$1" "$1"
for place in /tmp /var/tmp /dev/shm /; do
    mountpoint -q $place && mount -o remount,bind,ro $place
done
cd / && exec "$2" -c "$3" "$1"
"""

NODE = """
import sys
from pyswarm import ProcessExecutor, blocking

options = {"state_dir": sys.argv[1], "executor": ProcessExecutor(), "listen_addr": "127.0.0.1:0"}
with blocking.Cluster.init(**options) as cluster:
    cluster.networks.create("back")
    cluster.secrets.create("key", b"hunter2")
    script = 'test -s "$PYSWARM_HOSTS" && cat "$PYSWARM_SECRETS_DIR/key"'
    done = cluster.run(["sh", "-c", script], networks=["back"], secrets=["key"], timeout=60)
    print(done.stdout, done.stderr, done.error)
"""


@pytest.mark.skipif(not can_make_namespaces(), reason="this is not root on its own host")
def test_tasks_run_with_their_secrets_and_hosts_files(tmp_path: Path) -> None:
    env = {name: os.environ[name] for name in os.environ.keys() - {"TMPDIR", "TEMP", "TMP"}}
    unshare = ["unshare", "--mount", "--propagation", "private"]
    command = [*unshare, "sh", "-c", READ_ONLY, "-", tmp_path, sys.executable, NODE]
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=120)
    assert done.stdout.strip() == "hunter2", done.stderr

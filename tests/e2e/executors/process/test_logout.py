"""A task keeps its config when logind removes its user's files from ``/dev/shm``."""

import subprocess
import sys

import pytest

from pyswarm._io.host.capabilities import can_make_namespaces

pytestmark = [pytest.mark.long, pytest.mark.skipif(not can_make_namespaces(), reason="needs root")]

PROGRAM = """
import subprocess, sys, time
from pyswarm._runtime import host_check
from pyswarm.blocking import Cluster

host_check.REPAIR_EVERY_S = 0.1 if sys.argv[1] == "noexec" else 999
READ = ["sh", "-c", "cat /etc/app.conf $PYSWARM_CONFIGS_DIR/etc/app.conf /run/secrets/key"]
with Cluster.init() as cluster:
    cluster.configs.create("app", b"ok")
    cluster.secrets.create("key", b"!")
    web = cluster.services.create(
        "web", command=["sleep", "999"], user="1000", mounts=sys.argv[2:],
        configs=["source=app,target=/etc/app.conf,uid=1000"], secrets=["source=key,uid=1000"],
    )
    web.wait_converged(timeout=60)
    subprocess.run("find /dev/shm -depth -uid 1000 -delete", shell=True)  # RemoveIPC=yes
    deadline = time.monotonic() + 30
    while (seen := web.running()[0].run(READ)).stdout.strip() != "okok!":
        assert time.monotonic() < deadline, seen
        time.sleep(0.1)
"""

HOST = """set -e; mount -t tmpfs -o "$3" tmpfs /run; mkdir -p /run/systemd/system
mount -t tmpfs tmpfs /dev/shm; mount -o remount,bind,noexec /dev; exec "$0" "$@"
"""


@pytest.mark.parametrize("case", [["exec"], ["exec", "type=tmpfs,target=/run"], ["noexec"]])
def test_a_config_survives_the_logout_of_its_owner(case):
    command = ["unshare", "--mount", "sh", "-c", HOST, sys.executable, "-c", PROGRAM, *case]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr

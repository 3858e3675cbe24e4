"""Three managers as daemons, on hosts that have their own network, mounts and processes."""

import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager

from pyswarm.blocking import Cluster
from support.engines import NOWHERE
from support.hosts import ip, switched

IMAGE = "localhost/debian:latest"
PATIENCE_S = 300

BOOT = f"""
mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /dev/shm; hostname "$1"
unset PYSWARM_HOST_NETWORK
if [ -e ../image.tar ]; then
  HTTP_PROXY={NOWHERE} HTTPS_PROXY={NOWHERE} dockerd --data-root "$PWD/docker" 2> docker.log &
  export DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=/run/cli
  until docker version > /dev/null 2>&1; do sleep 1; done
  docker import ../image.tar {IMAGE}
  engine="--engine $DOCKER_HOST"
fi
"$0" -m pyswarm daemon --state-dir state $engine & wait
"""


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.5)


@contextmanager
def booted(namespace, directory):
    """Run a host with its own processes, all of which end when the yielded one is killed."""
    directory.mkdir()
    apart = ["unshare", "--mount-proc", "--pid", "--uts", "--ipc", "--kill-child"]
    boot = ["bash", "-ec", BOOT, sys.executable, directory.name]
    command = [
        "setpriv",
        "--pdeathsig=KILL",
        "nsenter",
        f"--net=/run/netns/{namespace}",
        *apart,
        *boot,
    ]
    with (directory / "log").open("w") as log:
        host = subprocess.Popen(
            command, cwd=directory, stdout=log, stderr=log, start_new_session=True
        )
    try:
        yield host
    finally:
        host.kill()
        host.wait()
        print(directory.name, (directory / "log").read_text()[-4000:], sep="\n")


def form_swarm(root):
    def swarm(number, *words):
        state = root / f"host{number}/state"
        until(lambda: any(state.glob("control*")))
        command = [sys.executable, "-m", "pyswarm", "--on", state, "swarm", *words]
        return subprocess.check_output(command, text=True).strip()

    swarm(1, "init", "--advertise-addr", "10.99.0.1")
    token = swarm(1, "join-token", "-q", "manager")
    for number in (2, 3):
        swarm(number, "join", "--token", token, "10.99.0.1:2377")


class DaemonSwarm:
    """The hosts ``host1`` to ``host3``, until ``stack`` is closed. If ``root`` has ``image.tar``,
    each runs its tasks on a dockerd with default settings. Clients belong in ``self.outside``."""

    def __init__(self, stack: ExitStack, root):
        self._stack, self._root = stack, root
        self.outside, names = stack.enter_context(switched(3))
        ip("-n", self.outside, "address", "add", "10.99.0.100/24", "dev", "bridge")
        self.hosts = {
            f"host{number}": stack.enter_context(booted(name, root / f"host{number}"))
            for number, name in enumerate(names, 1)
        }
        form_swarm(root)
        self.cluster = self.connect("host1")
        until(lambda: not self.cluster.health().problems)

    def connect(self, host):
        return self._stack.enter_context(Cluster.connect(self._root / host / "state/control.sock"))

    def cut_power(self, host):
        ip("-n", self.outside, "link", "set", host, "down")
        self.hosts[host].kill()

"""Three managers, on hosts that have their own network, mounts and processes."""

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
if [ -e ../application.py ]; then "$0" ../application.py "${{1#host}}" $engine & wait; exit; fi
"$0" -m pyswarm daemon --state-dir state $engine & wait
"""

APPLICATION = """
import pathlib, signal, sys, time
from pyswarm.blocking import Cluster
from pyswarm.executors import ContainerExecutor

def executor():
    return ContainerExecutor(sys.argv[3]) if sys.argv[2:] else None

def wait_for(name):
    while not pathlib.Path(name).exists():
        time.sleep(0.2)

number, token = int(sys.argv[1]), pathlib.Path("../token")
options = {"state_dir": "state", "advertise_addr": f"10.99.0.{number}", "executor": executor()}
if number == 1:
    with Cluster.init(**options) as cluster:
        token.write_text(cluster.join_token("manager"))
else:
    wait_for(f"../host{number - 1}/reopened")
    Cluster.join("10.99.0.1", token.read_text(), **options).start().close()
with Cluster.open_or_init("state", shared=True, executor=executor()) as cluster:
    cluster.wait_ready()
    pathlib.Path("reopened").touch()
    signal.pause()
"""
"""Creates an embedded node and opens it again. ``shared`` gives it a socket for the test."""

ONE_TO_ONE_NAT = """
echo 1 > /proc/sys/net/ipv4/ip_forward
ip link set host$1 nomaster mtu 1450; ip address add 192.168.$1.1/24 dev host$1
ip -n $0 address flush dev eth0; ip -n $0 link set eth0 mtu 1450
ip -n $0 address add 192.168.$1.2/24 dev eth0; ip -n $0 route add default via 192.168.$1.1
ethtool -K host$1 tx off gso off; ip netns exec $0 ethtool -K eth0 tx off gso off
nft "table ip host$1 {
  chain a { type nat hook prerouting priority -100; ip daddr 10.99.0.$1 dnat to 192.168.$1.2; }
  chain b { type nat hook output priority -100; ip daddr 10.99.0.$1 dnat to 192.168.$1.2; }
  chain c { type nat hook postrouting priority 100; ip saddr 192.168.$1.2 snat to 10.99.0.$1; }
}"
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
    each runs its tasks on a dockerd with default settings. Clients belong in ``self.outside``.

    The nodes are daemons. ``in_cloud`` makes them embedded nodes that have been reopened, behind
    one-to-one NAT with an MTU of 1450.
    """

    def __init__(self, stack: ExitStack, root, *, in_cloud=False):
        self._stack, self._root = stack, root
        self.outside, names = stack.enter_context(switched(3))
        ip("-n", self.outside, "address", "add", "10.99.0.100/24", "dev", "bridge")
        if in_cloud:
            (root / "application.py").write_text(APPLICATION)
            for number, name in enumerate(names, 1):
                ip("netns", "exec", self.outside, "sh", "-ec", ONE_TO_ONE_NAT, name, str(number))
        self.hosts = {
            f"host{number}": stack.enter_context(booted(name, root / f"host{number}"))
            for number, name in enumerate(names, 1)
        }
        if in_cloud:
            until((root / "host3/reopened").exists)
        else:
            form_swarm(root)
        self.cluster = self.connect("host1")
        until(lambda: not self.cluster.health().problems)

    def connect(self, host):
        return self._stack.enter_context(Cluster.connect(self._root / host / "state/control.sock"))

    def cut_power(self, host):
        ip("-n", self.outside, "link", "set", host, "down")
        self.hosts[host].kill()

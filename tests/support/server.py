"""Helpers for tests that administer the host of a node.

That host is either a set of namespaces (:func:`on_private_host`) or the guest of ``.ci/guest``. In
both, the host is 192.0.2.1, and the namespace ``lan`` is another host at 192.0.2.2.
"""

import functools
import inspect
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HOST, OTHER = "192.0.2.1", "192.0.2.2"

SET_UP = f"""
ip link set lo up; echo 0 > /proc/sys/net/ipv4/ip_forward
for place in /run /dev/shm /srv; do mount -t tmpfs tmpfs $place; done
mkdir /run/etc; cp -a /etc/. /run/etc; mount --bind /run/etc /etc
rm -rf /etc/sysctl.*; mkdir /etc/sysctl.d
rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 > /etc/resolv.conf
echo 'hosts: files dns' > /etc/nsswitch.conf
hostname web1; printf '127.0.0.1 localhost\\n127.0.1.1 web1\\n' > /etc/hosts
ip netns add lan; ip link add eth0 type veth peer eth0 netns lan
ip address add {HOST}/24 dev eth0; ip link set eth0 up
ip -n lan address add {OTHER}/24 dev eth0; ip -n lan link set eth0 up
ip -n lan route add default via {HOST}
echo hello > /srv/index.html; ip netns exec lan busybox httpd -h /srv
unset PYSWARM_HOST_NETWORK
"$@"; exit
"""


def on_private_host(test):
    """Run a test in a new process with its own network, ``/etc``, ``/run`` and process IDs. The
    test's parameters must be literals."""

    @functools.wraps(test)
    def run(**parameters):
        module = f"runpy.run_path({inspect.getfile(test)!r})"
        program = f"import runpy; {module}[{test.__name__!r}].__wrapped__(**{parameters!r})"
        apart = ["unshare", "-nmpuf", "--mount-proc", "--kill-child", "bash", "-ec", SET_UP, "-"]
        env = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
        subprocess.run([*apart, sys.executable, "-c", program], env=env, check=True, timeout=800)

    return run


def sh(command, check=True):
    done = subprocess.run(["bash", "-ec", command], capture_output=True, text=True, check=False)
    assert not (check and done.returncode), f"{command}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def fetch(address, seconds=2):
    """Return a command that prints a web page."""
    return f"busybox timeout {seconds} busybox wget -qO- http://{address}/"


def soon(condition, seconds=60, pause=0.3):
    """Wait for a true result, and return it."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not true within {seconds} s"
        time.sleep(pause)
    return result


def shell_service(cluster, name, **options):
    """Start a service, and return a function that runs a command in its only task."""
    place = Path(tempfile.mkdtemp(dir="/srv"))
    os.mkfifo(place / "in"), os.mkfifo(place / "out")
    loop = f'while :; do c=$(cat {place}/in); sh -c "$c" > {place}/out 2>&1; done'
    options |= {"command": ["sh", "-c", loop], "restart_condition": "none"}
    cluster.services.create(name, **options).wait_converged(timeout=300)

    def run(command):
        (place / "in").write_text(command)
        return (place / "out").read_text().strip()

    return run

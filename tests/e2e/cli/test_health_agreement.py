"""For each way in which a service can be down, the monitors agree with a client.

Real daemons run on separate hosts with default settings. The monitors are ``pyswarm status
--check``, the rows that the dashboard sends to browsers, and the metrics. The times are those in
``docs/reference/health.md``.
"""

from __future__ import annotations

import errno
import json
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP
from urllib.request import ProxyHandler, build_opener

import pytest
from click.testing import CliRunner

from pyswarm import SwarmError
from pyswarm._io.dataplane.overlay import missing, namespaces
from pyswarm.blocking import Cluster, Daemon
from pyswarm.cli.commands import pyswarm
from support.engines import IMAGE, engine
from support.hosts import NEEDS_HOSTS, ip, switched
from support.swarms import WAIT_S

pytestmark = [
    pytest.mark.release,
    NEEDS_HOSTS,
    pytest.mark.skipif(bool(missing()), reason=missing()),
    pytest.mark.skipif(shutil.which("busybox") is None, reason="the server is busybox"),
]

SLACK_S = 20.0  # added to each stated time, for a busy machine
SERVE = ["sh", "-c", "trap 'exit 0' TERM; busybox httpd -f -p 80 -h /etc & wait $!"]


def eventually(condition: Callable[[], object], seconds: float = WAIT_S) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.5)


class Swarm:
    """Daemons n1, n2 … on hosts of their own. Clients and monitors use n1."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack = folder, stack
        self.switch, self.hosts = stack.enter_context(switched(3))
        self.daemons: dict[int, subprocess.Popen] = {}

    def add(self, role: str = "worker", *options: str) -> None:
        number = len(self.daemons) + 1
        state, addr = self.folder / f"n{number}", f"10.99.0.{number}:2377"
        env = {name: text for name, text in os.environ.items() if name != "PYSWARM_HOST_NETWORK"}
        command = [sys.executable, "-m", "pyswarm", "daemon", "--state-dir", state, *options]
        command += ["--hostname", f"n{number}", "--web", "127.0.0.1:8090"]
        enter = ["nsenter", f"--net=/run/netns/{self.hosts[number - 1]}"]
        daemon = self.daemons[number] = subprocess.Popen([*enter, *command], env=env)
        self.stack.callback(daemon.wait, WAIT_S)
        self.stack.callback(daemon.terminate)
        eventually((state / "control.sock").exists)
        with Daemon.connect(f"unix://{state}/control.sock") as host:
            if number == 1:
                host.init(listen_addr=addr)
                connection = Cluster.connect(f"unix://{state}/control.sock")
                self.cluster = self.stack.enter_context(connection)
                eventually(self.has_dashboard)  # it starts after the node
            else:
                host.join(["10.99.0.1:2377"], self.cluster.join_token(role), listen_addr=addr)

    def serve(self, node: str, *, wait: bool = True, **options):
        options = {"image": "host", "command": SERVE, "ports": ["8080:80"], **options}
        web = self.cluster.services.create("web", constraints=[f"node.hostname=={node}"], **options)
        if wait:
            self.assert_up()
        return web

    @contextmanager
    def on(self, number: int) -> Iterator[None]:
        path = Path("/run/netns", self.hosts[number - 1])
        with path.open() as host, namespaces.inside(host.fileno()):
            yield

    def get(self, url: str, timeout: float = WAIT_S):
        with self.on(1):
            return build_opener(ProxyHandler({})).open(url, timeout=timeout)

    def has_dashboard(self) -> bool:
        with suppress(OSError), self.get("http://127.0.0.1:8090/metrics"):
            return True
        return False

    def is_serving(self) -> bool:
        with suppress(OSError), self.get("http://10.99.0.1:8080/group", timeout=1) as answer:
            return bool(answer.read())
        return False

    def check(self, node: str = "n1"):
        return CliRunner().invoke(pyswarm, ["--on", str(self.folder / node), "status", "--check"])

    def dashboard_is_green(self) -> bool:
        url = (self.folder / "n1/page-address").read_text().strip()
        with self.get(f"{url}feed") as feed:
            rows = json.loads(next(line for line in feed if line.startswith(b"data:"))[5:])
        return (
            bool(rows["status"]["leader"])
            and all(one["state"] == "ready" and not one["message"] for one in rows["node"])
            and all(one["state"] == "running" for one in rows["service"])
        )

    def metric(self, name: str) -> bool:
        with self.get("http://127.0.0.1:8090/metrics") as answer:
            return f"\n{name} 1.0\n" in answer.read().decode()

    def verdicts(self) -> set[bool]:
        is_healthy = self.metric("pyswarm_swarm_healthy")
        return {self.check().exit_code == 0, self.dashboard_is_green(), is_healthy}

    def assert_up(self) -> None:
        eventually(lambda: self.verdicts() == {True} and self.is_serving())
        assert self.metric('pyswarm_service_healthy{service="web"}')

    def assert_down(self, within: float, reason: str) -> None:
        began = time.monotonic()
        eventually(
            lambda: self.verdicts() == {False} and reason in self.check().output, within + SLACK_S
        )
        print(f"noticed after {time.monotonic() - began:.0f} s:\n{self.check().output}")
        assert not self.is_serving()


@pytest.fixture
def swarm(tmp_path: Path) -> Iterator[Swarm]:
    with ExitStack() as stack:
        yield Swarm(tmp_path, stack)


def test_monitors_report_a_crashing_task(swarm: Swarm) -> None:
    swarm.add()
    web = swarm.serve("n1", restart_delay=600)
    os.kill(web.tasks()[0].status.pid, SIGKILL)
    swarm.assert_down(2, "exit code 137")
    assert not swarm.metric('pyswarm_service_healthy{service="web"}')
    web.update(force=True, update_monitor=0.1)
    swarm.assert_up()


def test_monitors_report_an_update_whose_only_task_never_becomes_ready(swarm: Swarm) -> None:
    swarm.add()
    web = swarm.serve("n1")
    web.update(command=["sleep", "600"], ready="tcp:80")
    swarm.assert_down(2, "web: 0 of 1 tasks run")


def test_monitors_report_a_stopped_engine(swarm: Swarm) -> None:
    docker = swarm.stack.enter_context(engine("docker"))
    swarm.add()
    swarm.add("worker", "--engine", docker.address)
    swarm.serve("n2", image=IMAGE, restart_condition="on-failure", restart_delay=0.1)
    docker.process.terminate()
    docker.process.wait()
    swarm.assert_down(5, "node n2 is unknown")
    assert docker.address in swarm.check().output
    assert "web: 0 of 1 tasks run: it has tasks on a node that is not ready" in swarm.check().output
    assert swarm.check("n2").exit_code == 1
    docker.start()
    eventually(swarm.is_serving)  # although its container has exited with 0


def test_monitors_report_a_hung_engine(swarm: Swarm) -> None:
    docker = swarm.stack.enter_context(engine("docker"))
    swarm.add()
    swarm.add("worker", "--engine", docker.address)
    web = swarm.serve("n2", image=IMAGE)
    [task] = web.tasks()
    docker.process.send_signal(SIGSTOP)
    try:
        eventually(lambda: swarm.verdicts() == {False}, 20 + SLACK_S)
        assert "does not answer" in swarm.check().output
    finally:
        docker.process.send_signal(SIGCONT)
    swarm.assert_up()
    assert [one.id for one in web.tasks()] == [task.id]


def test_monitors_report_a_partitioned_node(swarm: Swarm) -> None:
    swarm.add()
    swarm.add()
    swarm.serve("n2", restart_delay=0.1)
    ip("-n", swarm.switch, "link", "set", "host2", "down")
    swarm.assert_down(20, "node n2 is down")
    ip("-n", swarm.switch, "link", "set", "host2", "up")
    swarm.assert_up()


def test_monitors_report_a_published_port_in_use(swarm: Swarm) -> None:
    swarm.add()
    with swarm.on(1):
        other = socket.create_server(("", 8080))
    with other:
        swarm.serve("n1", wait=False).wait_converged(timeout=WAIT_S)
        swarm.assert_down(30, "published port 8080/tcp")
    swarm.assert_up()


def test_monitors_report_a_vxlan_port_in_use(swarm: Swarm) -> None:
    swarm.add()
    with swarm.on(1):
        other = socket.socket(type=socket.SOCK_DGRAM)
    with other:
        other.bind(("", 4789))
        swarm.cluster.networks.create("back")
        web = swarm.serve("n1", wait=False, networks=["back"])
        swarm.assert_down(2, "network back cannot be set up on this node")
        assert "another program uses UDP port 4789" in str(web.explain())
    swarm.assert_up()


def test_monitors_report_overlay_traffic_dropped_by_a_firewall(swarm: Swarm) -> None:
    swarm.add()
    swarm.add()
    swarm.cluster.networks.create("back")
    on_n2 = {"networks": ["back"], "constraints": ["node.hostname==n2"]}
    swarm.cluster.services.create("backend", command=SERVE, **on_n2)
    proxy = ["busybox", "nc", "-ll", "-p", "80", "-e", "busybox", "nc", "backend", "80"]
    swarm.serve("n1", command=proxy, networks=["back"])
    rules = "table inet firewall { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }"  # noqa: E501
    ip("netns", "exec", swarm.hosts[1], "nft", rules)
    swarm.assert_down(30, "do not reach 10.99.0.2 at UDP port 4789")
    ip("netns", "exec", swarm.hosts[1], "nft", "delete table inet firewall")
    swarm.assert_up()


def test_monitors_report_loss_of_quorum_and_of_the_task_node(swarm: Swarm) -> None:
    for _ in range(3):
        swarm.add("manager")
    swarm.serve("n2")
    for number in (2, 3):
        swarm.daemons[number].kill()
    swarm.assert_down(5, "no leader")
    assert not swarm.metric('pyswarm_service_healthy{service="web"}')


def test_monitors_report_a_task_that_exits_while_the_disk_is_full(swarm: Swarm) -> None:
    state = swarm.folder / "n1"
    state.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=48m,mode=700", "none", state], check=True)
    swarm.stack.callback(subprocess.run, ["umount", "-l", state], check=True)
    swarm.add()
    [task] = swarm.serve("n1", restart_delay=600).tasks()
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        (state / "ballast").write_bytes(bytes(48 << 20))

    with suppress(SwarmError):
        for number in range(100):  # until the space that the log has reserved is used up
            swarm.cluster.configs.create(f"ballast-{number}", os.urandom(400_000))
    os.kill(task.status.pid, SIGKILL)
    swarm.assert_down(5, "its log cannot be written")
    (state / "ballast").unlink()
    swarm.assert_down(5, "exit code 137")

"""Applications and the daemon in systemd units, beside Docker and the usual firewalls.

These tests change their host, so they run only in the guest of ``.ci/guest``.
"""

import os
import shlex
import subprocess
import textwrap
from pathlib import Path

import pytest

from pyswarm.blocking import Cluster, Daemon
from support import engines, server
from support.server import HOST, OTHER, fetch

pytestmark = [
    pytest.mark.long,
    pytest.mark.release,
    pytest.mark.skipif(not os.path.exists("/etc/pyswarm-guest"), reason="needs .ci/guest"),
]

UNITS = Path(__file__).parents[3] / "examples/deploy"
PLAIN = "[Service]\nExecStart=/opt/pyswarm/bin/python /srv/application.py\n"
SHIPPED = (UNITS / "application.service").read_text()
OUT = Path("/srv/out")

PRELUDE = """
import os, signal, sys, time
from pathlib import Path
from pyswarm import ContainerExecutor
from pyswarm.blocking import Cluster
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
def note(name, value="yes"):
    Path("/srv/out", name).write_text(str(value))
HOG = "dd if=/dev/zero of=/dev/null bs=100M count=2000".split()
"""
SAVES = (
    "save() { trap '' TERM; sleep 1; sleep 2; echo yes > /srv/out/saved; exit; }; trap save TERM; "
    "echo $$ > /srv/out/pid; while :; do sleep 1; done"
)


def sh(command, check=True):
    """Run a command on the host itself, since the test run has namespaces of its own."""
    return server.sh(f"nsenter -t 1 -m -n bash -ec {shlex.quote(command)}", check)


def soon(condition):
    return server.soon(condition, 400, pause=5)


def noted(name):
    return soon(lambda: (OUT / name).exists() and (OUT / name).read_text().strip())


def start(unit, program=""):
    Path("/srv/application.py").write_text(PRELUDE + textwrap.dedent(program))
    Path("/run/systemd/system/trial.service").write_text(unit)
    sh("systemctl daemon-reload; systemctl start trial")


@pytest.fixture(autouse=True)
def clean_host():
    sh(f"rm -rf {OUT} /var/lib/trial /var/lib/pyswarm; mkdir -m 777 {OUT}")
    (OUT / "index.html").write_text("hello")
    with subprocess.Popen(f"ip netns exec lan busybox httpd -f -h {OUT}".split()) as other_host:
        yield
        other_host.kill()
    print(sh("systemctl stop trial; journalctl -n 60 -o cat -u trial"))


@pytest.mark.parametrize("own_process", [False, True])
def test_a_plain_unit_survives_a_memory_limit_and_grants_grace_periods(own_process):
    program = f"""
    with Cluster.init(own_process={own_process}) as cluster:
        note("error", cluster.run(HOG, limit_memory="32M").error)
        options = dict(stop_grace_period=60, limit_memory="64M", restart_condition="none")
        db = cluster.services.create("db", command=["sh", "-c", {SAVES!r}], **options)
        note("warnings", db.warnings)
        try:
            time.sleep(900)
        finally:
            time.sleep(8)
            note("drained", cluster.run(["echo", "yes"]).stdout)
    """
    start(PLAIN, program)
    assert "out of memory" in noted("error") and "Delegate=yes" in noted("warnings")
    noted("pid")
    sh("systemctl stop trial")
    assert (OUT / "saved").exists() and (OUT / "drained").exists()


def test_a_user_with_delegation_has_limits_and_keeps_secrets_and_names():
    program = """
    with Cluster.init(listen_addr="127.0.0.1:0") as cluster:
        offered = cluster.nodes.list()[0].description.resources
        note("offered", (offered.nano_cpus, offered.memory_bytes >> 20))
        note("error", cluster.run(HOG, limit_memory="32M").error)
        cluster.secrets.create("key", b"correct")
        cluster.networks.create("back")
        script = "echo $PYSWARM_SECRETS_DIR > secrets; echo $$ > pid; exec sleep 900"
        db = cluster.services.create(
            "db", command=["sh", "-c", script], workdir="/srv/out", limit_cpu=0.5,
            secrets=["key"], networks=["back"],
        )
        note("warnings", list(db.warnings))
        time.sleep(900)
    """
    start(
        f"{SHIPPED}[Service]\nUser=dev\nMemoryMax=900M\nCPUQuota=95%\nOOMScoreAdjust=-1000", program
    )
    assert noted("offered") == "(950000000, 900)" and "out of memory" in noted("error")
    pid = noted("pid")
    assert noted("warnings") == "[]"
    assert sh(f"cat /sys/fs/cgroup$(cut -d: -f3 /proc/{pid}/cgroup)/cpu.max") == "50000 100000"

    sh("install -o dev /dev/null /dev/shm/control")
    sh("systemd-run -q --wait --uid dev -p PAMName=login true")
    soon(lambda: not os.path.exists("/proc/1/root/dev/shm/control"))
    assert sh(f"cat /proc/{pid}/root{noted('secrets')}/key") == "correct"

    sh(f"resolvectl dns eth0 {OTHER}; resolvectl domain eth0 corp.example; resolvectl revert eth0")
    for name in ("db.back", "guest"):
        soon(lambda: sh(f"nsenter -t {pid} -m -n getent hosts {name}", False))  # noqa: B023


def test_the_shipped_unit_serves_processes_and_containers_through_reloads():
    sh("echo 0 > /proc/sys/net/ipv4/ip_forward; systemctl start docker")
    engine = "unix:///run/docker.sock"
    subprocess.run(
        ["docker", "-H", engine, "import", "-", engines.IMAGE], input=engines.busybox(), check=True
    )
    program = f"""
    state = Path(os.environ["STATE_DIRECTORY"])
    with (
        Cluster.open_or_init(state / "a", listen_addr="{HOST}:2377") as processes,
        Cluster.open_or_init(
            state / "b", listen_addr="{HOST}:2378", executor=ContainerExecutor("{engine}")
        ) as containers,
    ):
        relay = "busybox nc -ll -p 80 -e busybox nc {OTHER} 80".split()
        options = dict(command=relay, limit_memory="64M", limit_cpu=0.5, stop_grace_period=1)
        processes.services.apply("web", ports=["8080:80"], **options)
        containers.services.apply("web", image="{engines.IMAGE}", ports=["8081:80"], **options)
        time.sleep(9000)
    """

    def relays():
        pages = [f"ip netns exec lan {fetch(f'{HOST}:{port}', 10)}" for port in (8080, 8081)]
        return all(sh(page, False) == "hello" for page in pages)

    try:
        assert "-P FORWARD DROP" in sh("iptables -S")
        start(SHIPPED, program)
        soon(relays)
        assert str(64 << 20) in sh("cat /sys/fs/cgroup/system.slice/docker-*/memory.max")
        for action in ("start nftables", "reload nftables", "restart trial"):
            sh(f"systemctl {action}")
            soon(relays)
    finally:
        sh("systemctl stop trial docker.socket docker containerd nftables; nft flush ruleset")


def test_the_shipped_daemon_reports_firewalls_and_stops_its_tasks():
    start((UNITS / "pyswarm.service").read_text())
    control = "unix:///run/pyswarm/control.sock"
    with Daemon.connect(control) as daemon:
        daemon.init(listen_addr=f"{HOST}:2377")
    with Cluster.connect(control) as cluster:
        options = {"ports": ["8080:80"], "limit_memory": "64M", "stop_grace_period": 60}
        cluster.services.create("db", command=["sh", "-c", SAVES], **options)
        call = f"nsenter -t {noted('pid')} -n {fetch(OTHER, 10)}"

        def advice():
            return "".join(one.message.partition("run: ")[2] for one in cluster.health().problems)

        for program, on, off in [
            ("ufw", "ufw --force enable", "ufw --force reset"),
            ("firewall-cmd", "systemctl start firewalld", "systemctl stop firewalld"),
        ]:
            try:
                sh(on)
                soon(lambda: advice().startswith(program))  # noqa: B023
                assert not sh(call, False)
                sh(advice())
                soon(lambda: not advice() and sh(call, False) == "hello")
            finally:
                sh(f"{off}; rm -f /etc/firewalld/zones/trusted.xml")
    sh("systemctl stop trial")
    assert (OUT / "saved").exists()

"""A node repairs or reports what the administration of its host undoes."""

import os
import shutil
import time
from contextlib import contextmanager

import pytest

from pyswarm import ContainerExecutor, ProcessExecutor
from pyswarm._api.sdk.backends.local import startup
from pyswarm._io.dataplane.overlay import missing
from pyswarm._runtime import host_check
from pyswarm.blocking import Cluster
from pyswarm.executors import guard
from support import engines
from support.server import HOST, OTHER, fetch, on_private_host, sh, shell_service, soon

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(bool(missing()), reason=missing()),
    pytest.mark.skipif(
        not all(map(shutil.which, ("busybox", "iptables"))), reason="needs busybox and iptables"
    ),
]
NEEDS_DOCKER, NEEDS_PODMAN = (
    pytest.mark.skipif(bool(engines.missing(name)), reason=engines.missing(name))
    for name in engines.NAMES
)

VARIABLES = """
link=$(ip -br link | grep -o '^pyswarm_[0-9a-f]*'); files=$(echo /dev/shm/pyswarm-tasks-*/*/)
replace() { cp $1 $1.new; mv $1.new $1; }
"""
OUTSIDE, RESOLVER = (fetch(OTHER, 1), "hello"), ("cat /etc/resolv.conf", "127.0.0.11")

REPAIRED = {  # what the administrator does: a command for the task, and a part of its output
    "nft flush ruleset": OUTSIDE,
    "nft flush table ip $link": OUTSIDE,
    "(echo flush ruleset; nft list ruleset) > /run/saved; nft -f /run/saved": OUTSIDE,
    "echo 0 > /proc/sys/net/ipv4/ip_forward": OUTSIDE,
    "ip link set $link down": OUTSIDE,
    "ip link delete $link": OUTSIDE,
    "ip address flush dev $link": OUTSIDE,
    "ip route flush dev $link": OUTSIDE,
    "replace /etc/resolv.conf": RESOLVER,
    "cp /etc/resolv.conf /etc/stub; ln -sf /etc/stub /etc/resolv.conf": RESOLVER,
    "replace /etc/stub": RESOLVER,
    "replace /etc/hosts": ("cat /etc/hosts", "tasks.app"),
    "sed -i '$a192.0.2.7 nas' /etc/hosts": (
        "getent hosts nas; grep -c tasks.app /etc/hosts",
        "nas\n1",
    ),
    "replace /srv/app.conf": ("cat /srv/app.conf", "from the swarm"),
    "rm -r $files/secrets": ("cat $PYSWARM_SECRETS_DIR/key", "correct"),
}
REPORTED = {  # what the administrator does: a part of the problem's message
    "rm /srv/app.conf": "mount at /srv/app.conf",
    "rm -r $files": "secrets or configs",
    "cd $(find /sys/fs/cgroup -name $id)/..; mkdir a; echo $pid > a/cgroup.procs": "limits",
}


@contextmanager
def node(**options):
    host_check.REPAIR_EVERY_S = startup.DESCRIBE_EVERY_S = 0.2
    with Cluster.init(listen_addr=f"{HOST}:2377", **options) as cluster:
        cluster.networks.create("back")
        yield cluster


def problems(cluster, code="host"):
    return " ".join(one.message for one in cluster.health().problems if one.code == code)


def rules():
    return set(sh("nft -s list ruleset").splitlines())


@on_private_host
def test_everything_that_the_host_undoes_is_repaired_or_reported():
    sh("touch /srv/app.conf")
    with node() as cluster:
        cluster.secrets.create("key", b"correct")
        cluster.configs.create("conf", b"from the swarm")
        files = {"secrets": ["key"], "configs": ["source=conf,target=/srv/app.conf"]}
        task = shell_service(cluster, "app", networks=["back"], limit_pids=99, **files)
        variables, before = VARIABLES + task("echo pid=$PPID id=$PYSWARM_TASK_ID';'"), rules()
        for action, (command, expected) in REPAIRED.items():
            print(action)
            sh(variables + action)
            soon(lambda: expected in task(command) and rules() == before)  # noqa: B023
        soon(lambda: not cluster.health().problems)
        for action, message in REPORTED.items():
            print(action)
            sh(variables + action)
            soon(lambda: message in problems(cluster))  # noqa: B023
        cluster.services.get("app").update(force=True)
        soon(lambda: not problems(cluster))
        sh("nft flush ruleset")
    assert not rules() and sh("cat /proc/sys/net/ipv4/ip_forward") == "0"


@pytest.mark.release
@pytest.mark.parametrize(
    "action",
    [
        "nft delete $(nft list tables | grep pyswarm-forwarding)",
        "echo 'net.ipv4.ip_forward = 1' > /etc/sysctl.d/router.conf; nft flush ruleset",
    ],
)
@on_private_host
def test_the_host_can_become_a_router_while_a_node_runs(action):
    sh("""ip netns add home; ip link add eth1 up type veth peer eth0 netns home
    ip address add 198.51.100.1/24 dev eth1; ip -n home address add 198.51.100.2/24 dev eth0
    ip -n home link set eth0 up; ip -n home route add default via 198.51.100.1""")
    routed = f"ip netns exec home {fetch(OTHER)}"
    with node() as cluster:
        task = shell_service(cluster, "app", networks=["back"])
        assert not sh(routed, False)
        for step in (action, "nft flush ruleset"):
            sh(step)
            for _ in range(2):  # the second repair shows that a whole check has ended
                sh(VARIABLES + "ip link set $link down")
                soon(lambda: task(fetch(OTHER, 1)) == "hello")
            soon(lambda: sh(routed, False) == "hello", 10)
    assert sh(routed) == "hello"


@on_private_host
def test_a_task_resolves_the_names_of_its_host_but_prefers_services():
    sh("echo '192.0.2.7 nas App # old' >> /etc/hosts")
    with node() as cluster:
        task = shell_service(cluster, "app", networks=["back"])
        assert task("getent hosts $(hostname) nas").split() == [
            "127.0.1.1",
            "web1",
            "192.0.2.7",
            "nas",
        ]
        assert task("getent hosts app").startswith("10.")
        assert "192.0.2.7" not in task("getent ahosts app")


@pytest.mark.release
@on_private_host
def test_mounts_survive_in_a_covered_directory_and_after_live_restore():
    def start():
        executor = ProcessExecutor(live_restore=True)
        return Cluster.open_or_init("/run/state", listen_addr=f"{HOST}:2377", executor=executor)

    with start() as cluster:
        cluster.networks.create("back")
        tasks = [
            shell_service(cluster, name, networks=["back"], mounts=mounts)
            for name, mounts in {"plain": [], "covered": ["data:/etc/missing"]}.items()
        ]
    sh("sed -i 1p /etc/resolv.conf")
    with start():
        soon(lambda: all(RESOLVER[1] in task(RESOLVER[0]) for task in tasks))


@pytest.mark.release
@pytest.mark.parametrize(
    "policy",
    [
        "iptables -P FORWARD DROP",
        "iptables -A FORWARD -j REJECT",
        "nft 'table inet own { chain out { type filter hook forward priority 0; policy drop; }; }'",
    ],
)
@on_private_host
def test_an_administrators_policy_is_reported_with_a_command_that_works(policy):
    with node() as cluster:
        task = shell_service(cluster, "app", networks=["back"])
        sh(policy)
        soon(lambda: problems(cluster, "forwarding-blocked"))
        assert task(fetch(OTHER)) != "hello"
        sh(soon(lambda: problems(cluster)).partition("run: ")[2])
        soon(lambda: not cluster.health().problems)
        soon(lambda: task(fetch(OTHER)) == "hello")


@pytest.mark.release
@on_private_host
def test_a_firewall_that_lets_tasks_pass_is_no_problem():
    sh("iptables -P FORWARD DROP; for w in i o; do iptables -A FORWARD -$w eth0 -j ACCEPT; done")
    with node() as cluster:
        task = shell_service(cluster, "app", networks=["back"])
        soon(lambda: problems(cluster, "forwarding-blocked"))
        soon(lambda: task(fetch(OTHER)) == "hello" and not cluster.health().problems)


def restart(engine, pause=0):
    engine.process.terminate()
    engine.process.wait()
    time.sleep(pause)
    engine.start()


SERVER = "echo hello > /tmp/index.html; exec httpd -f -h /tmp"


@pytest.mark.release
@NEEDS_DOCKER
@pytest.mark.parametrize("variant", ["nft", "legacy", "off"])
@on_private_host
def test_beside_a_stock_dockerd_tasks_reach_the_outside_and_nothing_else(variant):
    os.environ["PYSWARM_IPTABLES"] = "0" if variant == "off" else "1"
    if variant == "legacy":
        sh("for p in iptables{,-restore}; do ln -s $(which xtables-legacy-multi) /srv/$p; done")
        os.environ["PATH"] = f"/srv:{os.environ['PATH']}"
    with engines.engine("docker", is_stock=True, options=("--live-restore",)) as engine:
        assert "-P FORWARD DROP" in sh("iptables -S")
        with node() as cluster:
            task = shell_service(cluster, "app", networks=["back"])
            if variant == "off":
                assert task(fetch(OTHER)) != "hello"
                sh(soon(lambda: problems(cluster)).partition("run: ")[2])
            docker, bridge = f"docker -H {engine.address}", "com.docker.network.bridge.name=own0"
            sh(f"{docker} network create --subnet 198.51.100.0/24 -o {bridge} private")
            sh(f"{docker} run -d --network private {engines.IMAGE} sh -c '{SERVER}'")
            task("busybox httpd -h /srv")
            address = task(f"ip route get {OTHER}").partition("src ")[2].split()[0]

            def check():
                soon(lambda: task(fetch(OTHER)) == "hello")
                soon(
                    lambda: (
                        sh(f"{fetch('198.51.100.2')}; {fetch(address)}", False) == "hello\nhello"
                    )
                )
                assert task(fetch("198.51.100.2")) != "hello"
                assert not sh(f"ip netns exec lan {fetch(address)}", False)

            check()
            if variant == "off":
                return
            restart(engine)
            check()
            sh("iptables -S | grep pyswarm | sed s/-A/-D/ | xargs -L 1 iptables")
            check()
            sh(f"iptables -A FORWARD -d {OTHER} -j DROP")
            soon(lambda: "pyswarm" in sh("iptables -S FORWARD | tail -1"))
            assert task(fetch(OTHER)) != "hello"
        assert "pyswarm" not in sh("iptables -S; nft list ruleset")


@pytest.mark.release
@pytest.mark.parametrize(
    "name", [pytest.param("docker", marks=NEEDS_DOCKER), pytest.param("podman", marks=NEEDS_PODMAN)]
)
@on_private_host
def test_containers_keep_their_networks_when_the_engine_restarts(name):
    with (
        engines.engine(name, is_stock=True, options=("--live-restore",)) as engine,
        node(executor=ContainerExecutor(engine.address)) as cluster,
    ):
        cluster.update(heartbeat_period=30)
        options = {"command": ["sh", "-c", SERVER], "networks": ["back"], "stop_grace_period": 0}
        for service in ("db", "app"):
            cluster.services.create(service, image=engines.IMAGE, **options).wait_converged()
        (task,) = cluster.services.get("app").running()
        restart(engine, pause=2)
        call = f"docker -H {engine.address} exec {task.container_id}"
        soon(lambda: all(sh(f"{call} {fetch(to)}", False) == "hello" for to in ("db", OTHER)))


@pytest.mark.release
@NEEDS_DOCKER
@on_private_host
def test_a_container_that_takes_long_to_become_healthy_is_no_fault_of_the_executor():
    guard.HANG_S = 0
    with (
        engines.engine("docker", is_stock=True) as engine,
        node(executor=ContainerExecutor(engine.address)) as cluster,
    ):
        service = cluster.services.create(
            "slow",
            image=engines.IMAGE,
            command=["sh", "-c", f"sleep 12; {SERVER}"],
            healthcheck={"test": "cat /tmp/index.html", "interval": "1s", "retries": 300},
            stop_grace_period=0,
        )
        soon(lambda: problems(cluster, "plugin") or service.running())
        assert not problems(cluster, "plugin")


@pytest.mark.release
@NEEDS_DOCKER
@on_private_host
def test_an_image_id_is_not_pulled_and_a_target_can_be_published_twice():
    with (
        engines.engine("docker", is_stock=True) as engine,
        Cluster.init(executor=ContainerExecutor(engine.address)) as cluster,
    ):
        image = engine.ask("GET", f"/images/{engines.IMAGE}/json")["Id"]
        options = {"command": ["sh", "-c", SERVER], "stop_grace_period": 0}
        cluster.services.create("web", image=image, ports=["80:80", "8080:80"], **options)
        soon(lambda: all(sh(fetch(f"127.0.0.1:{port}"), False) == "hello" for port in (80, 8080)))
        assert "pull" not in engine.log() and "/images/create" not in engine.log()

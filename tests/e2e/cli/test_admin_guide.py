"""Docker's guide for swarm administrators, with ``pyswarm`` in place of ``docker``.

The daemons are processes, and so are their tasks. Each image of the guide is a name for ``sleep``.
"""

from __future__ import annotations

import json
import os
import pty
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import yaml
from click.testing import CliRunner

import pyswarm
from pyswarm.cli.commands import pyswarm as command

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(sys.platform != "linux", reason="processes are for Linux"),
]

IMAGES = [f"--image={name}=sleep 100000" for name in ("nginx", "redis", "mysql")]
LOCAL = "--listen-addr 127.0.0.1:0"
FAST = "--update-monitor 10ms --rollback-monitor 10ms"
GUARD_S = 120


class Hosts:
    """Daemons by name. Calling it runs a command on one of them, and returns what it printed."""

    def __init__(self, root):
        self.root, self.processes = root, {}

    def start(self, name):
        options = ["--state-dir", self.root / name, "--hostname", name, *IMAGES]
        log = self.root / f"{name}.log"
        with log.open("wb") as file:
            argv = [sys.executable, "-m", "pyswarm", "daemon", *options]
            self.processes[name] = subprocess.Popen(argv, stderr=file)
        eventually(lambda: "daemon.ready" in log.read_text())

    def stop(self, name, number=signal.SIGTERM):
        process = self.processes.pop(name)
        process.send_signal(number)
        process.wait()

    def result(self, line, on="manager1", input=None):
        words = ["--on", str(self.root / on), *shlex.split(line)]
        return CliRunner().invoke(command, words, input=input, catch_exceptions=False)

    def __call__(self, line, on="manager1", input=None):
        done = self.result(line, on, input)
        assert done.exit_code == 0, f"{line}\n{done.output}"
        return done.stdout.strip()

    def refused(self, line, on="manager1"):
        done = self.result(line, on)
        assert done.exit_code != 0, f"{line}\n{done.output}"
        return done.stderr

    def argv(self, line):
        on = ["--on", str(self.root / "manager1")]
        return [sys.executable, "-m", "pyswarm", *on, *shlex.split(line)]

    def join(self, name, role):
        self.start(name)
        found = json.loads(self(f"swarm join-token {role} --json"))
        self(f"swarm join {LOCAL} --token {found['token']} {found['addr']}", name)
        eventually(lambda: f"{name} Ready" in self("node ls --format '{{.Hostname}} {{.Status}}'"))


def eventually(condition):
    deadline = time.monotonic() + GUARD_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.5)  # each attempt starts a process


@pytest.fixture
def run():
    with TemporaryDirectory() as root:  # the path of a socket must be short
        hosts = Hosts(Path(root))
        try:
            hosts.start("manager1")
            pools = "--default-addr-pool 10.20.0.0/16 --default-addr-pool-mask-length 26"
            hosts(f"swarm init {LOCAL} {pools}")
            yield hosts
        finally:
            for name in [*hosts.processes]:
                hosts.stop(name)


def test_nodes_are_listed_updated_promoted_and_removed(run):
    run.join("node-1", "worker")
    assert run("node ls").count(pyswarm.__version__) == 2
    assert run("node ls --format 'table {{.Hostname}}\\t{{.ManagerStatus}}'").splitlines() == [
        "HOSTNAME  MANAGERSTATUS",
        "manager1  Leader",
        "node-1",
    ]
    assert "hostname: manager1" in run("node inspect self --pretty")
    assert run('node inspect manager1 --format "{{ .ManagerStatus.Reachability }}"') == "reachable"
    assert run('node inspect manager1 --format "{{ .Status.State }}"') == "ready"
    assert ".Spec" in run.refused("node inspect manager1 --format '{{.Typo}}'")

    run("node update --label-add foo --label-add region=east node-1")
    assert run("node inspect -f '{{json .Spec.Labels}}' node-1") == '{"foo":"","region":"east"}'
    assert "no label bar" in run.refused("node update --label-rm bar node-1")
    run(f"service create --name east {FAST} --constraint node.labels.region==east nginx")
    assert run("node ps node-1 --format '{{.Name}} {{.CurrentState}}'") == "east.1 Running"
    assert run("node ps -q") == ""
    assert run("exec east printenv PYSWARM_SERVICE_NAME") == "east"
    assert run("exec east printenv PYSWARM_SERVICE_NAME", "node-1") == "east"
    run("node update --availability drain node-1")
    eventually(lambda: run("node ps -q node-1") == "")

    run("node update --role manager node-1")
    eventually(lambda: "Reachable" in run("node ls --format '{{.ManagerStatus}}'"))
    run("node demote node-1")
    eventually(lambda: run.result("swarm leave", "node-1").exit_code == 0)
    eventually(lambda: run.result("node rm node-1").exit_code == 0)


def test_services_use_networks_and_roll_back(run):
    run("network create -d overlay net1")
    run("network create --driver overlay --subnet 10.9.0.0/24 --gateway 10.9.0.99 my-network")
    subnets = "{{range .IPAM.Config}}{{.Subnet}} {{.Gateway}}{{end}}"
    assert run(f"network inspect -f '{subnets}' net1 my-network").splitlines() == [
        "10.20.0.0/26 10.20.0.1",
        "10.9.0.0/24 10.9.0.99",
    ]
    assert "needs a --subnet" in run.refused("network create --gateway 10.8.0.1 other")
    run(f"service create --replicas 2 --network my-network --name my-web {FAST} nginx")
    assert run("service ls --format '{{.Name}} {{.Replicas}}'") == "my-web 2/2"
    assert "in use" in run.refused("network rm my-network")
    run("service update --network-rm my-network my-web")
    run('service update --args "sleep 99999" my-web')
    arguments = "service inspect -f '{{json .Spec.TaskTemplate.ContainerSpec}}' my-web"
    assert "99999" in run(arguments)
    run("service update --rollback --update-delay 0s my-web")
    assert "99999" not in run(arguments)
    run("service update --rollback my-web")
    assert "99999" in run(arguments)

    assert "paused as requested" in run("service update --pause-after 1 --env-add A=b my-web")
    assert run("service resume my-web") == "my-web: updated"
    assert len(run("service ps -q my-web").split()) == 2
    run("service remove my-web")
    eventually(lambda: run.result("network rm my-network net1").exit_code == 0)
    assert run("network ls --format '{{.Name}}'").split() == ["bridge", "host", "ingress"]


def test_configs_and_secrets_reach_tasks(run):
    run("config create my-config -", input="This is a config\n")
    run("secret create mysql_password -", input="hunter2")
    assert "This is a config" in run("config inspect --pretty my-config")
    assert run("secret inspect -f '{{.Spec.Name}}' mysql_password") == "mysql_password"
    assert "hunter2" not in run("secret inspect mysql_password")
    volume = "--mount type=volume,source=mydata,destination=/mnt"
    run(f"service create --name redis {FAST} --config my-config --secret mysql_password redis")
    run(f"service create --name mysql {FAST} {volume} mysql")

    task = run("ps --filter name=redis -q")
    files = "sh -c 'cat $PYSWARM_CONFIGS_DIR/my-config $PYSWARM_SECRETS_DIR/mysql_password'"
    assert run(f"container exec {task} {files}") == "This is a config\nhunter2"
    assert run("inspect --format='{{.State.Running}}' redis.1") == "true"
    assert run.result("exec redis sh -c 'exit 7'").exit_code == 7
    assert run.result("exec redis no-such-program").exit_code in (126, 127)
    data = os.urandom(300_000)
    piped = subprocess.run(run.argv("exec -i redis cat"), input=data, capture_output=True)
    assert (piped.returncode, piped.stdout) == (0, data)

    ours, theirs = pty.openpty()
    with subprocess.Popen(run.argv("exec -it redis sh -c 'test -t 0'"), stdin=theirs) as process:
        assert process.wait(GUARD_S) == 0
    os.close(ours)
    os.close(theirs)

    assert "in use" in run.refused("config rm my-config")
    run("service update --config-rm my-config redis")
    assert run.result(f"exec redis {files}").exit_code == 1
    assert run("volume ls -q") == "mydata"
    run("service rm redis mysql")
    eventually(lambda: run.result("volume rm mydata").exit_code == 0)
    run("config rm my-config")
    run("secret rm mysql_password")


def test_lists_take_filters(run):
    for name in ("web", "db"):
        run(f"service create -d --name {name} --label tier={name} nginx")
        run(f"network create --label tier={name} {name}")
        run(f"secret create --label tier={name} {name} -", input="text")
        run(f"config create --label tier={name} {name} -", input="text")
    for kind in ("service", "network", "secret", "config"):
        for condition in ("name=we", "label=tier=web"):
            assert run(f"{kind} ls -f {condition} --format '{{{{.Name}}}}'") == "web"
        assert "a key among id, name, label" in run.refused(f"{kind} ls --filter colour=red")
    assert run("service ls -q --filter mode=global") == ""
    assert run("node ls -q --filter role=worker") == ""
    run("node update --label-add foo self")
    assert run("node ls --filter node.label=foo --format '{{.Hostname}}'") == "manager1"
    eventually(lambda: "web.1" in run("service ps --no-trunc web"))


def test_pretty_output_has_empty_labels_and_readable_times(run):
    run("node update --label-add foo --label-add made_at=5 self")
    (node,) = yaml.safe_load(run("node inspect self --pretty"))
    assert node["spec"]["labels"] == {"foo": "", "made_at": "5"}
    assert time.strptime(node["created_at"], "%Y-%m-%d %H:%M:%S")


def test_a_network_that_is_not_attached_is_called_by_its_name(run):
    run("network create back")
    run("service create -d --name web nginx")
    assert "has no network back" in run.refused("service update --network-rm back web")


def test_a_run_that_loses_the_quorum_reports_the_job_in_json(run):
    run.join("manager2", "manager")
    argv = run.argv("run --json --constraint node.hostname==manager1 sleep 1000")
    with subprocess.Popen(argv, stderr=subprocess.PIPE, text=True) as process:
        try:
            eventually(lambda: "Running" in run("ps -a --format {{.CurrentState}}"))
            run.stop("manager2", signal.SIGKILL)
            lines = [json.loads(line) for line in process.stderr]
        finally:
            process.kill()
    assert lines[-1]["error"]["message"].startswith("the job was abandoned")
    assert "ttl" not in lines[-1]["error"]["hint"]


def test_run_writes_exact_output_to_a_pipe_and_fails_if_that_is_cut(run):
    exact = subprocess.run(run.argv(r"run printf 'a\r\n\033\377'"), capture_output=True, check=True)
    assert exact.stdout == b"a\r\n\033\xff"
    flood = "head -c 17000000 /dev/zero"
    assert "stdout is incomplete" in run.refused(f"run {flood}")
    assert run.result(f"run sh -c '{flood}; exit 7'").exit_code == 7
    done = json.loads(run("run --json sh -c 'head -c 17000000 /dev/zero | tr -c x x'"))
    assert (done["exit_code"], done["stdout"], len(done["stdout_tail"])) == (0, None, 2**24)


def test_a_stack_lists_its_services(run, tmp_path):
    (tmp_path / "stack.yml").write_text("services: {web: {image: nginx}}")
    run(f"service create --name other {FAST} redis")
    run(f"stack deploy -c {tmp_path}/stack.yml shop")
    assert run("stack services shop --format '{{.Name}} {{.Replicas}}'") == "shop_web 1/1"
    run("stack rm shop")


def test_a_swarm_is_locked_and_rotates_its_keys(run):
    assert "SWMKEY-1-" in run("swarm update --autolock=true")
    key = run("swarm unlock-key --rotate -q")
    run.stop("manager1")
    run.start("manager1")
    assert "unlock" in run.refused("service ls")
    run("swarm unlock", input=key)
    run("swarm update --autolock=false --task-history-limit 2 --cert-expiry 720h")
    assert "autolock is off" in run.refused("swarm unlock-key")
    before = run("swarm ca")
    assert before.startswith("-----BEGIN CERTIFICATE-----")
    assert before != run("swarm ca --rotate") == run("swarm ca")


def test_manager_without_quorum_suggests_stale_reads_and_can_be_backed_up(run):
    run(f"service create --name web {FAST} nginx")
    run("secret create key -", input="hidden")
    run("config create site -", input="shown")
    run.join("manager2", "manager")
    eventually(lambda: "Reachable" in run("node ls --format '{{.ManagerStatus}}'"))
    run.stop("manager2", signal.SIGKILL)
    eventually(lambda: "no leader" in run("status"))

    backup = f"backup {run.root}/manager1 {run.root}/copy"
    for line in ("ls", "ps", backup):
        assert "add --stale" in run.refused(line)
    assert "web" in run("ls --stale") and "web.1" in run("ps --stale")
    for name in ("node self", "service web", "network ingress", "secret key", "config site"):
        line = name.replace(" ", " inspect ")
        assert "add --stale" in run.refused(line)
        assert len(json.loads(run(f"{line} --stale"))) == 1
    assert run("lock ls --stale --json") == run("objects --stale --json") == "[]"
    assert "files" in run(f"{backup} --stale")
    run("swarm init --force-new-cluster")
    assert run("service ls --format '{{.Name}}'") == "web"


def test_waiting_command_reports_what_it_waits_for(run):
    def first_notice(line):
        pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        with subprocess.Popen(run.argv(line), **pipes) as process:
            try:
                return next(one for one in process.stderr if "an answer" not in one or line == "ls")
            finally:
                process.kill()

    assert "the content of the secret on standard input" in first_notice("secret create key -")
    assert first_notice("run sleep 100000") == "Waiting for the command to run and end.\n"
    run.processes["manager1"].send_signal(signal.SIGSTOP)
    try:
        assert first_notice("ls") == f"Waiting for an answer from {run.root}/manager1.\n"
    finally:
        run.processes["manager1"].send_signal(signal.SIGCONT)


def test_exec_says_that_its_daemon_was_lost(run):
    run(f"service create --name web {FAST} nginx")
    argv = run.argv("exec web sh -c 'echo started; sleep 100'")
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(argv, **pipes) as process:
        try:
            assert process.stdout.readline() == "started\n"
            run.stop("manager1", signal.SIGKILL)
            _, errors = process.communicate(timeout=GUARD_S)
        finally:
            process.kill()
    assert process.returncode == 1 and "exit code is unknown" in errors


def test_exec_and_stats_reach_a_task_on_another_node(run):
    run.join("worker1", "worker")
    run(f"service create --name web --constraint node.role==worker --env MODE=live {FAST} nginx")
    done = run.result("exec web sh -c 'echo $MODE; exit 3'")
    assert (done.exit_code, done.stdout) == (3, "live\n")
    assert "web" in run("stats")

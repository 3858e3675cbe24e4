"""The files in ``examples/deploy``, on the real programs that they are written for."""

import json
import os
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
import yaml

import pyswarm
from support.engines import IMAGE, engine
from support.swarms import free_ports

HERE = Path(__file__).parent
EXAMPLES = Path(__file__).parents[3] / "examples"
DEPLOY = EXAMPLES / "deploy"
SECRET = pyswarm.new_secret()
STEP_S = 300.0


def needs(*programs):
    missing = [one for one in programs if shutil.which(one) is None]
    return pytest.mark.skipif(bool(missing), reason=f"not installed: {', '.join(missing)}")


def run(*command, **environment):
    """Return the output of a command that succeeds."""
    environment = {"PATH": os.environ["PATH"], "SECRET": SECRET, **environment}
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=STEP_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def until(condition):
    deadline = time.monotonic() + STEP_S
    while not condition():
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(1)


def image_contents():
    """Return the mounts and the command that make the busybox image behave like the Dockerfile's.
    No image can be pulled, so this host's Python stands in for the image's."""
    shared = {"/usr", "/lib", "/lib64", sys.base_prefix, sys.prefix}
    shared.add(str(Path(pyswarm.__file__).parents[1]))
    mounts = [f"{path}:{path}:ro" for path in sorted(shared) if os.path.exists(path)]
    programs = [EXAMPLES / "replicated_app.py", DEPLOY / "healthcheck.py"]
    programs.append(Path(__file__).with_name("deployment_writer.py"))
    mounts += [f"{path}:/app/{path.name}:ro" for path in programs]
    return mounts, json.loads((DEPLOY / "Dockerfile").read_text().rpartition("\nCMD ")[2])


class Stack:
    """``compose.yaml`` on dockerd's own swarm mode, and a container with its clients."""

    def __init__(self, dockerd, directory):
        self.dockerd, self.directory = dockerd, directory
        mounts, command = image_contents()
        self.service = {"image": IMAGE, "working_dir": "/data", "volumes": mounts}
        self.service["environment"] = {"PATH": f"{Path(sys.executable).parent}:/bin"}
        self.command = command

    def docker(self, *arguments):
        config = str(self.directory / "docker")
        return run("docker", "-H", self.dockerd.address, *arguments, DOCKER_CONFIG=config)

    def deploy(self, replicas, release):
        """Deploy, and wait until only this many containers of this release run."""
        app = self.service | {"command": self.command, "deploy": {"replicas": replicas}}
        app["labels"] = {"release": release}
        app["environment"] = app["environment"] | {"FIRST_DEPLOYMENT": "1" * (release == "first")}
        self.apply(app=app)

        def has_converged():
            running = self.replicas()
            is_new = all(one["Labels"]["release"] == release for one in running)
            return is_new and len(running) == replicas and all(map(self.serves, running))

        until(has_converged)

    def apply(self, **services):
        override = self.directory / "override.yaml"
        networks = {"default": {"attachable": True}}
        override.write_text(
            json.dumps({"version": "3.8", "services": services, "networks": networks})
        )
        files = ("-c", DEPLOY / "compose.yaml", "-c", override)
        self.docker("stack", "deploy", "--resolve-image=never", *files, "shop")

    def replicas(self, *, stopped_too=False):
        query = {"all": stopped_too, "filters": json.dumps({"label": ["release"]})}
        return self.dockerd.ask("GET", "/containers/json", query)

    def log(self, container):
        command = ["docker", "-H", self.dockerd.address, "logs", "-t", container["Id"]]
        return subprocess.run(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        ).stdout

    def serves(self, container):
        return "(healthy)" in container["Status"] and "Uvicorn running" in self.log(container)

    def start_clients(self):
        options = [f"--volume={one}" for one in self.service["volumes"]]
        options += [f"--volume={self.directory}:/run/test", "--network=shop_default", "-eSECRET"]
        program = (sys.executable, "/app/deployment_writer.py", "/run/test")
        self.docker("run", "--detach", "--pull=never", *options, IMAGE, *program)

    def history(self, key):
        """Return what the clients have recorded under a key. None of their requests may fail."""
        path = self.directory / "history.jsonl"
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        rows = [json.loads(line) for line in lines]
        assert [row for row in rows if "error" in row] == []
        return [row[key] for row in rows if key in row]

    def wait_for_voters(self, count):
        """Wait until both clients have written again, and running replicas hold all the votes."""
        hostnames = {one["Id"][:12] for one in self.replicas()}
        before = len(self.history("via"))
        until(lambda: set(self.history("via")[before:]) == {"client", "http"})

        def has_voters():
            voters = self.history("voters")[-1]
            return len(voters) == count and hostnames.issuperset(voters)

        until(has_voters)


@pytest.fixture
def stack(tmp_path):
    pytest.importorskip("fastapi")
    # Under one parent, all containers together would get the CPU share of a single process.
    options = ("--dns=127.0.0.1", "--cgroup-parent=/")
    with engine("docker", has_network=True, options=options) as dockerd:
        made = Stack(dockerd, tmp_path)
        made.docker("swarm", "init", "--listen-addr=127.0.0.1", "--advertise-addr=127.0.0.1")
        yield made
        for container in made.replicas(stopped_too=True):  # shown if the test fails
            lines = made.log(container).splitlines()
            print(container["Id"][:12], *(one for one in lines if "200 OK" not in one), sep="\n")
        made.docker("swarm", "leave", "--force")


@pytest.mark.long
@pytest.mark.release
@pytest.mark.alone
@needs("docker")
def test_no_request_fails_through_an_update_and_scaling_on_dockers_swarm_mode(stack):
    stack.deploy(3, "first")
    stack.start_clients()
    stack.wait_for_voters(3)
    for replicas in (3, 8, 1, 3):  # the first step is the update
        stack.deploy(replicas, "second")
        stack.wait_for_voters(min(replicas, 3))
    (stack.directory / "stop").touch()
    until(lambda: stack.history("stored"))
    assert sorted(stack.history("stored")[0]) == sorted(stack.history("written"))


@pytest.mark.parametrize("name", ["deployment", "statefulset", "restore-job", "verify-cronjob"])
def test_every_pod_is_confined(name):
    spec = list(yaml.safe_load_all((DEPLOY / f"{name}.yaml").read_text()))[-1]["spec"]
    pod = spec.get("jobTemplate", {"spec": spec})["spec"]["template"]["spec"]
    [container] = pod["containers"]
    assert pod["automountServiceAccountToken"] is False
    assert container["securityContext"]["readOnlyRootFilesystem"] is True
    for bound in ("requests", "limits"):
        assert container["resources"][bound].keys() == {"cpu", "memory"}


@needs("docker-compose")
def test_compose_accepts_the_file(tmp_path):
    command = ("docker-compose", "-f", DEPLOY / "compose.yaml", "config", "--format=json")
    app = json.loads(run(*command, DOCKER_CONFIG=str(tmp_path)))["services"]["app"]
    expected = {"PEERS": "app", "BACKUP": "/backup", "SECRET": SECRET, "FIRST_DEPLOYMENT": ""}
    assert app["environment"] == expected
    assert Path(app["build"]["context"], app["build"]["dockerfile"]).is_file()


@contextmanager
def background(log, *command):
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as one:
        try:
            yield one
        finally:
            one.kill()


@pytest.fixture
def kubectl(tmp_path):
    """Start etcd and a Kubernetes API server on loopback, and return a function that calls it."""
    client, peer, port = free_ports(3)
    store, peer_url = f"http://127.0.0.1:{client}", f"http://127.0.0.1:{peer}"
    etcd = ["etcd", f"--data-dir={tmp_path}/etcd", f"--listen-peer-urls={peer_url}"]
    etcd += [f"--listen-client-urls={store}", f"--advertise-client-urls={store}"]
    run("openssl", "genrsa", "-out", key := tmp_path / "key.pem", "2048")
    (tmp_path / "tokens").write_text(f"{SECRET},admin,admin,system:masters\n")
    settings = {
        "etcd-servers": store,
        "bind-address": "127.0.0.1",
        "advertise-address": "127.0.0.1",
        "endpoint-reconciler-type": "none",  # it refuses a loopback address
        "secure-port": port,
        "cert-dir": tmp_path,
        "token-auth-file": tmp_path / "tokens",
        "service-cluster-ip-range": "10.96.0.0/24",
        "service-account-issuer": "test",
        "service-account-key-file": key,
        "service-account-signing-key-file": key,
    }
    api_server = ["kube-apiserver", *(f"--{name}={value}" for name, value in settings.items())]
    options = [f"--server=https://127.0.0.1:{port}", f"--token={SECRET}"]
    options.append(f"--certificate-authority={tmp_path}/apiserver.crt")

    def call(*arguments):
        return run("kubectl", *options, *arguments, HOME=str(tmp_path))

    def is_ready():
        assert server.poll() is None, log.read_text()
        with suppress(AssertionError):
            return call("get", "namespace", "default")

    log = tmp_path / "server.log"
    with background(tmp_path / "etcd.log", *etcd), background(log, *api_server) as server:
        until(is_ready)
        yield call


@pytest.mark.long
@pytest.mark.release
@needs("etcd", "kube-apiserver", "kubectl", "openssl")
def test_a_kubernetes_api_server_accepts_the_manifests(kubectl):
    for kind in ("deployment", "statefulset"):
        kubectl("create", "namespace", kind)
        kubectl("label", "namespace", kind, "pod-security.kubernetes.io/warn=restricted")
        options = ("--validate=strict", "--warnings-as-errors", f"--namespace={kind}")
        kubectl("apply", *options, "-f", DEPLOY / f"{kind}.yaml")
        pod = json.loads(kubectl("get", "-n", kind, kind, "app", "-ojson"))["spec"]["template"]
        name = pod["spec"]["containers"][0]["env"][0]["value"]
        peers = json.loads(kubectl("get", "-n", kind, "service", name, "-ojson"))["spec"]
        assert (peers["clusterIP"], peers["publishNotReadyAddresses"]) == ("None", True)
        assert peers["selector"] == pod["metadata"]["labels"]
    for name in "restore-job.yaml", "verify-cronjob.yaml":
        kubectl("apply", *options, "-f", DEPLOY / name)


KUBERNETES = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy")
KUBERNETES += ("kubelet", "kubectl", "coredns", "containerd", "ctr", "runc", "busybox", "iptables")


@pytest.mark.long
@pytest.mark.release
@pytest.mark.alone
@needs(*KUBERNETES, "weed")
@pytest.mark.skipif(os.geteuid() != 0, reason="a kubelet needs root")
@pytest.mark.skipif(not Path("/usr/lib/cni/ptp").exists(), reason="not installed: CNI plugins")
def test_diskless_pods_keep_every_write_on_a_restricted_kubernetes(tmp_path):
    pytest.importorskip("fastapi")
    pytest.importorskip("obstore")
    command = ["bash", HERE / "kube.sh", sys.executable, HERE / "kubernetes_scenario.py", tmp_path]
    with subprocess.Popen(command, env={"PATH": os.environ["PATH"]}) as kubernetes:
        try:
            assert kubernetes.wait(2 * STEP_S) == 0
        finally:
            kubernetes.terminate()  # this lets the script remove its cgroups


@pytest.mark.long
@pytest.mark.release
@needs("docker", "docker-compose")
def test_the_data_survives_compose_down_and_up(tmp_path):
    pytest.importorskip("fastapi")
    mounts, command = image_contents()
    app = {"image": IMAGE, "working_dir": "/data", "volumes": mounts, "command": command}
    app["environment"] = {"PATH": f"{Path(sys.executable).parent}:/bin"}
    (override := tmp_path / "override.yaml").write_text(json.dumps({"services": {"app": app}}))
    options = ("--dns=127.0.0.1", "--cgroup-parent=/")
    with engine("docker", has_network=True, options=options) as dockerd:

        def compose(*arguments, **environment):
            files = ("--project-name=shop", "-f", DEPLOY / "compose.yaml", "-f", override)
            environment |= {"DOCKER_HOST": dockerd.address, "DOCKER_CONFIG": str(tmp_path)}
            return run("docker-compose", *files, *arguments, **environment)

        def objects(arguments, text=""):
            script = f"echo '{text}' | PYSWARM_SECRET=$SECRET pyswarm --on pyswarm://app object"
            return compose("exec", "-T", "app", "sh", "-c", f"{script} {arguments}")

        def up(**environment):
            compose("up", "--detach", "--no-build", "--pull=never", **environment)
            until(lambda: compose("logs").count("Uvicorn running") == 3)

        try:
            up(FIRST_DEPLOYMENT="1")
            objects("apply -f -", "{kind: Setting, name: greeting, spec: {value: hello}}")
            compose("down")
            up()
            assert json.loads(objects("get Setting greeting"))["spec"] == {"value": "hello"}
            assert "form.founding" not in compose("logs")
        finally:
            with suppress(AssertionError):
                print(compose("logs", "--timestamps"))  # shown if the test fails
            compose("down", "--volumes", "--timeout=0")

"""Injects failures into ``examples/deploy/deployment.yaml`` while a client writes.

``kube.sh`` runs this program beside a private Kubernetes cluster, and ends all processes with it.
The only argument is a directory for the object store.
"""

import itertools
import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import yaml

import pyswarm

EXAMPLES = Path(__file__).parents[3] / "examples"
NODE = "10.200.0.1"  # see kube.sh
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "shop", "AWS_SECRET_ACCESS_KEY": pyswarm.new_secret()}
STEP_S = 180.0
BEGAN = time.monotonic()


def kubectl(*arguments, input=None):
    command = ["kubectl", f"--kubeconfig={os.environ['KUBECONFIG']}", "-nshop", *arguments]
    done = subprocess.run(command, input=input, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
    return done.stdout


def http(method, url, body=None):
    data = None if body is None else json.dumps(body).encode()
    request = Request(url, data, {"Content-Type": "application/json"}, method=method)
    with build_opener(ProxyHandler({})).open(request, timeout=3) as answer:
        return answer.read()


def until(condition):
    deadline = time.monotonic() + STEP_S
    while True:
        with suppress(OSError, HTTPException):
            if result := condition():
                return result
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(0.5)


def start_store(directory):
    options = ["-s3", f"-ip={NODE}", "-master.telemetry=false", f"-dir={directory}"]
    options += ["-master.volumeSizeLimitMB=64", "-volume.max=64"]
    environment = {"PATH": os.environ["PATH"], **CREDENTIALS}
    command = ["weed", "server", *options]
    subprocess.Popen(command, cwd=directory, env=environment, stderr=subprocess.DEVNULL)


def manifests():
    """Return the example's objects. No image can be pulled, so this host's Python stands in for the
    image's. The level ``restricted`` forbids host paths in pods, but not in persistent volumes."""
    objects = list(yaml.safe_load_all((EXAMPLES / "deploy" / "deployment.yaml").read_text()))
    pod = objects[-1]["spec"]["template"]["spec"]
    [app] = pod["containers"]
    app["image"], app["workingDir"] = "localhost/host:1", "/data"
    app["command"] = json.loads((EXAMPLES / "deploy/Dockerfile").read_text().split("\nCMD ")[1])
    app["env"].append({"name": "PATH", "value": f"{Path(sys.executable).parent}:/usr/bin"})
    shared = {"/usr", "/etc/ssl", sys.base_prefix, sys.prefix}
    shared.add(str(Path(pyswarm.__file__).parents[1]))
    for target, source in [*((path, path) for path in sorted(shared)), ("/app", str(EXAMPLES))]:
        mount = {"name": "host", "mountPath": target, "subPath": source[1:], "readOnly": True}
        app["volumeMounts"].append(mount)
    pod["volumes"].append({"name": "host", "persistentVolumeClaim": {"claimName": "host"}})
    head = {"apiVersion": "v1", "metadata": {"name": "host"}}
    size, modes = {"storage": "1Gi"}, {"accessModes": ["ReadOnlyMany"]}
    volume = {**modes, "capacity": size, "hostPath": {"path": "/"}}
    claim = {**modes, "resources": {"requests": size}}
    return [
        {**head, "kind": "PersistentVolume", "spec": volume},
        {**head, "kind": "PersistentVolumeClaim", "spec": claim},
        *objects,
    ]


def deploy():
    kubectl("create", "namespace", "shop")
    kubectl("label", "namespace", "shop", "pod-security.kubernetes.io/enforce=restricted")
    kubectl("create", "secret", "generic", "app", f"--from-literal=secret={pyswarm.new_secret()}")
    backup = {"BACKUP": "s3://company/app", "AWS_ENDPOINT_URL": f"http://{NODE}:8333"}
    backup |= {"AWS_REGION": "local", **CREDENTIALS}
    literals = [f"--from-literal={name}={value}" for name, value in backup.items()]
    kubectl("create", "secret", "generic", "app-backup", *literals)
    kubectl("create", "configmap", "app-first", "--from-literal=FIRST_DEPLOYMENT=1")
    kubectl("apply", "--warnings-as-errors", "-f-", input=yaml.safe_dump_all(manifests()))


def pods():
    """Return whether each pod is ready, by its name."""
    listed = json.loads(kubectl("get", "pods", "-ojson"))["items"]
    return {
        pod["metadata"]["name"]: any(
            one["ready"] for one in pod["status"].get("containerStatuses", ())
        )
        for pod in listed
    }


def crash(names):
    """Lose these pods at once with their state directories, as when their host dies."""
    pids = []
    for process in Path("/proc").glob("[0-9]*"):  # it lists only the processes of this Kubernetes
        with suppress(OSError):
            environment = (process / "environ").read_bytes().split(b"\0")
            if any(f"HOSTNAME={name}".encode() in environment for name in names):
                pids.append(int(process.name))
    assert len(pids) >= len(names)
    for pid in pids:  # a container that is only killed would restart with its directory
        os.kill(pid, signal.SIGSTOP)
    kubectl("delete", "pods", *names, "--force", "--grace-period=0")
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def metric(name, series):
    """Scrape a pod as its annotations say, and return the value of a series without labels."""
    pod = json.loads(kubectl("get", "pod", name, "-ojson"))
    notes, host = pod["metadata"]["annotations"], pod["status"]["podIP"]
    url = f"http://{host}:{notes['prometheus.io/port']}{notes['prometheus.io/path']}"
    lines = until(lambda: http("GET", url)).decode().splitlines()
    return float(next(line.split()[1] for line in lines if line.startswith(f"{series} ")))


def replace_killed_pod(client, *, is_leader):
    """The swarm must be healthy once the new pod votes, and stay so when the old one is down."""
    killed, *_ = until(
        lambda: [pod for pod in pods() if metric(pod, "swarm_manager_leader") == is_leader]
    )
    crash([killed])
    client.check("a killed pod", replaced=[killed])
    began = healthy_since = time.monotonic()
    while time.monotonic() < healthy_since + 35:
        if not all(metric(pod, "pyswarm_swarm_healthy") for pod in pods()):
            healthy_since = time.monotonic()
        assert healthy_since < began + 60, "the suggested alert would fire"
        time.sleep(1)


def recover():
    command = "PYSWARM_SECRET=$SECRET pyswarm --on pyswarm://app-peers swarm recover --json"
    return json.loads(kubectl("exec", "deployment/app", "--", "sh", "-c", command))


class Client:
    """Writes through the Service, and remembers when each write was acknowledged."""

    def __init__(self):
        self.url = "http://" + kubectl("get", "service", "app", "-ojsonpath={.spec.clusterIP}")
        self.acknowledged = {}
        threading.Thread(target=self.write, daemon=True).start()

    def write(self):
        for number in itertools.count():
            with suppress(OSError, HTTPException):
                http("PUT", f"{self.url}/settings/key-{number}", {"value": str(number)})
                self.acknowledged[f"key-{number}"] = time.time()
            time.sleep(0.05)

    def check(self, step, *, replaced=(), may_lose=lambda at: False):
        """Wait for three new pods and for more writes, and check that no write was lost."""
        until(lambda: [ready for pod, ready in pods().items() if pod not in replaced] == [True] * 3)
        until(lambda: not pods().keys() & set(replaced))
        count = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > count + 5)
        expected = dict(self.acknowledged)
        until(lambda: len(self.acknowledged) > len(expected) + 5)  # the answer comes from a cache
        stored = json.loads(until(lambda: http("GET", f"{self.url}/settings")))
        lost = [name for name, at in expected.items() if name not in stored and not may_lose(at)]
        assert not lost, f"{step} lost {len(lost)} of {len(expected)} writes"
        print(f"{time.monotonic() - BEGAN:.0f} s: {step} kept {len(expected)} writes", flush=True)


def main():
    start_store(sys.argv[1])
    deploy()
    until(lambda: http("PUT", f"http://{NODE}:8888/buckets/company/ready", 1))  # a new bucket
    client = Client()
    client.check("the first start")
    kubectl("delete", "configmap", "app-first")

    for is_leader in (True, False):
        replace_killed_pod(client, is_leader=is_leader)

    before = pods()
    kubectl("rollout", "restart", "deployment/app")
    client.check("a rollout", replaced=before)

    before = pods()
    kubectl("delete", "pods", "--all", "--wait=false")
    client.check("deleting all pods", replaced=before)

    kubectl("scale", "deployment/app", "--replicas=0")
    until(lambda: not pods())
    kubectl("scale", "deployment/app", "--replicas=3")
    client.check("scaling to zero and back")

    survivor, *lost = pods()
    crash(lost)
    crashed_at = time.time()
    until(lambda: not pods()[survivor])
    recovery = recover()
    assert (recovery["survivor"], sorted(recovery["missing"])) == (survivor, sorted(lost))
    unsafe_from = recovery["current_at"] - 0.5  # an answer takes a moment to reach the client
    client.check("a recovery", replaced=lost, may_lose=lambda at: unsafe_from < at < crashed_at)
    until(lambda: http("GET", f"{client.url}/ready") == b"[]")


try:
    main()
except BaseException:
    print(kubectl("get", "pods,events"))
    for name in pods():
        with suppress(AssertionError):
            lines = kubectl("logs", "--timestamps", name).splitlines()
            print(name, *(line for line in lines if "200 OK" not in line), sep="\n")
    raise

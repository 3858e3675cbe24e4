"""What a task gets from its engine, its image and its host: plug-ins, defaults and addresses."""

import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from pyswarm._io.dataplane.overlay import missing
from support.containers import swarm
from support.docker_cli import HAS_CLI, NEEDS_CLI
from support.engines import IMAGE, NAMES, engine

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI),
    pytest.mark.skipif(bool(missing()), reason=missing()),
]

CREATE = "service create --detach --no-resolve-image --stop-grace-period 0s"

PLUGIN = """
import json, os, socketserver, threading
from http.server import BaseHTTPRequestHandler

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        asked = json.loads(body.strip() or "{}") or {}
        verb, path = self.path.rpartition(".")[2], "/data/" + asked.get("Name", "")
        answer = {"Mountpoint": path}
        if verb == "Create":
            os.makedirs(path, exist_ok=True)
        if verb == "Get":
            answer = {"Volume": {"Name": asked["Name"]}} if os.path.isdir(path) else {"Err": "none"}
        if verb == "StartLogging":
            threading.Thread(target=lambda: open(asked["File"], "rb").read()).start()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    def log_message(self, *_):
        pass

socketserver.ThreadingUnixStreamServer("/run/docker/plugins/p.sock", Handler).serve_forever()
"""

NAME_SERVER = """
import socket, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
print(flush=True)
while True:
    query, client = server.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    record = bytes.fromhex("c00c 0001 0001 00000000 0004") + socket.inet_aton("192.0.2.7")
    server.sendto(query[:2] + bytes.fromhex("8180 0001 0001 0000 0000") + question + record, client)
"""


@pytest.fixture(scope="module", params=NAMES)
def daemon(request):
    with engine(request.param) as one, swarm(one) as daemon:
        daemon("network create --driver overlay --attachable own")
        yield daemon


def started(daemon, name, options, image=IMAGE):
    """Create a service, and return its container once the task runs."""
    daemon(f"{CREATE} --name {name} {options} {image} sleep 600")
    states = f"service ps --no-trunc --format '{{{{.CurrentState}}}} {{{{.Error}}}}' {name}"
    daemon.until(states, lambda text: text.startswith("Running"))
    return daemon.running(name, 1).pop()


def test_every_user_can_write_to_a_tmpfs_with_a_size(daemon):
    mount = "--mount type=tmpfs,dst=/dev/shm,tmpfs-size=8m"
    container = started(daemon, "sized", f"--network host --user guest {mount}")
    assert daemon(f"exec {container} stat -c %a /dev/shm") == "1777"
    daemon.end("sized")


def test_a_health_check_takes_its_empty_fields_from_the_image(daemon, tmp_path):
    check = "HEALTHCHECK --interval=1s --retries=7 CMD test -d /tmp"
    (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\n{check}\n")
    daemon(f"build --quiet --tag localhost/checked {tmp_path}")
    shown = (
        "inspect -f '{{with .Config.Healthcheck}}{{.Interval}} {{.Retries}} {{.Timeout}}{{end}}'"
    )
    for options in ("--health-timeout 9s", "--health-timeout 9s --health-cmd true"):
        container = started(daemon, "timed", f"--network host {options}", "localhost/checked")
        assert daemon(f"{shown} {container}") == "1s 7 9s"
        daemon.end("timed")
    started(daemon, "unchecked", "--network host --health-timeout 9s")
    daemon.end("unchecked")


@pytest.mark.parametrize("network", ["own", "host"])
def test_host_gateway_leads_to_the_programs_of_the_host(daemon, network):
    container = started(daemon, "caller", f"--network {network} --host outside:host-gateway")
    with socket.create_server(("", 0)) as server, ThreadPoolExecutor() as thread:
        server.settimeout(60)
        call = f"exec {container} busybox nc outside {server.getsockname()[1]}"
        heard = thread.submit(daemon, call)
        with server.accept()[0] as connection:
            connection.sendall(b"the host")
        assert heard.result() == "the host"
    daemon.end("caller")


def test_a_standalone_container_looks_a_service_up_by_its_bare_name(daemon):
    started(daemon, "web", "--network own")
    daemon(f"run --detach --name alone --network own {IMAGE} sleep 600")
    assert "dns.podman" not in daemon("exec alone cat /etc/resolv.conf")
    assert "Address: 10." in daemon("exec alone nslookup -type=a web")
    daemon("rm --force alone")
    daemon.end("web")


def test_tasks_on_a_network_use_the_dns_settings_of_the_engine():
    options = ("--bip=192.0.2.1/24", "--dns=192.0.2.1", "--dns-search=corp.test", "--dns-opt=edns0")
    with engine("docker", has_network=True, options=options) as one, swarm(one) as daemon:
        command = [*one.beside, sys.executable, "-c", NAME_SERVER, "192.0.2.1"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
            try:
                server.stdout.readline()
                daemon("network create --driver overlay own")
                container = started(daemon, "web", "--network own")
                assert daemon(f"exec {container} cat /etc/resolv.conf").splitlines()[1:] == [
                    *("search corp.test", "options edns0 ndots:0")
                ]
                assert "192.0.2.7" in daemon(f"exec {container} nslookup -type=a db.corp.test.")
                assert "Address: 10." in daemon(f"exec {container} nslookup -type=a web.")
            finally:
                server.kill()


def test_tasks_use_a_managed_plugin_once_it_is_enabled(tmp_path):
    (tmp_path / "rootfs/data").mkdir(parents=True)
    (tmp_path / "rootfs/p.py").write_text(PLUGIN)
    shared = filter(os.path.exists, {"/usr", "/lib", "/lib64", os.path.realpath(sys.base_prefix)})
    types = ["docker.volumedriver/1.0", "docker.logdriver/1.0"]
    config = {
        "entrypoint": [os.path.realpath(sys.executable), "-I", "-B", "/p.py"],
        "network": {"type": "host"},
        "propagatedMount": "/data",
        "interface": {"socket": "p.sock", "types": types},
        "mounts": [
            {"source": path, "destination": path, "type": "bind", "options": ["bind", "ro"]}
            for path in shared
        ],
    }
    (tmp_path / "config.json").write_text(json.dumps(config))
    with engine("docker") as one, swarm(one) as daemon:
        daemon(f"plugin create store {tmp_path}")
        options = "--log-driver store --mount src=data,dst=/data,volume-driver=store"
        daemon(f"{CREATE} --name db {options} {IMAGE} sleep 600")
        errors = "service ps --no-trunc --format '{{.Error}}' db"
        daemon.until(errors, lambda text: "missing plugin" in text)
        daemon("plugin enable store")
        [container] = daemon.running("db", 1)
        drivers = "inspect -f '{{.HostConfig.LogConfig.Type}} {{(index .Mounts 0).Driver}}'"
        assert daemon(f"{drivers} {container}").replace(":latest", "") == "store store"
        daemon.end("db")
        daemon("plugin disable --force store")

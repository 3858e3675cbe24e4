"""Stand-alone containers on attachable networks.

A manager and a worker share one engine. The service runs on the manager, and the containers are the
worker's, so their requests and their traffic go from one node to the other.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from contextlib import contextmanager

import pytest
import trio

from pyswarm._io.dataplane.overlay import missing
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal
from support.containers import Daemon
from support.docker_cli import HAS_CLI, NEEDS_CLI, PATIENCE_S
from support.engines import IMAGE, engine
from support.swarms import free_ports

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI),
    pytest.mark.skipif(bool(missing()), reason=missing()),
]

SERVE = f"{IMAGE} sh -c 'hostname > /tmp/index.html; exec httpd -f -h /tmp'"
COMPOSE = f"""
services:
  app:
    image: {IMAGE}
    command: [sh, -c, "wget -qO /tmp/index.html http://web/ && exec httpd -f -h /tmp"]
    stop_grace_period: 0s
    networks: [default, front, own]
networks:
  front: {{external: true}}
  own: {{driver: overlay, attachable: true}}
"""


class Nodes:
    def __init__(self, manager, worker):
        self.manager, self.worker = manager, worker
        [self.task] = manager.running("web", 1)

    def task_gets(self, name, wanted):
        self.manager.until(f"exec {self.task} wget -qO- http://{name}/", wanted.__eq__)

    def task_forgets(self, name):
        line = f"exec {self.task} sh -c 'nslookup -type=a {name}.; true'"
        self.manager.until(line, lambda text: "can't find" in text)


@contextmanager
def two_nodes(name):
    with engine(name) as one:
        manager, worker = Daemon(one), Daemon(one, name="worker")
        try:
            first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
            manager(f"swarm init --listen-addr {first}")
            token = manager("swarm join-token -q worker")
            worker(f"swarm join --listen-addr {second} --token {token} {first}")
            manager("network create -d overlay --attachable --subnet 10.7.0.0/24 front")
            options = "--constraint node.role==manager --hostname 'web-{{.Task.Slot}}'"
            options += " --detach --no-resolve-image --stop-grace-period 0s"
            manager(f"service create --name web --network front {options} {SERVE}")
            manager.until("service ls --format '{{.Replicas}}'", "1/1".__eq__)
            yield Nodes(manager, worker)
        finally:
            worker.kill()
            manager.kill()


@pytest.fixture(scope="module")
def nodes():
    with two_nodes("docker") as nodes:
        yield nodes


def run_containers(nodes):
    worker = nodes.worker
    line = f"run --rm --network front {IMAGE} wget -qO- http://web/ http://web-1/"
    assert worker(line).split() == ["web-1", "web-1"]
    id = worker(f"run -d --name app --network front --network-alias api --ip 10.7.0.99 {SERVE}")
    assert worker("exec app hostname -i") == "10.7.0.99"
    for name in ("app", "api", id[:12]):
        nodes.task_gets(name, id[:12])
    shown = json.loads(worker("network inspect front"))[0]["Containers"][id]
    assert (shown["Name"], shown["IPv4Address"]) == ("app", "10.7.0.99/24")
    assert worker("ps --filter network=front --filter name=app --format '{{.Names}}'") == "app"
    refused = worker.run(f"run -d --name twin --network front --ip 10.7.0.99 {SERVE}")
    assert "address 10.7.0.99 is already in use" in refused.stderr
    worker("kill app")
    nodes.task_forgets("api")
    worker("start twin")
    worker("rm -f app twin")


def test_containers_run_on_an_overlay_network(nodes):
    run_containers(nodes)


def test_a_running_container_is_connected_renamed_and_disconnected(nodes):
    worker = nodes.worker
    worker("network create local")
    worker(f"run -d --name plain --network local --hostname here {SERVE}")
    worker("network connect front plain")
    assert worker("exec plain wget -qO- http://tasks.web/") == "web-1"
    worker("rename plain renamed")
    nodes.task_gets("renamed", "here")
    worker("network disconnect front renamed")
    assert "10.7.0." not in worker("exec renamed sh -c 'ip address; cat /etc/hosts'")
    nodes.task_forgets("renamed")
    worker("rm -f renamed")


def test_an_internal_ipv6_network_is_free_as_soon_as_its_container_has_ended(nodes):
    nodes.manager(
        "network create -d overlay --attachable --internal --ipv6 --subnet fd07::/64 closed"
    )
    routes = nodes.manager(f"run --rm --network closed {IMAGE} sh -c 'ip route; ip -6 route'")
    assert "fd07::/64" in routes and "default" not in routes
    nodes.manager("network rm closed")


@pytest.mark.parametrize("settings", [{"Aliases": [1]}, {"Aliases": "db"}, {"IPAMConfig": 5}])
def test_malformed_endpoint_settings_are_refused(nodes, settings):
    body = {"Image": IMAGE, "NetworkingConfig": {"EndpointsConfig": {"front": settings}}}
    client = EngineClient(EngineAddress(nodes.worker.address))
    with pytest.raises(EngineRefusal, match="invalid endpoint settings"):
        trio.run(client.ask, "POST", "/containers/create", None, body)


@pytest.mark.skipif(shutil.which("docker-compose") is None, reason="there is no docker-compose")
def test_compose_uses_external_and_its_own_overlay_networks(nodes, tmp_path):
    def compose(*words):
        command = ["docker-compose", "--project-name", "shop", "--file", "-", *words]
        env = {**os.environ, "DOCKER_HOST": nodes.manager.address}
        options = {"capture_output": True, "text": True, "timeout": PATIENCE_S, "cwd": tmp_path}
        done = subprocess.run(command, input=COMPOSE, env=env, **options)
        assert done.returncode == 0, done.stderr
        return done.stdout

    compose("up", "--detach")
    nodes.task_gets("app", "web-1")
    first = compose("ps", "--quiet")
    compose("up", "--detach")
    assert compose("ps", "--quiet") == first, "it is up to date, so it is not created again"
    compose("down")
    assert "shop" not in nodes.manager("network ls")


def test_a_container_gets_its_networks_back_after_its_node_and_its_engine_restart(nodes):
    worker = nodes.worker
    options = "--hostname here --restart always --stop-timeout 0 -p 8090:80"
    worker(f"run -d --name lasting --network front {options} {SERVE}")
    worker.kill()
    worker.start()
    worker.until("exec lasting wget -qO- http://web/", "web-1".__eq__)
    worker.engine.process.terminate()
    worker.engine.process.wait()
    worker.engine.start()
    worker.until("exec lasting wget -qO- http://web/", "web-1".__eq__)
    worker.fetch("http://127.0.0.1:8090/", "here")


def test_podman_containers_run_on_an_overlay_network():
    with two_nodes("podman") as nodes:
        run_containers(nodes)

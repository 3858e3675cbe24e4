"""One socket for a container engine and its swarm mode: the docker CLI, and crash recovery."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator

import pytest
import trio

from pyswarm._io.dataplane.overlay import missing
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal
from support.containers import AT_ONCE, SLEEP, Daemon, swarm
from support.docker_cli import HAS_CLI, NEEDS_CLI
from support.engines import IMAGE, NAMES, NAMES_AS_PARAMS, EngineProcess, engine

pytestmark = [pytest.mark.release, pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI)]


@pytest.fixture(scope="module", params=NAMES_AS_PARAMS)
def daemon(request: pytest.FixtureRequest) -> Iterator[Daemon]:
    """Yield a swarm that all tests of an engine share. Tests must remove their services."""
    with engine(request.param) as one, swarm(one) as daemon:
        yield daemon


SERVE = f"{AT_ONCE} httpd -f -p 80 -h /etc"


def test_one_socket_serves_container_and_swarm_commands(daemon: Daemon) -> None:
    assert daemon(f"run --rm -i --network none {IMAGE} cat", "through") == "through"
    daemon(f"service create --name web --replicas 2 --network host {SLEEP}")
    one, _ = sorted(daemon.running("web", 2))
    assert daemon(f"inspect --format '{{{{.HostConfig.NetworkMode}}}}' {one}") == "host"
    assert daemon(f"exec {one} echo within") == "within"
    assert daemon.run(f"exec {one} sh -c 'exit 4'").returncode == 4
    assert daemon(f"logs {one}") == "hello"
    logs = daemon.until("service logs --raw web", lambda text: len(text.split()) == 2)
    assert logs.split() == ["hello", "hello"]
    assert daemon("info --format '{{.Swarm.LocalNodeState}} {{.Containers}}'") == "active 2"
    networks = daemon("network ls --format '{{.Name}}'").split()
    assert "ingress" in networks and len(networks) > 1
    built = daemon("build -q --network none -", f"FROM {IMAGE}\nCMD echo built\n")
    assert daemon(f"run --rm --network none {built.split()[-1]}") == "built"
    daemon.end("web")
    with pytest.raises(EngineRefusal, match="refused"):  # asked for a digest, Podman says 404
        both = EngineClient(EngineAddress(daemon.address))
        trio.run(both.ask, "GET", "/distribution/127.0.0.1:9/x/json")


def test_published_ports_use_the_engine_network_without_overlay_networking() -> None:
    with engine("docker", has_network=True) as one, swarm(one, carries_networks=False) as daemon:
        daemon(f"service create --name all --replicas 2 -p 8080:80 {SERVE}")
        daemon(f"service create --name own -p mode=host,target=80,published=81 {SERVE}")
        for port in (8080, 81):
            daemon.fetch(f"http://127.0.0.1:{port}/group", "guest")


@pytest.mark.skipif(bool(missing()), reason=missing())
def test_a_task_on_a_network_finds_its_own_container_in_its_mounts(daemon: Daemon) -> None:
    daemon("network create --driver overlay own")
    daemon(f"service create --name finder --network own {SLEEP}")
    [one] = daemon.running("finder", 1)
    mounts = daemon(f"exec {one} cat /proc/self/mountinfo")
    assert set(re.findall(r"containers/([0-9a-f]{64})", mounts)) == {one}
    assert daemon(f"exec {one} cat /etc/hostname") == daemon(f"exec {one} hostname") == one[:12]
    daemon(f"cp {one}:/bin/busybox {daemon.folder}/copy")
    daemon.end("finder")
    daemon("network rm own")


def test_swarm_recovers_after_the_engine_is_killed(daemon: Daemon) -> None:
    daemon(f"service create --name lasting --replicas 2 {SLEEP}")
    daemon.running("lasting", 2)
    told = daemon.folder / "events"
    shown = ["docker", "events", "--format", "{{.Action}} {{.Actor.Attributes.name}}"]
    env = {**os.environ, "DOCKER_HOST": daemon.address}
    with told.open("w") as out:
        events = subprocess.Popen(shown, stdout=out, env=env)
    daemon.engine.kill()
    daemon.engine.start()
    daemon.until("service ls --format '{{.Replicas}}'", lambda text: text == "2/2")
    daemon.running("lasting", 2)
    daemon(f"run --rm --network none --name after {IMAGE} true")
    daemon.until("version", lambda _: "die after" in told.read_text())
    events.kill()
    events.wait()
    assert told.read_text().count("die after") == 1, "each event once"
    hints = "live-restore" in (daemon.folder / "log").read_text()
    assert hints == (daemon.engine.name == "docker"), "Podman's containers go on by themselves"
    daemon.end("lasting")


def live(one: EngineProcess) -> dict[str, object]:
    """Return the running containers' names by id. Stopped ones may be removed at any time."""
    return {str(c["Id"]): c["Names"] for c in one.containers() if c["State"] == "running"}


@pytest.mark.parametrize("name", NAMES)
def test_graceful_engine_restart_keeps_tasks_running(name: str) -> None:
    """The engine restarts as in an upgrade. Docker needs ``--live-restore`` for this."""
    options = ("--live-restore",) if name == "docker" else ()
    with engine(name, options=options) as one, swarm(one) as daemon:
        daemon(f"service create --name lasting --replicas 2 {SLEEP}")
        daemon.running("lasting", 2)
        before = live(one)
        assert one.process is not None
        one.process.terminate()
        one.process.wait()
        one.start()
        daemon("service scale --detach lasting=3")
        assert before.keys() < daemon.running("lasting", 3)
        assert "live-restore" not in (daemon.folder / "log").read_text()
        daemon.end("lasting")


@pytest.mark.skipif(bool(missing()), reason=missing())
def test_a_killed_node_finds_its_containers_and_their_networks_again(daemon: Daemon) -> None:
    daemon("network create --driver overlay back")
    ports = "-p 8080:80 -p mode=host,target=80,published=81"
    serve = "sh -c 'hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp'"
    daemon(f"service create --name web --network back {ports} --hostname here {AT_ONCE} {serve}")
    ask = "sh -c 'until wget -qO- http://web/; do sleep 0.1; done; exec sleep 1000'"
    daemon(f"service create --name client --network back {AT_ONCE} {ask}")
    daemon.until("service logs --raw client", lambda text: "here" in text)
    assert "*:81->80/tcp" in daemon("service ps web")
    [web], [client] = daemon.running("web", 1), daemon.running("client", 1)
    assert web.startswith(daemon("ps -q --filter name=web")), "it alone has the service's name"
    other = daemon(f"run -d --network none {IMAGE} sleep 1000")
    before = live(daemon.engine)

    daemon.kill()
    assert live(daemon.engine) == before
    daemon.start()
    for port in (8080, 81):
        daemon.fetch(f"http://127.0.0.1:{port}/", "here")
    daemon.until(f"exec {client} wget -qO- http://tasks.web/", lambda text: text == "here")
    assert live(daemon.engine) == before, "the same ones: none twice, none anew"
    daemon(f"kill {web}")
    daemon.until(f"exec {client} wget -qO- http://web/", lambda text: text == "here")
    assert daemon.running("web", 1) != {web}
    daemon("swarm leave --force")
    assert [str(one["Id"]) for one in daemon.engine.containers()] == [other]

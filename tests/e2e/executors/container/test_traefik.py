"""Traefik, deployed from a stock stack file, finds services through the read-only socket."""

from __future__ import annotations

import io
import shutil
import tarfile
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

from pyswarm._io.dataplane.overlay import missing
from support.containers import swarm
from support.docker_cli import HAS_CLI, NEEDS_CLI, PATIENCE_S
from support.engines import IMAGE, EngineProcess, engine
from support.swarms import free_ports

TRAEFIK = shutil.which("traefik")

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI),
    pytest.mark.skipif(TRAEFIK is None, reason="traefik is not installed"),
    pytest.mark.skipif(bool(missing()), reason=missing()),
]

# As in Docker, Traefik polls for tasks, so an old task must keep serving for longer than the
# polling interval. As a container's first process, httpd ignores SIGTERM for its grace period.
STACK = """
services:
  traefik:
    image: localhost/traefik
    command:
      - --providers.swarm.endpoint=unix:///var/run/docker.sock
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.refreshSeconds=300ms
      - --providers.providersThrottleDuration=100ms
      - --entryPoints.web.address=:80
      - --global.checkNewVersion=false
      - --global.sendAnonymousUsage=false
    ports: ["{port}:80"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    deploy:
      placement: {{constraints: [node.role == manager]}}
      restart_policy: {{delay: 0s}}
  web:
    image: {image}
    command: sh -c 'printf {version} > /tmp/index.html; exec httpd -f -p 80 -h /tmp'
    healthcheck: {{test: [CMD, wget, -qO-, "http://127.0.0.1/"], interval: 1s, retries: 30}}
    stop_grace_period: 3s
    deploy:
      replicas: 2
      update_config: {{order: start-first, monitor: 1ms}}
      labels:
        - traefik.enable=true
        - traefik.http.routers.web.rule=Host(`web.test`)
        - traefik.http.services.web.loadbalancer.server.port=80
"""


def load_traefik(one: EngineProcess) -> None:
    """Make an image of the program. It needs the system's loader, but no libraries."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", dereference=True) as tar:
        tar.add(TRAEFIK, "traefik")
        for loader in Path("/").glob("lib*/ld-linux*"):
            tar.add(loader)
    query = {"fromSrc": "-", "repo": "localhost/traefik", "changes": 'ENTRYPOINT ["/traefik"]'}
    one.ask("POST", "/images/create", query, archive.getvalue())


def get(port: int) -> str:
    """Return the page, or what went wrong."""
    connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    try:
        connection.request("GET", "/", headers={"Host": "web.test"})
        return connection.getresponse().read().decode()
    except (OSError, HTTPException) as error:
        return repr(error)
    finally:
        connection.close()


def wait_for(port: int, page: str) -> None:
    deadline = time.monotonic() + 2 * PATIENCE_S
    while (found := get(port)) != page:
        assert time.monotonic() < deadline, found
        time.sleep(0.1)


def test_traefik_follows_a_rolling_update_and_a_restart_of_the_daemon(tmp_path: Path) -> None:
    [port], read_only = free_ports(1), tmp_path / "ro.sock"
    options = ("--read-only-host", f"unix://{read_only}")
    with engine("docker") as one, swarm(one, options=options) as daemon:

        def deploy(version: str) -> None:
            stack = STACK.format(port=port, image=IMAGE, version=version)
            daemon("stack deploy --resolve-image never -c - shop", stack)

        load_traefik(one)
        deploy("one")
        [proxy], old = daemon.running("shop_traefik", 1), daemon.running("shop_web", 2)
        assert str(read_only) in daemon(f"inspect --format '{{{{.Mounts}}}}' {proxy}")
        wait_for(port, "one")

        def update() -> None:
            deploy("two")
            daemon.until("ps -q --no-trunc", lambda text: old.isdisjoint(text.split()))

        pages = []
        with ThreadPoolExecutor(1) as thread:
            updating = thread.submit(update)
            while not updating.done():
                pages.append(get(port))
                time.sleep(0.02)
            updating.result()
        assert set(pages) == {"one", "two"}
        assert {get(port) for _ in range(10)} == {"two"}
        assert daemon.running("shop_traefik", 1) == {proxy}

        web = daemon.running("shop_web", 2)
        daemon.kill()
        daemon.start()
        daemon.until("service ps --no-trunc shop_traefik", lambda text: "socket" in text)
        wait_for(port, "two")
        assert daemon.running("shop_traefik", 1) != {proxy}
        assert daemon.running("shop_web", 2) == web

"""The manual's commands move a stack from dockerd's swarm mode to pyswarm and back."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from pyswarm._io.dataplane.overlay import missing
from pyswarm.cli.output import write_files, yaml_of
from pyswarm.compose import export_stack, load_stack
from pyswarm.model import Config, Network, Service
from support.containers import Daemon
from support.engines import IMAGE, PATIENCE_S, engine

PAGE = Path(__file__).parents[4] / "docs" / "how-to" / "containers.md"
CLIS = sorted({one for one in (shutil.which("docker"), shutil.which("/usr/bin/docker")) if one})

STACK = f"""
version: "3.9"
services:
  web:
    image: {IMAGE}
    command:
      - sh
      - -c
      - echo started >> /data/log; cat /data/log /run/secrets/key /site.conf > /data/index.html;
        exec httpd -f -p 80 -h /data
    stop_grace_period: 0s
    ports: [{{target: 80, published: 8080, mode: host}}, "8081:80"]
    volumes: ["data:/data"]
    secrets: [key]
    configs: [{{source: site, target: /site.conf}}]
    deploy:
      labels: {{team: shop}}
      placement: {{constraints: [node.labels.disk==ssd]}}
volumes: {{data: {{}}}}
secrets: {{key: {{file: original-key}}}}
configs: {{site: {{file: site.conf}}}}
"""

UNUSUAL = """
services:
  web:
    image: nginx
    oom_score_adj: 100
    group_add: [audio]
    dns_opt: [rotate]
    security_opt: [no-new-privileges]
    healthcheck: {test: "true", start_interval: 1s}
    ulimits: {nofile: 1024}
    labels: {x-pyswarm-note: kept}
    networks: {back: {aliases: [site], driver_opts: {a: b}}}
    volumes:
      - {type: volume, source: data, target: /data, volume: {subpath: web}}
      - {type: tmpfs, target: /tmp, tmpfs: {size: 1000, mode: 0700}}
    configs: [site]
    deploy: {resources: {limits: {pids: 5, memory: 64M}}, update_config: {order: start-first}}
networks:
  back:
    enable_ipv6: true
    ipam: {options: {a: b}, config: [{subnet: 10.5.0.0/24, gateway: 10.5.0.9}]}
volumes: {data: {}}
configs: {site: {content: "price=$$5", labels: {a: b}}}
"""


def loaded(folder, name):
    return load_stack("shop", [str(folder / name)], env={}, read=lambda x: Path(x).read_bytes())


@pytest.mark.parametrize("with_files", [True, False])
def test_docker_accepts_an_export_and_pyswarm_reads_all_of_it(tmp_path, with_files):
    (tmp_path / "original.yml").write_text(UNUSUAL)
    stack = loaded(tmp_path, "original.yml")
    exported = export_stack(
        "shop",
        [Service(name, spec) for name, spec in stack.services.items()],
        networks=[Network(name, spec) for name, spec in stack.networks.items()],
        configs=[Config(name, spec) for name, spec in stack.configs.items()],
        contents=stack.config_data,
    ).for_docker(with_files=with_files)
    write_files(tmp_path, {"shop.yml": yaml_of(exported.data).encode(), **exported.files})

    again = loaded(tmp_path, "shop.yml")
    assert (again.services, again.networks) == (stack.services, stack.networks)
    assert (again.configs, again.config_data) == (stack.configs, {"shop_site": b"price=$5"})
    assert "oom_score_adj" in "".join(exported.by_hand)
    assert ("create it first" in "".join(exported.by_hand)) is not with_files
    for cli in CLIS:  # it validates the file before it contacts the engine
        argv = [cli, "-H", f"unix://{tmp_path}/none", "stack", "deploy", "-c", "shop.yml", "shop"]
        done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True)
        assert f"{tmp_path}/none" in done.stderr, done.stderr


@pytest.mark.release
@pytest.mark.skipif(bool(missing()), reason=missing())
def test_a_stack_moves_to_pyswarm_and_back_with_its_data(tmp_path):
    section = PAGE.read_text().split("## Moving between Docker and pyswarm")[1].split("\n## ")[0]
    export, copy, leave, init, deploy, back = re.findall(r"```sh\n(.*?)```", section, re.S)
    write_files(tmp_path, {"stack.yml": STACK.encode(), "original-key": b"s3cret\n"})
    write_files(tmp_path, {"site.conf": b"price=$5\n"})

    with ExitStack() as stack:
        dockerd = stack.enter_context(engine("docker", has_network=True))
        env = {**os.environ, "DOCKER_HOST": dockerd.address}
        env["PYSWARM_ON"] = str(dockerd.directory / "swarm" / "state")
        env["PATH"] = f"{Path(sys.executable).parent}:{env['PATH']}"

        def run(script, check=True):
            script = script.replace("192.0.2.1", "127.0.0.1")
            script = script.replace(
                "docker stack deploy", "docker stack deploy --resolve-image never"
            )
            argv = [*dockerd.beside, "sh", "-ec", script]
            done = subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True)
            assert done.returncode == 0 or not check, f"{script}\n{done.stderr}"
            return done.stdout

        def check_served(starts, on, ports=(8080,)):
            deadline = time.monotonic() + PATIENCE_S
            for port in ports:
                fetch = f"timeout 5 busybox wget -qO- http://127.0.0.1:{port}/"
                while (
                    page := run(fetch, check=False)
                ) != "started\n" * starts + "s3cret\nprice=$5\n":
                    assert time.monotonic() < deadline, page + run(f"pyswarm {on} ps --all")
                    time.sleep(0.2)
            spec = json.loads(run(f"pyswarm {on} service inspect -f '{{{{json .Spec}}}}' shop_web"))
            assert spec["Labels"]["team"] == "shop"
            assert {one["PublishedPort"] for one in spec["EndpointSpec"]["Ports"]} == {8080, 8081}

        run("docker swarm init --advertise-addr 127.0.0.1")
        run("pyswarm --on docker node update --label-add disk=ssd self")
        run("docker stack deploy -c stack.yml shop")
        check_served(1, "--on docker")
        assert "restart" not in run("pyswarm --on docker stack diff -c stack.yml shop")

        run(export + copy + leave)
        daemon = Daemon(dockerd)
        stack.callback(daemon.kill)
        run(init + deploy)
        check_served(2, "", ports=(8080, 8081))

        run(back)
        check_served(3, "--on docker")

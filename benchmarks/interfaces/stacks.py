"""Reading stack files, beside PyYAML, and deploying them, beside the docker CLI.

PyYAML's C loader returns plain data, while ``load_stack`` returns the specs of services, networks,
secrets and configs. Both figures are CPU time, the best of several runs.

A stack is then deployed to a daemon (one drained manager with its state on disk) through
``cluster.stacks``, and through the requests that the docker CLI would send. These figures are
elapsed time, the median of several alternating runs.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from shutil import rmtree
from statistics import median
from tempfile import mkdtemp
from time import perf_counter, process_time
from urllib.parse import quote

import yaml

import harness
from harness import Row, row
from harness.engine import Client, running
from pyswarm.blocking import Cluster
from pyswarm.cli.stack import requests_of
from pyswarm.compose import Stack, load_stack
from pyswarm.compose.stack import NAMESPACE

LINES = 2800  # about the size of the longest real files
SERVICE = """
  web-{n}:
    image: registry.example.com/team/web:${{TAG:-{n}}}
    command: ["serve", "--port", "{n}"]
    environment:
      FIRST: "value {n}"
      SECOND: $DOMAIN
      THIRD: 1.50
    healthcheck:
      test: curl -f http://localhost/
      interval: 30s
    logging: *logging
    networks: [front, back]
    ports:
      - "{n}:80"
    secrets: [key]
    volumes:
      - data:/var/lib/web
      - ./conf:/etc/web:ro
    deploy:
      replicas: 3
      labels:
        - "traefik.http.routers.web-{n}.rule=Host(`web-{n}.$DOMAIN`)"
      placement:
        constraints: [node.role == worker]
      resources:
        limits: {{cpus: "0.50", memory: 512M}}
      update_config:
        order: start-first"""
HEAD = """x-logging: &logging {driver: json-file, options: {max-size: 10m}}
networks: {front: , back: }
volumes: {data: }
secrets: {key: {external: true}}
services:"""


def stack_text(lines: int) -> str:
    """Return a stack file with about this many lines."""
    count = lines // SERVICE.count("\n")
    return HEAD + "".join(SERVICE.format(n=n) for n in range(1, count + 1))


def cpu_ms(read: Callable[[], object], runs: int) -> float:
    """Milliseconds of CPU time."""
    times = []
    for _ in range(runs):
        started = process_time()
        read()
        times.append(process_time() - started)
    return min(times) * 1000


# -- deploying


def small_stack(count: int) -> str:
    """Return a stack with this many services on one network."""
    lines = [f"  web-{number}: {{image: 'nginx:1.{number}'}}" for number in range(count)]
    return "services:\n" + "\n".join(lines)


def by_requests(client: Client, stack: Stack) -> None:
    """Deploy as the docker CLI does with ``--detach --resolve-image never``: list the existing
    objects, then create the new ones one by one."""
    label = json.dumps({"label": {f"{NAMESPACE}={stack.name}": True}})
    for kind in ("networks", "services"):
        assert client.ask("GET", f"/{kind}?filters={quote(label)}")[0] == 200
    for one in requests_of(stack):
        status, said = client.ask(one["method"], one["path"], one["body"])
        assert status == 201, said


def deployments(services: int, runs: int) -> list[Row]:
    """Measure a first deployment by both methods, and a deployment that changes nothing."""
    directory = Path(mkdtemp(prefix="pyswarm-stacks-"))
    daemon = [sys.executable, "-m", "pyswarm", "daemon", "--state-dir", str(directory / "d")]
    times: dict[str, list[float]] = {}

    def timed(what: str, work: Callable[..., object], *given: object) -> None:
        started = perf_counter()
        work(*given)
        times.setdefault(what, []).append((perf_counter() - started) * 1000)

    def read(name: str) -> Stack:
        text = small_stack(services).encode()
        return load_stack(name, ["/srv/stack.yml"], env={}, read=lambda _: text)

    try:
        with running([*daemon, "-H", f"unix://{directory}/api.sock"], directory):
            client = Client(directory / "api.sock")
            wish = {"ListenAddr": "127.0.0.1:0", "AdvertiseAddr": "127.0.0.1"}
            assert client.ask("POST", "/swarm/init", wish)[0] == 200
            with Cluster.connect(directory / "d" / "control.sock") as cluster:
                cluster.nodes.list()[0].drain()
                for number in range(runs):
                    ours, theirs = read(f"ours{number}"), read(f"theirs{number}")
                    timed("cluster.stacks.deploy", cluster.stacks.deploy, ours.name, ours)
                    timed("the CLI's requests", by_requests, client, theirs)
                    timed("deploy again", cluster.stacks.deploy, ours.name, ours)
                    for stack in cluster.stacks.list():
                        stack.remove()
    finally:
        rmtree(directory, ignore_errors=True)
    workload = f"{services} services"
    return [row(what, median(taken), "ms", workload) for what, taken in times.items()]


def measure(lines: int = LINES, services: int = 50, runs: int = 7) -> Iterator[Row]:
    env = {"DOMAIN": "example.com", "HOME": "/home/user"}
    for count in (lines, lines * 3, lines * 10):
        text = stack_text(count)

        def read(_: object, data: bytes = text.encode()) -> bytes:
            return data

        ours = cpu_ms(partial(load_stack, "shop", ["/srv/stack.yml"], env=env, read=read), runs)
        theirs = cpu_ms(partial(yaml.load, text, yaml.CSafeLoader), runs)
        yield row(f"load_stack, {count} lines", ours, "ms", pyyaml=theirs, ratio=ours / theirs)
    yield from deployments(services, runs)


if __name__ == "__main__":
    harness.main(measure)

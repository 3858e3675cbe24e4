"""Requests per second to the Docker Engine API, beside dockerd.

One manager with its state on disk serves a unix socket. A minimal client in this process keeps one
request outstanding on each keep-alive connection; it needs a third of the CPU time that the daemon
needs for the fastest request. If docker-py is installed, it is measured too. If dockerd is
installed and the benchmark runs as root, the same workload runs against it.
"""

from __future__ import annotations

import base64
import json
import os
import select
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import harness
from harness import Row, row
from harness.engine import Client, request, running
from harness.processes import cpu_seconds, memory_bytes

CLIENTS = (1, 8)
DAEMON = (sys.executable, "-m", "pyswarm", "daemon")


# -- daemons


def ours(directory: Path) -> list[str]:
    return [*DAEMON, "--state-dir", f"{directory}/state", "-H", f"unix://{directory}/api.sock"]


def theirs(directory: Path) -> list[str]:
    flags = ["--bridge=none", "--iptables=false", "--ip6tables=false", "--storage-driver=vfs"]
    places = {"data-root": "data", "exec-root": "exec", "pidfile": "pid"}
    flags += [f"--{name}={directory}/{place}" for name, place in places.items()]
    return ["dockerd", *flags, "-H", f"unix://{directory}/api.sock"]


# -- the bare client


def per_second(path: Path, clients: int, requests: list[bytes], status: int) -> float:
    """Send all requests, with one in flight on each connection."""
    crowd = [Client(path) for _ in range(clients)]
    began = time.perf_counter()
    (_one_by_one if clients == 1 else _together)(crowd, requests, status)
    return len(requests) / (time.perf_counter() - began)


def _one_by_one(crowd: list[Client], requests: list[bytes], status: int) -> None:
    (client,) = crowd
    for one in requests:
        client.socket.sendall(one)
        while (found := client.take()) is None:
            pass
        _check(found, status)


def _together(crowd: list[Client], requests: list[bytes], status: int) -> None:
    left = iter(requests)
    by_number = {client.socket.fileno(): client for client in crowd}
    with select.epoll() as waiting:
        for number, client in by_number.items():
            waiting.register(number, select.EPOLLIN)
            client.socket.sendall(next(left))
        done = 0
        while done < len(requests):
            for number, _ in waiting.poll():
                client = by_number[number]
                if (found := client.take()) is None:
                    continue
                _check(found, status)
                done += 1
                if (one := next(left, None)) is not None:
                    client.socket.sendall(one)


def _check(found: tuple[int, bytes], status: int) -> None:
    if found[0] != status:
        raise RuntimeError(f"{found[0]} {found[1][:500]!r}")


# -- the workload


def secret(name: str) -> dict[str, Any]:
    return {"Name": name, "Data": base64.b64encode(b"x" * 64).decode()}


def service(name: str) -> dict[str, Any]:
    return {
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}},
        "Mode": {"Replicated": {"Replicas": 0}},
    }


class Run:
    """Measures one daemon and collects its rows."""

    def __init__(self, who: str, path: Path, pid: int) -> None:
        self.rows: list[Row] = []
        self._who = who
        self._path = path
        self._pid = pid

    def row(self, what: str, value: float, unit: str, workload: str, **more: float) -> None:
        self.rows.append(row(what, value, unit, self._who, details=workload, **more))

    def _timed(
        self, what: str, clients: int, requests: list[bytes], status: int, workload: str
    ) -> None:
        before = cpu_seconds(self._pid)
        speed = per_second(self._path, clients, requests, status)
        used = (cpu_seconds(self._pid) - before) / len(requests) * 1e6
        self.row(f"{what} by {clients}", speed, "/s", workload, daemon_cpu_us=round(used))

    def found(self) -> None:
        """Make the daemon the first manager of a new swarm."""
        wish = {"ListenAddr": "127.0.0.1:0", "AdvertiseAddr": "127.0.0.1"}
        if self._who == "dockerd":
            wish["ListenAddr"] = "127.0.0.1:2377"
        status, said = Client(self._path).ask("POST", "/swarm/init", wish)
        if status != 200:
            raise RuntimeError(said.decode())

    def everything(self, count: int, services: int) -> None:
        """Run all workloads, ordered so that each finds the objects that it needs."""
        self.found()
        self._speed("ping", [request("GET", "/_ping")] * count, 200, "GET /_ping")
        self._listed(500)
        for kind, spec in (("secrets", secret), ("configs", secret), ("services", service)):
            self.created(kind, spec, count)
        self._listed(services)
        inspect = request("GET", "/services/service-1-7")
        self._speed("service inspect", [inspect] * count, 200, "GET /services/NAME")
        self.row("RSS", memory_bytes(self._pid) / 2**20, "MiB", "after all of it")

    def _speed(self, what: str, requests: list[bytes], status: int, workload: str) -> None:
        for clients in CLIENTS:
            self._timed(what, clients, requests, status, workload)

    def created(self, kind: str, spec: Any, count: int, first: int = 0) -> None:
        """Create ``count`` objects with one client and with eight, numbering them from
        ``first``."""
        numbers = range(first, first + count)
        for clients in CLIENTS:
            bodies = [spec(f"{kind[:-1]}-{clients}-{number}") for number in numbers]
            requests = [request("POST", f"/{kind}/create", body) for body in bodies]
            workload = f"{count} of them, no replicas" if kind == "services" else f"{count} of 64 B"
            self._timed(f"{kind} created", clients, requests, 201, workload)

    def _listed(self, count: int) -> None:
        """Measure listing ``count`` services, after creating any that are missing."""
        client = Client(self._path)
        total = len(json.loads(_plain(client.ask("GET", "/services")[1])))
        for number in range(total, count):
            client.ask("POST", "/services/create", service(f"listed-{number}"))
        times = []
        for _ in range(9):
            began = time.perf_counter()
            status, body = client.ask("GET", "/services")
            times.append(time.perf_counter() - began)
            assert status == 200, body[:300]
        workload = f"{len(body)} bytes, median of 9"
        self.row(f"list of {count} services", statistics.median(times) * 1000, "ms", workload)

    def docker_py(self, count: int) -> None:
        """Measure through docker-py, which itself adds about 0.7 ms to each call."""
        import docker

        client = docker.DockerClient(base_url=f"unix://{self._path}", version="1.41")
        began = time.perf_counter()
        for number in range(count):
            client.secrets.create(name=f"docker-py-{number}", data=b"x" * 64)
        speed = count / (time.perf_counter() - began)
        self.row("secrets created by docker-py", speed, "/s", f"{count} of 64 B")
        client.close()


def _plain(body: bytes) -> bytes:
    """Return a list response, which may be chunked."""
    return body[body.index(b"[") : body.rindex(b"]") + 1]


def measure_daemon(who: str, command: Any, count: int, services: int) -> list[Row]:
    directory = Path(tempfile.mkdtemp(prefix="pyswarm-api-"))
    try:
        with running(command(directory), directory) as process:
            run = Run(who, directory / "api.sock", process.pid)
            run.everything(count, services)
            try:
                run.docker_py(min(count, 500))
            except ImportError:
                pass
            return run.rows
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def measure(count: int = 2000, services: int = 5000) -> Iterator[Row]:
    yield from measure_daemon("pyswarm", ours, count, services)
    if shutil.which("dockerd") and os.geteuid() == 0:
        try:
            yield from measure_daemon("dockerd", theirs, count, services)
        except RuntimeError as problem:
            print(f"dockerd is skipped: {problem}", file=sys.stderr)


if __name__ == "__main__":
    harness.main(measure)

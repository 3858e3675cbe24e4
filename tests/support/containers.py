"""A daemon in front of a real container engine, and options for its tasks."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pyswarm
from support import remote_functions as remote
from support.docker_cli import PATIENCE_S
from support.engines import IMAGE, EngineProcess
from support.swarms import free_ports


class Daemon:
    """``pyswarm daemon --engine`` in front of an engine."""

    def __init__(
        self,
        one: EngineProcess,
        *,
        carries_networks: bool = True,
        options: tuple[str, ...] = (),
        name: str = "swarm",
    ) -> None:
        self.options = options
        self.engine = one
        self.env = {**os.environ, "PYSWARM_HOST_NETWORK": "" if carries_networks else "1"}
        self.folder = one.directory / name
        self.address = f"unix://{one.directory}/{name}.sock"
        self.folder.mkdir(exist_ok=True)
        self.start()

    def start(self) -> None:
        command = [*self.engine.beside, sys.executable, "-m", "pyswarm", "daemon"]
        command += ["--engine", self.engine.address, *self.options]
        command += ["--state-dir", str(self.folder / "state"), "-H", self.address]
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=self.env)
        deadline = time.monotonic() + PATIENCE_S
        with socket.socket(socket.AF_UNIX) as sock:
            while sock.connect_ex(self.address.removeprefix("unix://")) != 0:
                assert time.monotonic() < deadline, (self.folder / "log").read_text()[-2000:]
                time.sleep(0.05)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def run(self, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run ``docker LINE`` without checking the exit code."""
        return subprocess.run(
            ["sh", "-c", f"docker {line}"],
            env={**os.environ, "DOCKER_HOST": self.address, "DOCKER_BUILDKIT": "0"},
            input=stdin,
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )

    def __call__(self, line: str, stdin: str = "") -> str:
        done = self.run(line, stdin)
        assert done.returncode == 0, f"docker {line}: {done.stderr}"
        return done.stdout.strip()

    def until(self, line: str, wanted: Callable[[str], bool]) -> str:
        deadline = time.monotonic() + 2 * PATIENCE_S
        while True:
            done = self.run(line)
            if done.returncode == 0 and wanted(done.stdout.strip()):
                return done.stdout.strip()
            log = (self.folder / "log").read_text()[-2000:]
            assert time.monotonic() < deadline, f"docker {line}: {done}\n{log}"
            time.sleep(0.2)

    def running(self, name: str, count: int) -> set[str]:
        """Wait until a service has exactly ``count`` running containers, and return their ids."""
        listed = f"ps -q --no-trunc --filter label=com.docker.swarm.service.name={name}"
        return set(self.until(listed, lambda text: len(text.split()) == count).split())

    def end(self, name: str) -> None:
        """Remove the only service, and wait until no containers remain."""
        self(f"service rm {name}")
        self.until("ps -aq", lambda text: not text)

    def fetch(self, url: str, wanted: str) -> None:
        """Fetch ``url`` from the engine's network until the response contains ``wanted``."""
        program = f"import urllib.request as r; print(r.urlopen({url!r}, timeout=5).read())"
        deadline = time.monotonic() + PATIENCE_S
        while True:
            done = subprocess.run(
                [*self.engine.beside, sys.executable, "-c", program], capture_output=True, text=True
            )
            if wanted in done.stdout:
                return
            assert time.monotonic() < deadline, f"{url}: {done}"
            time.sleep(0.5)


@contextmanager
def swarm(one: EngineProcess, **options) -> Iterator[Daemon]:
    daemon = Daemon(one, **options)
    try:
        port = free_ports(1)[0]
        daemon(f"swarm init --listen-addr 127.0.0.1:{port} --advertise-addr 127.0.0.1:{port}")
        yield daemon
    finally:
        daemon.kill()


AT_ONCE = f"--detach --stop-grace-period 0s --restart-delay 0s {IMAGE}"
SLEEP = f"{AT_ONCE} sh -c 'echo hello; exec sleep 1000'"


IMPORTED = [str(Path(pyswarm.__file__).parents[1]), str(Path(remote.__file__).parents[1])]
SHARED = dict.fromkeys(["/usr", "/lib", "/lib64", sys.base_prefix, sys.prefix, *IMPORTED])
WITH_PYTHON = {
    "image": IMAGE,
    "mounts": [f"{one}:{one}:ro" for one in SHARED if os.path.exists(one)],
    "env": {"PATH": os.path.dirname(sys.executable), "PYTHONPATH": ":".join(IMPORTED)},
}
"""No image can be pulled, so containers borrow this interpreter and its packages."""

"""Runs the real docker CLI against daemons, and polls until its output is as expected."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from support.daemons import Daemons

PATIENCE_S = 60.0
HAS_CLI = shutil.which("docker") is not None
NEEDS_CLI = "there is no docker CLI here"


class Cli:
    """The CLI, talking to one daemon of several."""

    def __init__(self, daemons: Daemons) -> None:
        self.daemons = daemons
        self.folder = daemons.folder

    def environment(self, node: str) -> dict[str, str]:
        return {
            **os.environ,
            "DOCKER_HOST": f"unix://{self.daemons.socket(node)}",
            "DOCKER_CLI_HINTS": "false",
            "DOCKER_CONFIG": str(self.folder / ".docker"),
        }

    def try_(self, node: str, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run ``docker LINE`` on ``node`` without checking the exit code."""
        return subprocess.run(
            ["sh", "-c", f"docker {line}"],
            cwd=self.folder,
            env=self.environment(node),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
            check=False,
        )

    def __call__(self, node: str, line: str, stdin: str = "") -> str:
        """Run a command that must succeed, and return its output."""
        done = self.try_(node, line, stdin)
        assert done.returncode == 0, f"{node}: docker {line}: {done.stderr}"
        return done.stdout.strip()

    def until(self, node: str, line: str, wanted: Callable[[str], bool]) -> str:
        """Retry a command until it succeeds with output that satisfies ``wanted``."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            done = self.try_(node, line)
            if done.returncode == 0 and wanted(done.stdout.strip()):
                return done.stdout.strip()
            assert time.monotonic() < deadline, f"{node}: docker {line}: {done}"
            time.sleep(0.25)

    def refused(self, node: str, line: str, words: str) -> None:
        """Retry a command until it fails with ``words``. A swarm needs time to notice a failure."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            done = self.try_(node, line)
            if done.returncode == 1 and words in done.stderr:
                return
            assert time.monotonic() < deadline, f"{node}: docker {line}: {done}"
            time.sleep(0.25)

    def firmly(self, node: str, line: str) -> None:
        """Retry a command until it succeeds, since it may conflict with the swarm's own writes."""
        self.until(node, line, lambda text: True)

    def start(self, node: str, *words: str) -> subprocess.Popen[str]:
        """Start a command in the background."""
        return subprocess.Popen(
            ["docker", *words],
            cwd=self.folder,
            env=self.environment(node),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )


@contextmanager
def opened() -> Iterator[Cli]:
    """Yield a CLI whose daemons start on demand, in a directory short enough for socket paths."""
    folder = Path(tempfile.mkdtemp(prefix="pyswarm-"))
    daemons = Daemons(folder)
    try:
        yield Cli(daemons)
    finally:
        daemons.stop_all()
        shutil.rmtree(folder)


HOSTS = {"n2": "127.0.0.2", "n3": "127.0.0.3", "n4": "127.0.0.4"}


def join(cli: Cli, node: str, role: str) -> str:
    token = cli("n2", f"swarm join-token -q {role}")
    host = HOSTS[node]
    peers = cli("n2", "info --format '{{range .Swarm.RemoteManagers}}{{.Addr}} {{end}}'").split()
    return cli(
        node,
        f"swarm join --token {token} --listen-addr {host}:0 --advertise-addr {host} {peers[0]}",
    )

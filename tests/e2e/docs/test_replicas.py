"""``examples/replicated_app.py`` as three real replicas, through the failures of a deployment."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.request import Request

import psutil
import pytest

import pyswarm
from pyswarm.blocking import Cluster
from support.fetching import body_of
from support.swarms import WAIT_S, free_ports

EXAMPLE = Path(__file__).parents[3] / "examples" / "replicated_app.py"


def until(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        with suppress(OSError):  # the server is starting, or has no leader
            if found := condition():
                return found
        time.sleep(0.1)
    pytest.fail("the condition did not come true")


class Deployment:
    """Three uvicorn servers, each with its own directory."""

    def __init__(self, root: Path) -> None:
        self.root, self.ports = root, free_ports(3)
        self.peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self.secret = pyswarm.new_secret()
        self.servers: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, number: int, workers: int = 1) -> None:
        directory = self.root / str(number)
        directory.mkdir(exist_ok=True)
        options = [f"--app-dir={EXAMPLE.parent}", f"--port={self.ports[number]}"]
        options += [f"--workers={workers}", "--no-access-log"]
        env = {"PEERS": ",".join(self.peers), "SECRET": self.secret, "ADDR": self.peers[number]}
        env["FIRST_DEPLOYMENT"] = "" if (directory / "log").exists() else "1"
        with (directory / "log").open("ab") as log:
            self.servers[number] = subprocess.Popen(
                [sys.executable, "-m", "uvicorn", "replicated_app:app", *options],
                cwd=directory,
                env=os.environ | env,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def send(self, number: int, signum: int) -> None:
        """Signal a server, its workers and its node, which has a process group of its own."""
        server = psutil.Process(self.servers[number].pid)
        for process in (server, *server.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                process.send_signal(signum)
        if signum == signal.SIGKILL:
            self.servers.pop(number).wait()

    def http(self, number: int, path: str, body: Any = None) -> Any:
        url, headers = (
            f"http://127.0.0.1:{self.ports[number]}",
            {"Content-Type": "application/json"},
        )
        data, method = (json.dumps(body).encode(), "PUT") if body else (None, "GET")
        return json.loads(body_of(Request(url + path, data, headers, method=method), WAIT_S))

    def share(self, value: str, writer: int, reader: int) -> None:
        until(lambda: self.http(writer, "/settings/mode", {"value": value}) is None)
        self.expect(value, reader)

    def expect(self, value: str, reader: int) -> None:
        until(lambda: self.http(reader, "/settings").get("mode") == {"value": value})

    def job(self, after: int = 0) -> tuple[int, int]:
        """Wait until the job has started with a higher token; return that and its replica."""

        def latest() -> tuple[int, int] | None:
            starts = [
                (int(token), int(log.parent.name))
                for log in self.root.glob("*/log")
                for token in re.findall(r"with token (\d+)\n", log.read_text())
            ]
            assert len(dict(starts)) == len(starts), "two replicas had the same token"
            return max((one for one in starts if one[0] > after), default=None)

        return until(latest)

    def managers(self, number: int) -> set[str]:
        with Cluster.connect(self.root / str(number) / "state" / "control.sock") as cluster:
            nodes = cluster.nodes.list()
        assert len(nodes) == 3
        return {node.id for node in nodes if node.manager is not None}


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    pytest.importorskip("fastapi")
    made = Deployment(tmp_path)
    yield made
    for number in list(made.servers):
        made.send(number, signal.SIGKILL)
    for log in tmp_path.glob("*/log"):
        print(log, log.read_text())  # shown if the test fails


def test_the_example_is_short() -> None:
    assert len(EXAMPLE.read_text().splitlines()) <= 66


@pytest.mark.release
def test_three_replicas_survive_a_kill_a_pause_and_a_deleted_disk(deployment: Deployment) -> None:
    for number in (2, 0, 1):
        deployment.start(number, workers=2 if number == 0 else 1)
    deployment.share("formed", 0, 1)
    deployment.share("formed", 2, 0)
    managers = deployment.managers(0)
    assert len(managers) == 3

    token, killed = deployment.job()
    deployment.send(killed, signal.SIGKILL)
    token, paused = deployment.job(after=token)
    deployment.start(killed)
    deployment.share("restarted", killed, paused)
    assert deployment.managers(killed) == managers

    deployment.send(paused, signal.SIGSTOP)
    token, holder = deployment.job(after=token)
    assert holder != paused
    deployment.share("paused", holder, 3 - holder - paused)
    deployment.send(paused, signal.SIGCONT)
    deployment.expect("paused", paused)

    wiped = 3 - holder - paused
    deployment.send(wiped, signal.SIGKILL)
    shutil.rmtree(deployment.root / str(wiped) / "state")
    deployment.start(wiped)
    deployment.expect("paused", wiped)
    replaced = deployment.managers(wiped)
    assert (len(replaced), len(replaced & managers)) == (3, 2)

    deployment.send(paused, signal.SIGKILL)  # the new manager's vote is needed now
    deployment.share("replaced", wiped, holder)

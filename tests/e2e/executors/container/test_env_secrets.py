"""A container gets a secret as a variable, which the read-only socket does not show."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

import pytest

from support.containers import SLEEP, swarm
from support.docker_cli import HAS_CLI, NEEDS_CLI
from support.engines import NAMES_AS_PARAMS, engine

pytestmark = [pytest.mark.release, pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI)]


def events_so_far() -> str:
    """Return a command whose end is still ahead, because Podman stops replaying at ``until``."""
    return f"events --since 1 --until {int(time.time()) + 4}"


@pytest.mark.parametrize("name", NAMES_AS_PARAMS)
def test_only_the_full_socket_shows_a_secret_variable(name: str, tmp_path: Path) -> None:
    read_only = f"unix://{tmp_path}/ro.sock"
    with engine(name) as one, swarm(one, options=("--read-only-host", read_only)) as daemon:
        daemon("secret create token -", "tulip\n")
        secret = "--secret source=token,target=/run/pyswarm/env/TOKEN"
        daemon(f"service create --name web --env PLAIN=rose {secret} {SLEEP}")
        first = daemon.running("web", 1)
        daemon("service update --detach --env-add OTHER=1 web")  # this keeps the variable
        listed = "ps -q --no-trunc --filter label=com.docker.swarm.service.name=web"
        container = daemon.until(listed, lambda text: bool(text) and text not in first)
        assert daemon(f"exec {container} sh -c 'echo \"[$TOKEN]\"'") == "[tulip]"
        assert daemon.run(f"exec {container} ls /run/pyswarm/env/TOKEN").returncode
        assert "TOKEN=tulip" in daemon(f"container inspect {container}")
        shown = daemon(f"-H {read_only} container inspect {container}")
        assert "PLAIN=rose" in shown and "tulip" not in shown
        line = [sys.executable, "-m", "pyswarm", "--on", str(daemon.folder / "state")]
        full = subprocess.check_output([*line, "inspect", "--show-secrets", "web"], text=True)
        assert "TOKEN=tulip" in full
        shown = subprocess.check_output([*line, "inspect", "web"], text=True)
        assert "PLAIN=rose" in shown and "tulip" not in shown
        daemon(f"exec {container} echo tulip")
        assert name == "podman" or "tulip" in daemon(events_so_far())
        shown = daemon(f"-H {read_only} {events_so_far()}")
        assert "exec" in shown and "tulip" not in shown
        assert "tulip" not in daemon("service inspect web") + (daemon.folder / "log").read_text()
        daemon.end("web")

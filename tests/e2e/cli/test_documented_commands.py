"""Runs the commands of docs/how-to/services.md on real daemons, and compares what they print."""

from __future__ import annotations

import re
import shlex
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyswarm.cli.commands import pyswarm

PAGE = Path(__file__).parents[3] / "docs" / "how-to" / "services.md"
START_S = 120.0


def steps(port: int) -> list[list[str]]:
    """Return each command of the page, followed by its expected lines."""
    text = PAGE.read_text().replace(":2377", f":{port}")
    session = "".join(re.findall(r"```console\n(.*?)```", text, re.S))
    return [step.splitlines() for step in re.split(r"^\$ ", session, flags=re.M)[1:]]


def start_daemon(command: str, daemons: ExitStack) -> None:
    words, _, log = command.removesuffix(" &").partition(" 2> ")
    with open(log, "wb") as file:
        process = subprocess.Popen([sys.executable, "-m", *words.split()], stderr=file)
    daemons.callback(process.wait)
    daemons.callback(process.terminate)
    deadline = time.monotonic() + START_S
    while "daemon.ready" not in Path(log).read_text():
        assert process.poll() is None and time.monotonic() < deadline, Path(log).read_text()
        time.sleep(0.05)


def check_lines(expected: list[str], output: str) -> None:
    """Check that the lines occur in this order; others may come between them."""
    printed = iter(output.splitlines())
    for line in expected:
        pattern = ".*".join(map(re.escape, line.split("…")))
        assert any(re.fullmatch(pattern, one) for one in printed), f"no {line!r} in:\n{output}"


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="processes are for Linux")
def test_documented_commands_print_the_documented_output(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for name in ("PYSWARM_ON", "PYSWARM_CONTROL"):
        monkeypatch.delenv(name, raising=False)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    token = ""
    with ExitStack() as daemons:
        for command, *expected in steps(port):
            if command.endswith("&"):
                start_daemon(command, daemons)
                continue
            line, _, on_failure = command.replace("$TOKEN", token).partition(" || echo ")
            words = shlex.split(line.removeprefix("TOKEN=$(").removesuffix(")"))
            done = CliRunner().invoke(pyswarm, words[1:], catch_exceptions=False)
            fails = bool(on_failure) or any(one.startswith("Error:") for one in expected)
            assert done.exit_code == int(fails), f"{command}\n{done.output}"
            check_lines(expected, done.output + on_failure)
            if command.startswith("TOKEN="):
                token = done.stdout.strip()
    assert (tmp_path / "pyswarm" / "host.lock").exists()

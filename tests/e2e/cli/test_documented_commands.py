"""Runs the commands of the guides on real daemons, and compares what they print."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyswarm.cli.commands import pyswarm
from support.swarms import free_ports

GUIDES = Path(__file__).parents[3] / "docs" / "how-to"
START_S = 120.0


def steps(page: str) -> list[list[str]]:
    """Return each command of the page, followed by its expected lines."""
    text = (GUIDES / page).read_text()
    for documented, free in zip(("2377", "7001"), free_ports(2), strict=True):
        text = text.replace(documented, str(free))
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


def has_lines(expected: list[str], output: str) -> bool:
    """Return whether the lines occur in this order; others may come between them."""
    printed = iter(output.splitlines())
    patterns = (".*".join(map(re.escape, line.split("…"))) for line in expected)
    return all(any(re.fullmatch(pattern, one) for one in printed) for pattern in patterns)


def run(line: str, expected: list[str]) -> tuple[int, str]:
    """Return a command's exit code and output. A report is repeated until it has caught up."""
    words, deadline = shlex.split(line), time.monotonic() + START_S
    if words[0] != "pyswarm":
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        env = os.environ | {"PATH": path, "no_proxy": "*"}
        process = subprocess.run(words, env=env, capture_output=True, text=True, timeout=START_S)
        return process.returncode, process.stdout + process.stderr
    while True:
        done = CliRunner().invoke(pyswarm, words[1:], catch_exceptions=False)
        if words[1] != "status" or has_lines(expected, done.output) or time.monotonic() > deadline:
            return done.exit_code, done.output
        time.sleep(0.5)


@pytest.mark.parametrize(
    "page", ["services.md", pytest.param("troubleshoot.md", marks=pytest.mark.release)]
)
@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="processes are for Linux")
def test_documented_commands_print_the_documented_output(page, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for name in ("PYSWARM_ON", "PYSWARM_CONTROL"):
        monkeypatch.delenv(name, raising=False)
    token = ""
    with ExitStack() as daemons:
        for command, *expected in steps(page):
            if command.endswith("&"):
                start_daemon(command, daemons)
                continue
            line, _, on_failure = command.replace("$TOKEN", token).partition(" || echo ")
            code, output = run(line.removeprefix("TOKEN=$(").removesuffix(")"), expected)
            fails = bool(on_failure) or any(one.startswith("Error:") for one in expected)
            is_expected = bool(code) if on_failure else code == int(fails)
            assert is_expected and has_lines(expected, output + on_failure), f"{command}\n{output}"
            if command.startswith("TOKEN="):
                token = output.strip()
    assert (tmp_path / "pyswarm" / "host.lock").exists()

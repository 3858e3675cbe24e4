"""``pyswarm status, ls, ps, logs, explain, whatif, check`` on both sockets of a daemon."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from click.testing import CliRunner, Result

from pyswarm import Cluster, Daemon
from pyswarm.cli.commands import pyswarm
from pyswarm.errors import Unavailable
from support.swarms import until

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="processes are for Linux"),
]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Yield the directory of a daemon with one service that runs and one that cannot."""
    folder = tmp_path_factory.mktemp("d")
    command = [sys.executable, "-m", "pyswarm", "daemon", "--state-dir", str(folder)]
    command += ["-H", f"unix://{folder}/docker.sock", "--hostname", "node-1"]
    process = subprocess.Popen(command)

    async def begun() -> bool:
        try:
            async with Daemon.connect(folder / "control.sock") as daemon:
                await daemon.init(listen_addr="127.0.0.1:0")
                services = daemon.cluster.services
                run = ["sh", "-c", "echo hello; exec sleep 600"]
                web = await services.create("web", image="host", command=run, replicas=2)
                where = ["node.labels.rack==3"]
                await services.create("lost", image="host", command=run, constraints=where)
                await web.wait_converged(timeout=60)
        except Unavailable:
            return False
        return True

    try:
        trio.run(until, begun, 120.0)
        yield folder
    finally:
        process.terminate()
        process.wait()


def run(line: str, **env: str) -> Result:
    return CliRunner().invoke(pyswarm, line.split(), env=env)


@pytest.mark.parametrize("socket", ["control.sock", "docker.sock"])
def test_read_only_commands_describe_the_swarm(folder: Path, socket: str, tmp_path: Path) -> None:
    def say(line: str) -> Any:
        done = run(f"--on unix://{folder}/{socket} {line}")
        assert done.exit_code == 0, (line, done.output, done.exception)
        return json.loads(done.output) if "--json" in line else done.output

    reason = "no suitable node (scheduling constraints not satisfied on 1 node)"
    assert "managers  1 (leader: node-1)" in say("status")
    assert f"lost: 0 of 1 tasks run: {reason}" in say("status")
    assert [one["service"] for one in say("status --json")["behind"]] == ["lost"]
    assert {one["name"]: one["running"] for one in say("ls --json")} == {"web": 2, "lost": 0}
    assert say("ls").splitlines()[0].split()[:3] == ["NAME", "MODE", "TASKS"]
    assert [one["name"] for one in say("ps web --json")] == ["web.1", "web.2"]
    assert sorted(say("logs web").splitlines()) == ["web.1 | hello", "web.2 | hello"]
    assert f"lost.1: {reason}" in say("explain lost")
    [explained] = say("explain lost --json")
    assert [[one["node"] for one in found] for found in explained["rejections"].values()] == [
        ["node-1"]
    ]
    plan = say("whatif --drain node-1 --scale web=3 --json")
    assert (len(plan["stop"]), plan["start"], plan["wait"][0]["tasks"]) == (2, [], 3)
    assert "web.3 would start on node-1" in say("whatif --scale web=3")
    assert "2 tasks would stop" in say("whatif --drain self")
    assert "2 tasks would stop" in say("whatif --lose node.hostname=node-1")
    assert say("check") == "no violations\n"
    exported = say(f"export {tmp_path}/out --json")
    assert exported["files"] == ["swarm.yml", "BY-HAND.txt"]
    text = (tmp_path / "out" / "swarm.yml").read_text()
    assert "node.labels.rack==3" in text and "replicas: 2" in text


def test_a_node_that_runs_processes_explains_an_unknown_image(folder: Path) -> None:
    done = run(f"run --on {folder} --image nginx true")
    assert done.exit_code == 1
    for words in ("No such image: nginx", "runs processes", "--engine", "--image"):
        assert words in done.stderr


def test_health_check_output_is_shown_in_explanations_but_not_in_docker_ps(folder: Path) -> None:
    why = "its health check failed 2 times: exit code 7: no $HOME"
    check = {"test": "echo 'no $HOME'; exit 7", "interval": "20ms", "retries": 2}

    async def see() -> None:
        async with Cluster.connect(f"unix://{folder}/control.sock") as cluster:
            run = ["sleep", "600"]
            ill = await cluster.services.create("ill", image="host", command=run, healthcheck=check)
            try:
                async with cluster.events(kinds={"task"}) as events:
                    while not any(one.value.err for one in await cluster.tasks.list(service="ill")):
                        await anext(events)
                [explained] = await cluster.explain("ill")
                assert explained.note.endswith(f"failed before: {why}")
                await trio.to_thread.run_sync(ask)
            finally:
                await ill.remove()

    def ask() -> None:
        control, docker = (f"--on unix://{folder}/{one}.sock" for one in ("control", "docker"))
        for line in ("ps ill", "explain ill", "ls"):
            assert why in run(f"{control} {line}").output
        past = json.loads(run(f"{docker} ps -a ill --json").output)
        error = "task: non-zero exit (137): dockerexec: unhealthy container"
        assert error in [one["error"] for one in past]
        assert why not in run(f"{docker} ps -a ill").output

    trio.run(see)


def test_example_reports_the_effect_of_losing_a_node(folder: Path) -> None:
    example = Path(__file__).parents[3] / "examples" / "existing_swarm.py"
    command = [sys.executable, str(example), f"unix://{folder}/docker.sock"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert "lost: 0 of 1 tasks" in done.stdout, done.stderr
    assert "without node-1: 0 tasks would move, 3 would find no node" in done.stdout


def test_command_line_options_override_environment_variables(folder: Path) -> None:
    good = f"unix://{folder}/control.sock"
    assert run("ls", PYSWARM_CONTROL=good).exit_code == 0
    assert run(f"--on {good} ls", PYSWARM_CONTROL="/nowhere").exit_code == 0
    assert run(f"--on /nowhere ls --on {good}").exit_code == 0
    assert run(f"ls --on {folder}", PYSWARM_ON="/nowhere").exit_code == 0
    assert "no daemon listens" in run("ls", PYSWARM_ON="/nowhere/x").output


@pytest.mark.parametrize("command", ["ls", "swarm init"])
def test_a_missing_socket_is_not_taken_for_a_state_directory(command: str, tmp_path: Path) -> None:
    said = run(f"--on {tmp_path}/my.sock {command}").output
    assert f"no daemon listens at {tmp_path}/my.sock: " in said and "--control" in said


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("ls --on=", "the address is empty"),
        ("--on x daemon", "takes --state-dir"),
        ("--on x whatif", "nothing would change"),
        ("--on x whatif --scale web", "--scale takes SERVICE=N"),
    ],
)
def test_usage_errors_exit_with_code_2(line: str, said: str) -> None:
    done = run(line, PYSWARM_CONTROL="", PYSWARM_ON="")
    assert (done.exit_code, said in done.output) == (2, True)

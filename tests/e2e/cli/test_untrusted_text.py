"""Text from specs and logs cannot put terminal escapes or forged rows into a command's output."""

from __future__ import annotations

import json
import logging
import re
from pathlib import Path

import pytest
import trio
import yaml
from click.testing import CliRunner

from pyswarm import CallableExecutor, Cluster, Daemon, MemoryNetwork, cli
from pyswarm._api.daemon import HostConfig, control, open_host
from pyswarm._core.agent import TaskRejected
from pyswarm._io.observe import JsonFormatter, log_event
from pyswarm.cli.commands import pyswarm
from support.swarms import WAIT_S

TEXT = "a\x1b]0;title\x07\x9b2J\u202e\rb\nFORGED 3/3"


def check(output: str) -> None:
    assert not re.search("[\x1b\x07\x9b\u202e\r]|^FORGED", output, re.MULTILINE), output


def run(*words: str) -> str:
    result = CliRunner().invoke(pyswarm, words, catch_exceptions=False, color=True)
    check(result.output)
    return result.output


def stack_file(folder: Path, text: str) -> str:
    web = {"image": "fails", "command": [text], "deploy": {"restart_policy": {"condition": "none"}}}
    (folder / "stack.yml").write_text(json.dumps({"services": {"web": web}}))
    return str(folder / "stack.yml")


class Failing(CallableExecutor):
    """Logs the text in tasks of the service ``talks``, and rejects all others with it."""

    async def prepare(self, task, /) -> None:
        if not task.name.startswith("talks"):
            raise TaskRejected(TEXT)
        await super().prepare(task)


async def talk(task) -> None:
    task.log(TEXT)


@pytest.mark.long
async def test_swarm_commands_escape_untrusted_text(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    config = HostConfig(
        state_dir=tmp_path,
        executor=lambda: Failing({"fails": talk}),
        network=MemoryNetwork(),
        name=TEXT,
    )

    async def asked(*words: str) -> str:
        return await trio.to_thread.run_sync(run, "--on", str(path), *words)

    async with (
        open_host(config) as host,
        control.serving(host, path, Cluster),
        Daemon.connect(path) as daemon,
    ):
        await daemon.init()
        file = stack_file(tmp_path, TEXT)
        assert "FORGED" in await asked("stack", "diff", "-c", file, "s")
        await asked("stack", "deploy", "-c", file, "--timeout", str(WAIT_S), "s")
        job = await daemon.cluster.services.create("talks", image="fails", mode="replicated-job")
        await job.wait_converged(timeout=WAIT_S)
        for words in ("status", "ls", "ps -a", "logs talks", "stack ps s", "stack export s"):
            assert "FORGED" in await asked(*words.split()), words
        await daemon.cluster.services.create("waits", image="fails", constraints=["node.id==x"])
        for words in ("explain waits", "whatif --scale s_web=2", "ls --json", "check"):
            await asked(*words.split())
        assert "FORGED" in await asked("logs", TEXT)
        for words in ("node ls", "node inspect self", "service inspect --pretty s_web"):
            assert "FORGED" in await asked(*words.split()), words
        for words in ("explain s_web", "service update --force s_web", "node drain self"):
            assert "FORGED" in await asked(*words.split()), words
        await asked("service", "scale", TEXT)
        await asked("ls", TEXT)


def test_a_printed_stack_keeps_its_meaning(tmp_path: Path) -> None:
    file = stack_file(tmp_path, TEXT + "é")
    for options, parse in (((), yaml.safe_load), (("--json",), json.loads)):
        printed = parse(run("stack", "config", "-c", file, *options))
        assert printed["services"]["web"]["command"] == [TEXT + "é"]


def test_stack_file_errors_escape_untrusted_text(tmp_path: Path) -> None:
    (tmp_path / "bad.yml").write_text(json.dumps({"services": {TEXT: {TEXT: 1, "ports": [TEXT]}}}))
    assert "FORGED" in run("stack", "config", "-c", str(tmp_path / "bad.yml"))


def test_node_log_escapes_untrusted_text(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO):
        log_event(TEXT, "task.failed", "info", {"error": TEXT})
    (record,) = caplog.records
    check(record.getMessage())
    check(line := JsonFormatter().format(record))
    assert json.loads(line)["error"] == TEXT


def test_commands_print_through_the_output_module() -> None:
    sources = {path.name: path.read_text() for path in Path(cli.__file__).parent.glob("*.py")}
    del sources["simulation.py"]  # prints what the simulator generates
    assert [name for name, text in sources.items() if "click.echo(" in text] == ["output.py"]

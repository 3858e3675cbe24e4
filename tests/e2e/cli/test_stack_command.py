"""``pyswarm stack`` against a daemon: what it prints, and its exit codes."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result

from pyswarm import Cluster, Daemon, MemoryNetwork
from pyswarm._api.daemon import HostConfig, control, open_host
from pyswarm.cli.commands import pyswarm
from support.swarms import executor

FILE = """
services:
  web:
    image: sleeper:${TAG:-1}
    secrets: [key]
    deploy: {replicas: 2}
    stop_grace_period: 1s
secrets: {key: {file: key.txt}}
"""


class Command:
    """``pyswarm stack …`` in the folder of a daemon."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.env = {"PYSWARM_CONTROL": str(folder / "control.sock")}

    async def __call__(self, *words: str) -> Result:
        line = ["stack", *(word.replace("$DIR", str(self.folder)) for word in words)]
        return await trio.to_thread.run_sync(
            lambda: CliRunner().invoke(pyswarm, line, env=self.env, catch_exceptions=False)
        )


@asynccontextmanager
async def command(folder: Path) -> AsyncIterator[Command]:
    (folder / "stack.yml").write_text(FILE)
    (folder / "key.txt").write_text("one")
    path = folder / "control.sock"
    config = HostConfig(state_dir=folder, executor=executor, network=MemoryNetwork(), name="a")
    async with open_host(config) as host, control.serving(host, path, Cluster):
        async with Daemon.connect(path) as daemon:
            await daemon.init()
        yield Command(folder)


@pytest.mark.long
async def test_stack_is_deployed_inspected_and_removed(tmp_path: Path) -> None:
    source = ("-c", "$DIR/stack.yml", "shop")
    async with command(tmp_path) as stack:
        new = await stack("diff", *source)
        assert new.exit_code == 3
        assert new.stdout.splitlines()[2:] == ["web: created", "web: 2 tasks start on a"]
        assert (await stack("ls", "--json")).stdout == "[]\n"

        deployed = await stack("deploy", *source)
        assert deployed.exit_code == 0
        assert deployed.stdout.startswith("shop: 1 service converged in ")
        same = await stack("diff", *source)
        assert (same.exit_code, same.stdout) == (0, "shop: nothing would change\n")

        (tmp_path / "vars").write_text('TAG="2"\n')
        (tmp_path / "key.txt").write_text("two")
        changed = await stack("diff", "--env-file", "$DIR/vars", *source)
        assert changed.stdout.splitlines()[:3] == [
            "secret key_v2: new content, as a new version",
            "web: image sleeper:1 → sleeper:2",
            "web: secrets shop_key as key → shop_key_v2 as key",
        ]
        (web,) = json.loads((await stack("diff", "--json", *source)).stdout)["changes"][1:]
        assert (web["name"], web["action"], web["stops"]) == ("shop_web", "update", ["a"])

        assert (await stack("ls")).stdout == "NAME  SERVICES\nshop  1\n"
        assert [
            row["name"] for row in json.loads((await stack("ps", "--json", "shop")).stdout)
        ] == [
            "shop_web.1",
            "shop_web.2",
        ]
        assert (await stack("rm", "--json", "shop")).stdout == '{"removed": ["shop"]}\n'
        gone = await stack("ps", "shop")
        assert (gone.exit_code, gone.stderr.splitlines()[0]) == (1, "Error: stack shop not found")


async def test_failed_deployment_is_rolled_back(tmp_path: Path) -> None:
    async with command(tmp_path) as stack:
        await stack("deploy", "--detach", "-c", "$DIR/stack.yml", "shop")
        (tmp_path / "bad.yml").write_text(FILE.replace("sleeper:${TAG:-1}", "nothing:1"))
        failed = await stack(
            *("deploy", "--json", "--rollback-on-failure", "-c", "$DIR/bad.yml", "shop")
        )
        said = json.loads(failed.stdout)
        assert (failed.exit_code, said["converged"], said["rolled_back"]) == (1, False, True)
        assert "nothing:1" in said["problem"]
        same = await stack("diff", "-c", "$DIR/stack.yml", "shop")
        assert same.exit_code == 0, same.stdout


@pytest.mark.long
async def test_rollback_removes_a_new_service_and_restores_a_removed_one(tmp_path: Path) -> None:
    async with command(tmp_path) as stack:
        await stack("deploy", "--detach", "-c", "$DIR/stack.yml", "shop")
        restart = "{restart_policy: {delay: 0.1s}}"
        (tmp_path / "bad.yml").write_text(
            f"services:\n  new: {{image: failer, deploy: {restart}}}\n"
            f"  odd: {{image: 'nothing:1', deploy: {restart}}}\n"
        )
        words = ("--prune", "--rollback-on-failure", "-c", "$DIR/bad.yml", "shop")
        failed = await stack("deploy", *words)
        assert failed.exit_code == 1
        assert "shop_new failed: task: non-zero exit (1): RuntimeError (failed " in failed.stdout
        assert "shop_odd failed: No such image: nothing:1 (failed " in failed.stdout
        assert "Rolled back to the previous deployment." in failed.stderr
        assert (await stack("diff", "-c", "$DIR/stack.yml", "shop")).exit_code == 0


async def test_usage_and_stack_file_errors_are_reported(tmp_path: Path) -> None:
    async with command(tmp_path) as stack:
        both = await stack(
            *("deploy", "--detach", "--rollback-on-failure", "-c", "$DIR/stack.yml", "shop")
        )
        assert both.exit_code == 2
        (tmp_path / "wrong.yml").write_text("services:\n  web: {imag: x}\n")
        wrong = await stack("deploy", "-c", "$DIR/wrong.yml", "shop")
        assert wrong.exit_code == 1
        assert "wrong.yml:2: " in wrong.stderr


async def test_a_stack_is_exported_and_deployed_again(tmp_path: Path) -> None:
    async with command(tmp_path) as stack:
        await stack("deploy", "--detach", "-c", "$DIR/stack.yml", "shop")
        shown = await stack("export", "shop")
        assert shown.stderr.splitlines() == [
            "By hand: secret shop_key has to be created: its content cannot be read"
        ]
        assert (await stack("export", "-o", "$DIR/out", "shop")).stdout == ""
        assert (tmp_path / "out/shop.yml").read_text() == shown.stdout
        same = await stack("diff", "-c", "$DIR/out/shop.yml", "shop")
        assert same.stdout == "shop: nothing would change\n"
        copy = await stack("export", "--all", "copy")
        assert copy.stdout.startswith('version: "3.9"\nservices:\n  shop_web:\n')
        assert "By hand: service shop_web is called copy_shop_web in a stack" in copy.stderr
        assert (await stack("export", "copy")).exit_code == 1


@pytest.mark.long
async def test_deploy_gives_up_on_crashing_tasks_as_early_as_check(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("pyswarm._api.sdk.workloads.stacks.CRASH_PATIENCE_S", 0.2)
    async with command(tmp_path) as stack:
        (tmp_path / "bad.yml").write_text(
            "services: {web: {image: failer, deploy: {restart_policy: {delay: 0.1s}}}}"
        )
        failed = await stack("deploy", "-c", "$DIR/bad.yml", "shop")
    assert failed.exit_code == 1
    assert "its tasks keep ending" in failed.output

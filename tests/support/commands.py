"""Runs ``pyswarm`` commands against daemons in the test's process."""

from __future__ import annotations

import json
import shlex
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result

from pyswarm import CallableExecutor, Cluster, MemoryNetwork
from pyswarm._api.daemon import HostConfig, control, open_host
from pyswarm._io.registry import Credentials
from pyswarm.cli.commands import pyswarm


async def sleeps(task) -> None:
    await trio.sleep_forever()


async def crashes(task) -> int:
    task.log("no database\x1b[2J")
    return 1


async def greets(task) -> None:
    task.log("hello")


async def shows_password(task) -> None:
    task.log(Credentials.parse(task.registry_auth).password or "anonymous")


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for name in ("PYSWARM_ON", "PYSWARM_CONTROL"):
        monkeypatch.delenv(name, raising=False)


@asynccontextmanager
async def daemons(*names: str) -> AsyncIterator[None]:
    """Serve one daemon for each state directory; ``pyswarm`` is the default one."""
    network, images = MemoryNetwork(), {"sleeps": sleeps, "crashes": crashes, "greets": greets}
    images["127.0.0.1:9/private"] = shows_password
    async with AsyncExitStack() as stack:
        for name in names:
            config = HostConfig(
                state_dir=name,
                executor=lambda: CallableExecutor(images),
                network=network,
                name=name,
            )
            host = await stack.enter_async_context(open_host(config))
            path = config.state_dir / "control.sock"
            await stack.enter_async_context(control.serving(host, path, Cluster))
        yield


async def run(line: str, code: int = 0, **options) -> Result:
    done = await trio.to_thread.run_sync(
        lambda: CliRunner().invoke(
            pyswarm, shlex.split(line), catch_exceptions=False, prog_name="pyswarm", **options
        )
    )
    assert done.exit_code == code, f"{line}\n{done.output}"
    return done


async def data(line: str):
    return json.loads((await run(f"{line} --json")).stdout)

"""An application starts from its node's own copy while the swarm has no quorum."""

import re
import shutil
import sys
from contextlib import suppress
from dataclasses import dataclass
from urllib.request import urlopen

import pytest
import trio

from pyswarm._runtime.tls.registrar import Registrar
from pyswarm.errors import Cancelled
from support.documented import BLOCK, ROOT
from support.recipes import running, section
from support.recovery import SECRET, Note, replicas, write
from support.swarms import free_ports

pytestmark = pytest.mark.long


@dataclass
class Flag:
    enabled: bool


async def test_a_replica_with_state_starts_and_catches_up_but_one_without_waits(tmp_path):
    async with replicas(tmp_path, 3, wait_for_leader=False) as group:
        await write(group, "kept")
        await trio.sleep(1.5)  # a crashed replica knows the commits up to a second before
        await group.crash(0, 1, 2)
        shutil.rmtree(tmp_path / "2")
        group.launch(2)
        await group.start(0)
        async with group.running[0].objects(Note).cache(stale=True) as notes:
            assert notes == {"kept": Note("kept")}
            assert notes.stale_since is not None
            assert 2 not in group.running
            await group.start(1)
            await group.running[1].objects(Note).create("new", Note("new"))
            await group.until(lambda: "new" in notes and notes.stale_since is None)


@pytest.mark.release
@pytest.mark.skipif(sys.platform != "linux", reason="runs gunicorn")
async def test_the_gunicorn_recipe_migrates_once_and_restarts_without_a_quorum(
    tmp_path, monkeypatch
):
    pytest.importorskip("gunicorn")
    monkeypatch.setenv("SECRET", SECRET)
    monkeypatch.setenv("PYTHONUNBUFFERED", "1")
    heading = "Replicas with a migration, a cache and a scheduler"
    (program,) = BLOCK.findall(section(ROOT / "docs/how-to/frameworks.md", heading))
    port, own_port = free_ports(2)
    server = ["-m", "gunicorn", "app:app", "--bind", f"127.0.0.1:{port}", "--timeout", "120"]

    async def serves(answer):
        def ask():
            with suppress(OSError), urlopen(f"http://127.0.0.1:{port}", timeout=120) as response:
                return response.read()

        with trio.fail_after(120):
            while await trio.to_thread.run_sync(ask) != answer:  # noqa: ASYNC110
                await trio.sleep(0.1)

    async with replicas(None, 1, managers=1) as group:
        arguments = f'peers={group.addrs}, managers=1, listen_addr="127.0.0.1:{own_port}"'
        program, count = re.subn(r'peers="app.internal",\s+managers=3', arguments, program)
        assert count == 1
        (tmp_path / "app.py").write_text(program)
        flags = group.running[0].objects(Flag)
        await flags.create("dark-mode", Flag(True))
        with running(server, tmp_path):
            await serves(b"dark")
            assert (await flags.get("schema-42")).generation == 1
            await group.crash(0)
    with running(server, tmp_path):
        await serves(b"dark")


async def test_a_replica_asks_again_if_a_manager_stops_during_its_join(tmp_path, monkeypatch):
    begin, stops = Registrar._begin_join, [Cancelled("the node has stopped: crashed")]

    async def stop_once(*arguments):
        if stops:
            raise stops.pop()
        await begin(*arguments)

    monkeypatch.setattr(Registrar, "_begin_join", stop_once)
    async with replicas(tmp_path, 3) as group:
        await write(group, "kept")
        assert not stops and len(group.running) == 3

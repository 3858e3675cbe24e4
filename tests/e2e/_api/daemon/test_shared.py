"""``shared=True``: several users of one state directory, of which one runs the node."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import psutil
import pytest
import trio

import pyswarm
from pyswarm import Cluster, blocking
from pyswarm._api.control.frames import Frames, Op
from pyswarm._runtime import bootstrap
from pyswarm.storage import DirectoryInUse, MemoryDirectory
from support.documented import BLOCK, ROOT
from support.swarms import WAIT_S, executor, free_ports, until

pytestmark = pytest.mark.long


async def own(path: Path, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
    with trio.CancelScope() as scope:
        async with Cluster.open_or_init(path, shared=True, executor=executor()) as cluster:
            task_status.started((cluster, scope))
            await trio.sleep_forever()


async def test_a_call_without_an_answer_is_repeated_and_applied_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / ("a-path-that-is-too-long-for-a-socket" * 3)
    write = Frames.write

    async def exit_before_answering(self: Frames, frame: list[Any]) -> None:
        if frame[0] == Op.DONE and not owner.cancel_called:
            owner.cancel()
            await trio.sleep_forever()
        await write(self, frame)

    with trio.fail_after(WAIT_S):
        async with trio.open_nursery() as nursery:
            first, owner = await nursery.start(own, path)
            second, _ = await nursery.start(own, path)
            third, _ = await nursery.start(own, path)
            assert first.node_id == second.node_id == third.node_id
            service = await second.services.create("web", image="sleeper")
            events = second.events()
            await service.scale(2)
            await anext(events)

            monkeypatch.setattr(Frames, "write", exit_before_answering)
            secret = await second.secrets.create("password", b"once")  # not AlreadyExists
            assert owner.cancel_called
            assert [one.id for one in await third.secrets.list()] == [secret.id]
            await service.scale(3)
            assert len((await service.wait_converged()).tasks) == 3
            with pytest.raises(pyswarm.Unavailable):  # it must not end as if nothing was missed
                async for _ in events:
                    pass
            nursery.cancel_scope.cancel()


OWNER = """
import sys
from pyswarm.blocking import Cluster
cluster = Cluster.open_or_init(sys.argv[1], shared=True).start()
print(cluster.node_id, flush=True)
sys.stdin.read()
"""


def test_writes_continue_when_the_owner_is_killed(tmp_path: Path) -> None:
    command = [sys.executable, "-c", OWNER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        node_id = owner.stdout.readline().decode().strip()
        with blocking.Cluster.open_or_init(tmp_path, shared=True) as cluster:
            for number in range(20):
                if number == 10:
                    owner.kill()
                cluster.configs.create(f"config-{number}", b"x")
            assert (cluster.node_id, len(cluster.configs.list())) == (node_id, 20)


@pytest.mark.release
@pytest.mark.parametrize("preload", [True, False])
async def test_the_recipe_for_gunicorn_survives_its_owner(tmp_path: Path, preload: bool) -> None:
    pytest.importorskip("gunicorn")
    page = ROOT / "docs" / "how-to" / "frameworks.md"
    recipe = page.read_text().split("## Daemons and preloading")[1]
    (tmp_path / "app.py").write_text(BLOCK.findall(recipe)[0])
    (port,) = free_ports(1)
    command = shlex.split(re.findall(r"```sh\n(.*)", recipe)[0].replace("8000", str(port)))
    if not preload:
        command.remove("--preload")
    answers: list[list[bytes]] = []

    def owners() -> list[psutil.Process]:
        """Return the node's own process, which is no child of the server."""
        lock = str((tmp_path / "state" / "shared.lock").resolve())
        return [
            one
            for one in psutil.process_iter(["open_files"])
            if any(file.path == lock for file in one.info["open_files"] or ())
        ]

    def request() -> bool:
        try:
            with urlopen(f"http://127.0.0.1:{port}/", timeout=WAIT_S) as answer:
                answers.append(answer.read().split())
        except OSError:  # it is starting, or the killed worker took the connection
            return False
        return True

    env = os.environ | {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}  # for its socket
    with subprocess.Popen([sys.executable, "-m", *command], cwd=tmp_path, env=env) as server:
        try:
            for number in range(20):
                await until(request)
                if number == 10:
                    (owner,) = owners()
                    owner.kill()
        finally:
            server.terminate()
    await until(lambda: not owners())
    assert server.returncode == 0
    assert len({node_id for node_id, _ in answers}) == 1
    tokens = [int(token) for _, token in answers]
    assert tokens == sorted(set(tokens))


async def test_directory_of_an_unshared_node_raises_directory_in_use(tmp_path: Path) -> None:
    async with Cluster.open_or_init(tmp_path, executor=executor()):
        with pytest.raises(DirectoryInUse):
            await own(tmp_path)


def test_sharing_requires_a_state_directory_on_disk() -> None:
    with pytest.raises(pyswarm.InvalidArgument, match="state directory on disk"):
        Cluster.open_or_init(MemoryDirectory(), shared=True)


async def test_a_takeover_without_a_quorum_serves_stale_reads_and_outlasts_the_timeout(
    tmp_path: Path,
) -> None:
    peers, secret = [f"127.0.0.1:{port}" for port in free_ports(2)], pyswarm.new_secret()

    async def process(number: int, *, task_status: Any, **options: Any) -> None:
        options |= {"listen_addr": peers[number], "peers": peers, "secret": secret}
        async with Cluster.form(tmp_path / str(number), **options) as cluster:
            stop, stopped = trio.Event(), trio.Event()
            task_status.started((cluster, stop, stopped))
            await stop.wait()
        stopped.set()

    async def start(name: str, number: int, **options: Any) -> None:
        running[name] = await nursery.start(partial(process, number, **options))

    async def stop(name: str) -> None:
        running[name][1].set()
        await running[name][2].wait()

    running: dict[str, Any] = {}
    with trio.fail_after(WAIT_S):
        async with trio.open_nursery() as nursery:
            async with trio.open_nursery() as starting:
                starting.start_soon(partial(start, "owner", 0, shared=True))
                starting.start_soon(start, "peer", 1)
            await start("survivor", 0, shared=True, timeout=0.2)
            survivor = running["survivor"][0]
            await survivor.configs.create("colour", b"blue")
            await running["peer"][0].crash()
            await stop("peer")
            await stop("owner")

            assert not (await survivor.status()).leader_id
            assert [one.name for one in await survivor.configs.list(stale=True)] == ["colour"]
            with pytest.raises(pyswarm.Unavailable, match="has not started it within"):
                await start("newcomer", 0, shared=True, timeout=0.3)

            await start("peer", 1)
            await survivor.configs.create("size", b"large")
            nursery.cancel_scope.cancel()


def test_a_started_cluster_keeps_trying_to_take_over(tmp_path: Path, monkeypatch, caplog) -> None:
    async def fail_once(*_: Any) -> None:
        monkeypatch.undo()
        raise pyswarm.ResourceExhausted("too many open files")

    first, second = (blocking.Cluster.open_or_init(tmp_path, shared=True) for _ in range(2))
    with first, second:
        first.configs.create("before", b"1")
        monkeypatch.setattr(bootstrap, "reopen_disk", fail_once)
        first.close()
        assert [one.name for one in second.configs.list()] == ["before"]
    assert "shared.takeover-failed" in caplog.text


POOL = """
import multiprocessing, sys
from pyswarm.blocking import Cluster

options = dict(own_process=sys.argv[1] == "True", listen_addr="127.0.0.1:0")
cluster = Cluster.open_or_init("state", shared=True, **options).start()

def count_nodes(_):
    return len(cluster.nodes.list())

if __name__ == "__main__":
    with multiprocessing.get_context("forkserver").Pool(1) as pool:
        assert pool.map(count_nodes, [0]) == [1]
    cluster.close()
"""


@pytest.mark.parametrize("own_process", [False, True])
def test_the_workers_of_a_fork_server_share_the_node_in_its_place(tmp_path, own_process):
    (tmp_path / "main.py").write_text(POOL)
    command = [sys.executable, "main.py", str(own_process)]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=WAIT_S)

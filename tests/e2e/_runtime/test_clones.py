"""Two nodes with one state directory are reported, and a node that has moved is not."""

import shutil
from collections import Counter
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from pyswarm import Cluster
from pyswarm._runtime.tls.clones import Clones
from pyswarm.errors import DuplicateIdentity
from pyswarm.executors import CallableExecutor

COPY = "copy", "127.0.0.3"


async def clone_reports(manager):
    return [one.message for one in (await manager.health()).problems if one.code == "node-cloned"]


@pytest.mark.parametrize("original_runs", [True, False])
async def test_a_copy_gets_tasks_only_if_the_original_has_stopped(
    tmp_path, monkeypatch, original_runs
):
    monkeypatch.setattr("pyswarm._api.sdk.backends.local.startup.CHECK_EVERY_S", 0.1)
    starts = Counter()

    def options(name, host):
        async def serve(task):
            starts[name] += 1
            await trio.sleep_forever()

        executor = CallableExecutor({"app": serve}, hostname=name)
        return {"state_dir": tmp_path / name, "listen_addr": f"{host}:0", "executor": executor}

    async def run(name, host, task_status=trio.TASK_STATUS_IGNORED):
        async with Cluster.open(**options(name, host)):
            task_status.started()
            await trio.sleep_forever()

    async with Cluster.init(**options("manager", "127.0.0.1")) as manager:
        token = await manager.join_token("worker")
        async with Cluster.join(manager.addr, token, **options("original", "127.0.0.2")):
            pass
        shutil.copytree(tmp_path / "original", tmp_path / "copy")
        async with trio.open_nursery() as nursery:
            await nursery.start(run, *(("original", "127.0.0.2") if original_runs else COPY))
            web = await manager.services.create(
                "web", image="app", constraints=["node.role==worker"]
            )
            await web.wait_converged(timeout=60, check=False)
            if original_runs:
                nursery.start_soon(run, *COPY)
                with trio.fail_after(60):
                    while not (reports := await clone_reports(manager)):  # noqa: ASYNC110
                        await trio.sleep(0.05)
                assert "127.0.0.2:" in reports[0] and "127.0.0.3:" in reports[0]
            await web.scale(2)
            with trio.fail_after(60):
                while starts.total() < 2:  # noqa: ASYNC110
                    await trio.sleep(0.05)
            assert starts == {"original" if original_runs else "copy": 2}
            assert bool(await clone_reports(manager)) is original_runs
            nursery.cancel_scope.cancel()


async def test_a_copy_of_a_manager_starts_only_if_the_original_has_stopped(tmp_path, monkeypatch):
    original, copy = tmp_path / "original", tmp_path / "copy"
    async with Cluster.init(state_dir=original, listen_addr="127.0.0.2:0") as manager:
        options = {"listen_addr": "127.0.0.3:0", "advertise_addr": manager.addr}
    shutil.copytree(original, copy)
    async with Cluster.open(original):
        monkeypatch.setattr(
            "pyswarm._io.net.addresses._can_listen_at", lambda host: host != "127.0.0.2"
        )
        with pytest.raises(DuplicateIdentity, match=rf"host \(127.*runs at {manager.addr}"):
            async with Cluster.open(copy, **options):
                pass
    async with Cluster.open(copy, **options) as moved:
        assert moved.node_id == manager.node_id


@pytest.mark.virtual_time
@pytest.mark.parametrize("advertised", ["192.0.2.2:2377", "192.0.2.3:2377"])
@pytest.mark.parametrize(("signs_of_life", "is_clone"), [(0, False), (1, False), (2, True)])
async def test_an_open_connection_counts_only_if_it_answers(advertised, signs_of_life, is_clone):
    """A host that has lost its power closes no connection, and its last message may arrive late."""
    old, new = Mock(dialed=False, last_received_at=0), Mock(run=AsyncMock())
    old.hello.addr, new.hello.addr, old.channel.failure = "192.0.2.2:2377", advertised, None
    old.channel.sock.getpeername.return_value = "192.0.2.2", 1
    new.channel.sock.getpeername.return_value = "192.0.2.3", 1

    def probe():
        old.last_received_at = min(old.last_received_at + 1, signs_of_life)

    old.probe, clones = probe, Clones()
    clones.name_in_session = lambda node_id: "worker"
    assert await clones.refuse(new, old) is is_clone and bool(clones.problems()) is is_clone
    await trio.sleep(61)
    assert not clones.problems()

"""A node with few open files keeps enough for its own work."""

from __future__ import annotations

import resource
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
import trio.testing

from pyswarm import Cluster, Daemon, ResourceExhausted
from pyswarm._io.net.unix_sockets import connect_unix
from pyswarm.executors.process.executor import ProcessExecutor
from support.swarms import WAIT_S, one_node, until

pytestmark = pytest.mark.long


@asynccontextmanager
async def daemon_with(soft, hard, folder):
    """Yield a daemon's process and its control socket."""
    command = [sys.executable, "-m", "pyswarm", "daemon", "--state-dir", str(folder)]
    process = await trio.lowlevel.open_process(
        command,
        stderr=subprocess.DEVNULL,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard)),
    )
    try:
        with trio.fail_after(WAIT_S):
            await until((folder / "control.api").exists)
            async with Daemon.connect(folder / "control.sock") as daemon:
                await daemon.init(listen_addr="127.0.0.1:0")
            yield process, folder / "control.sock"
    finally:
        process.terminate()
        with trio.CancelScope(shield=True):
            await process.wait()


async def test_a_daemon_raises_its_limit_and_its_tasks_keep_the_original(tmp_path):
    async with daemon_with(256, 512, tmp_path) as (process, socket):
        assert resource.prlimit(process.pid, resource.RLIMIT_NOFILE) == (512, 512)
        async with Cluster.connect(socket) as cluster:
            assert (await cluster.run(["sh", "-c", "ulimit -n"])).stdout == "256\n"


async def test_followers_and_clients_leave_files_for_a_job(tmp_path):
    async with daemon_with(384, 384, tmp_path) as (_, socket), AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(Cluster.connect(socket))
        command = ["sh", "-c", "echo up; exec sleep 600"]
        web = await cluster.services.create("web", command=command, stop_grace_period=0.1)
        await web.wait_converged(check=True)
        with pytest.raises(ResourceExhausted, match="384 open files"):
            for followers in range(384):  # noqa: B007
                await anext(await stack.enter_async_context(web.logs(follow=True)))
        assert followers > 250
        with pytest.raises(ResourceExhausted, match="384 open files"):
            for _ in range(384):
                await stack.enter_async_context(Cluster.connect(socket))
        assert (await cluster.run(["echo", "result"])).stdout == "result\n"


async def test_tasks_wait_before_they_take_the_files_of_the_nodes_disk(tmp_path):
    async with daemon_with(64, 64, tmp_path) as (_, socket), Cluster.connect(socket) as cluster:
        many = await cluster.services.create(
            "many", command=["sleep", "600"], replicas=64, stop_grace_period=0.1
        )

        async def is_told():
            return any("limit of 64 open files" in task.err for task in await many.tasks())

        await until(is_told)
        assert (await cluster.status()).limits_reached["open files"]
        async with Daemon.connect(tmp_path):  # a state directory stands for its socket
            await many.remove()
        assert (await cluster.run(["echo", "result"])).stdout == "result\n"


async def test_a_client_waits_while_the_backlog_of_a_socket_is_full(tmp_path):
    with trio.socket.socket(trio.socket.AF_UNIX) as listener:
        await listener.bind(path := str(tmp_path / "s"))
        listener.listen(0)
        async with await connect_unix(path), trio.open_nursery() as nursery:

            async def connect():
                async with await connect_unix(path) as stream:
                    await stream.send_all(b"second")

            nursery.start_soon(connect)
            await trio.testing.wait_all_tasks_blocked()
            with (await listener.accept())[0], (await listener.accept())[0] as second:
                assert await second.recv(9) == b"second"


async def test_the_processes_of_many_tasks_start_in_turns(monkeypatch):
    monkeypatch.setattr("os.cpu_count", lambda: 2)
    monkeypatch.setattr("pyswarm.executors.process.executor.START_TURN_S", WAIT_S)
    start, started, most = ProcessExecutor._start_supervised, [], 0

    async def count(self, *args):
        nonlocal most
        started.append(process := await start(self, *args))
        most = max(most, sum(not one._started.is_set() for one in started))
        return process

    monkeypatch.setattr(ProcessExecutor, "_start_supervised", count)
    async with one_node(executor=ProcessExecutor()) as cluster:
        options = {"command": ["sleep", "600"], "stop_grace_period": 0.1}
        await (await cluster.services.create("web", replicas=20, **options)).wait_converged()
    assert len(started) == 20 and most <= 2

"""``task.run`` runs a command once in a task on any node, and ends it with its caller."""

import logging
import os
from contextlib import asynccontextmanager

import attrs
import pytest
import trio

from pyswarm import (
    CallableExecutor,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    LeaseLost,
    Unavailable,
    Unimplemented,
)
from pyswarm._runtime import log_broker
from pyswarm.testing import LocalSwarm
from support.swarms import until

ON_WORKER = {"constraints": ["node.role==worker"], "stop_grace_period": 0}


@pytest.mark.long
@pytest.mark.parametrize("role", ["manager", "worker"])
async def test_a_command_runs_in_a_process_task(role, tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "pyswarm")
    monkeypatch.setattr("pyswarm._api.sdk.workloads.completed_runs.OUTPUT_BYTES_MAX", 100_000)
    async with LocalSwarm(1, 1, executor="process", heartbeat_period=60) as swarm:
        keywords = {"env": {"MODE": "live"}, "constraints": [f"node.role=={role}"]}
        web = await swarm["node-1"].services.create("web", command="sleep 600", **keywords)
        await web.wait_converged()
        (task,) = await web.running()

        done = await task.run(["sh", "-c", "echo $MODE; printf hunter2 >&2; exit 3"])
        assert (done.exit_code, done.stdout, done.stderr) == (3, "live\n", "hunter2")
        assert done.node == ("node-2" if role == "worker" else "node-1")
        assert "program=sh caller=python on node-1" in caplog.text
        assert "hunter2" not in caplog.text
        assert (await task.run("no-such-program")).exit_code == 127

        done = await task.run("seq 500000")
        assert done.stdout_truncated
        assert done.stdout_tail.split() == [str(n) for n in range(500_001 - 100_000 // 7, 500_001)]

        file = tmp_path / "pids"
        child = f"env -i sleep 600 & echo $! >> {file}"
        daemon = f"setsid sh -c 'sleep 600 & echo $!' >> {file}"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(task.run, ["sh", "-c", f"{daemon}; {child}; wait"])
            await until(lambda: file.exists() and len(file.read_text().split()) == 2)
            nursery.cancel_scope.cancel()
        paths = [f"/proc/{pid}" for pid in file.read_text().split()]
        await until(lambda: not any(map(os.path.exists, paths)))
        assert [one.id for one in await web.running()] == [task.id]


async def idle(task):
    await trio.sleep_forever()


@attrs.define
class Sleep:
    """A command in virtual time."""

    until: float
    pid: int = 0
    exit_code: int | None = None
    is_closed: bool = False

    async def read(self):
        await trio.sleep_until(self.until)
        self.exit_code = 0

    async def wait(self):
        return 0

    def close(self):
        self.is_closed = True


@asynccontextmanager
async def remote_task():
    runs = []

    class Executor(CallableExecutor):
        async def execute(self, task_id, command):
            if command.argv[0] != "sleep":
                raise FailedPrecondition("there is no shell")
            runs.append(Sleep(trio.current_time() + float(command.argv[1])))
            return runs[-1]

    options = {"executor": lambda name: Executor({"idle": idle}), "heartbeat_period": 60}
    async with LocalSwarm(1, 1, virtual_time=True, **options) as swarm:
        web = await swarm["node-1"].services.create("web", image="idle", **ON_WORKER)
        await web.wait_converged()
        yield swarm, (await web.running())[0], runs


@pytest.mark.parametrize("lost", [1, 2, 3])
async def test_a_lost_response_does_not_repeat_the_command(lost, monkeypatch):
    take, responses = log_broker.LogBroker._take, []

    def lose_one(self, sender, addr, message):
        if isinstance(message, log_broker.LogsResponse):
            responses.append(message)
            if len(responses) == lost:
                return
        take(self, sender, addr, message)

    monkeypatch.setattr(log_broker.LogBroker, "_take", lose_one)
    async with remote_task() as (_, task, runs):
        assert (await task.run("sleep 7")).exit_code == 0
    assert len(runs) == 1


async def test_a_restart_of_the_node_does_not_repeat_the_command():
    async with remote_task() as (swarm, task, runs), trio.open_nursery() as nursery:

        @nursery.start_soon
        async def restart():
            await trio.sleep(1)
            await swarm.restart(await swarm.crash("node-2"))

        with pytest.raises(Unavailable, match="result of sleep is unknown"):
            await task.run("sleep 60")
    assert len(runs) == 1


@pytest.mark.parametrize("is_cut_off", [False, True])
async def test_a_command_ends_when_its_caller_goes(is_cut_off):
    async with remote_task() as (swarm, task, runs), trio.open_nursery() as nursery:

        @nursery.start_soon
        async def cut():
            await trio.sleep(1)
            if is_cut_off:
                swarm.network.isolate("node-2")

        with pytest.raises(DeadlineExceeded):
            await task.run("sleep 600", timeout=2)
        await swarm.advance(40 if is_cut_off else 1)
        assert runs[0].is_closed


async def test_a_refused_command_does_not_start():
    async with remote_task() as (swarm, task, runs):
        for command in ([], ["a\0"], ["\udcff"], ["x" * 200_000]):
            with pytest.raises(InvalidArgument):
                await task.run(command)
        async with swarm["node-1"].lock("deploy") as lease:
            fenced = await lease.cluster.tasks.get(task.id)
        with pytest.raises(LeaseLost):
            await fenced.run("sleep 1")
        await (await swarm["node-1"].services.get("web")).update(force=True)
        await swarm.advance(5)
        with pytest.raises(FailedPrecondition, match="is shutdown"):
            await task.run("sleep 1")
        assert runs == []


async def test_a_function_task_runs_no_commands():
    async with LocalSwarm(1, 0, images={"idle": idle}, virtual_time=True) as swarm:
        web = await swarm["node-1"].services.create("web", image="idle")
        await web.wait_converged()
        with pytest.raises(Unimplemented, match="cannot run commands"):
            await (await web.running())[0].run("true")


async def test_only_the_end_of_a_long_output_is_kept(monkeypatch):
    chunks = iter([("stdout", b"one\ntwo\nthree\n"), ("stderr", b"0123456789")])

    async def read(command):
        command.exit_code = 0
        return next(chunks, None)

    monkeypatch.setattr(Sleep, "read", read)
    monkeypatch.setattr("pyswarm._api.sdk.workloads.completed_runs.OUTPUT_BYTES_MAX", 8)
    async with remote_task() as (_, task, _):
        done = await task.run("sleep 0")
    assert (done.stdout_tail, done.stdout_truncated) == ("three\n", True)
    assert (done.stderr_tail, done.stderr_truncated) == ("23456789", True)

"""The callable executor: exceptions, return values, blocking functions and many tasks."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import attrs
import pytest
import trio
import trio.lowlevel

from pyswarm._core.agent import Exited, TaskContext, TaskFailed
from pyswarm.executors import CallableExecutor
from pyswarm.executors.function import LOG_LINES_MAX, TaskFunction, TaskLog
from pyswarm.model.specs import ContainerSpec
from pyswarm.testing.executors import Bench, CallableBehaviours

pytestmark = pytest.mark.long

BOTH = pytest.mark.parametrize("own_thread", [True, False], ids=["own-thread", "host-loop"])


@asynccontextmanager
async def open_bench(function: TaskFunction, own_thread: bool = True) -> AsyncIterator[Bench]:
    images = {"f": function}
    async with CallableExecutor(images, own_thread=own_thread) as executor:
        yield Bench(executor, CallableBehaviours())


F = ContainerSpec(image="f")


@BOTH
async def test_an_exception_ends_its_task_with_a_traceback_in_the_log(own_thread: bool) -> None:
    async def function(task: TaskContext) -> None:
        task.log("before")
        await trio.lowlevel.checkpoint()
        raise ValueError(f"wrong in {task.name}")

    async with open_bench(function, own_thread) as bench:
        id = await bench.start(F)
        assert await bench.executor.wait(id) == Exited(1, "ValueError")
        lines = [(line.stream, line.data.decode()) async for line in bench.executor.logs(id)]
        assert lines[0] == ("stdout", "before")
        assert lines[1] == ("stderr", "Traceback (most recent call last):")
        assert lines[-1] == ("stderr", f"ValueError: wrong in bench.1.{id}")


@BOTH
async def test_exception_group_fails_the_task(own_thread: bool) -> None:
    async def fail() -> None:
        raise KeyError("inner")

    async def function(task: TaskContext) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail)
            nursery.start_soon(trio.sleep_forever)

    async with open_bench(function, own_thread) as bench:
        id = await bench.start(F)
        assert await bench.executor.wait(id) == Exited(1, "ExceptionGroup")


@pytest.mark.parametrize(
    ("result", "code"),
    [
        *[(None, 0), (0, 0), (3, 3), (257, 1), (True, 0), ("text", 0)],
        *[(SystemExit(4), 4), (SystemExit(), 0), (SystemExit("why"), 1)],
    ],
    ids=repr,
)
async def test_return_value_becomes_the_exit_code(result: object, code: int) -> None:
    async def function(task: TaskContext) -> object:
        await trio.lowlevel.checkpoint()
        if isinstance(result, BaseException):
            raise result
        return result

    async with open_bench(function) as bench:
        assert (await bench.executor.wait(await bench.start(F))).code == code


@BOTH
async def test_stopping_cancels_and_leaves_time_to_clean_up(own_thread: bool) -> None:
    async def function(task: TaskContext) -> None:
        try:
            task.log("ready")
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.lowlevel.checkpoint()
                task.log("cleaned up")

    async with open_bench(function, own_thread) as bench:
        id = await bench.start(F, grace=1000.0)
        await bench.line(id, "ready")
        await bench.executor.shutdown(id)
        assert (await bench.executor.wait(id)).code == 143
        assert [line.data async for line in bench.executor.logs(id)][-1] == b"cleaned up"


@BOTH
async def test_task_stopped_before_it_runs_exits_with_143(own_thread: bool) -> None:
    began = []

    async def function(task: TaskContext) -> None:
        began.append(task.id)
        await trio.sleep_forever()

    async with open_bench(function, own_thread) as bench:
        id = await bench.start(F)
        await bench.executor.shutdown(id)
        assert (await bench.executor.wait(id)).code == 143


async def test_blocking_function_does_not_block_the_host_loop() -> None:
    release = threading.Event()

    async def function(task: TaskContext) -> None:
        release.wait()
        await trio.lowlevel.checkpoint()

    async with open_bench(function) as bench:
        id = await bench.start(F)
        for _ in range(100):  # the host's loop goes on
            await trio.lowlevel.checkpoint()
        release.set()
        assert (await bench.executor.wait(id)).code == 0


async def test_function_receives_arguments_secrets_and_configs() -> None:
    seen: list[TaskContext] = []

    async def function(task: TaskContext) -> None:
        await trio.lowlevel.checkpoint()
        seen.append(task)

    async with open_bench(function) as bench:
        await bench.run(ContainerSpec(image="f:latest", args=("a", "b")), env=("K=v",))
    (task,) = seen
    assert (task.args, task.env["K"], task.service_name, task.slot) == (("a", "b"), "v", "bench", 1)
    assert (task.node_id, task.hostname) == ("node1", "host1")


async def test_registering_a_function_again_replaces_it() -> None:
    async def one(task: TaskContext) -> None:
        await trio.lowlevel.checkpoint()
        task.log("one")

    async def two(task: TaskContext) -> None:
        await trio.lowlevel.checkpoint()
        task.log("two")

    async with open_bench(one) as bench:
        assert await bench.run(F) == ["one"]
        assert isinstance(bench.executor, CallableExecutor)
        bench.executor.register("f", two)
        assert await bench.run(F) == ["two"]


async def test_a_log_is_bounded() -> None:
    async def function(task: TaskContext) -> None:
        await trio.lowlevel.checkpoint()
        for number in range(LOG_LINES_MAX + 5):
            task.log(str(number))

    async with open_bench(function) as bench:
        lines = await bench.run(F)
        assert (len(lines), lines[0]) == (LOG_LINES_MAX, "5")


async def test_thousand_tasks_start_and_stop() -> None:
    async def function(task: TaskContext) -> int:
        await trio.sleep_forever()
        return 1

    async with open_bench(function) as bench:
        ids = [await bench.start(F) for _ in range(1000)]
        async with trio.open_nursery() as nursery:
            for id in ids:
                nursery.start_soon(bench.executor.shutdown, id)
        assert {(await bench.executor.wait(id)).code for id in ids} == {143}


async def test_closed_executor_rejects_new_tasks() -> None:
    async with open_bench(CallableBehaviours().images()["runs"]) as bench:
        await bench.executor.aclose()
        with pytest.raises(TaskFailed, match="closed"):
            await bench.executor.prepare(bench.task(attrs.evolve(F, args=("x",))))


async def test_killing_cancels_everything() -> None:
    async def function(task: TaskContext) -> None:
        task.log("ready")
        await trio.sleep_forever()

    async with open_bench(function) as bench:
        id = await bench.start(F)
        await bench.line(id, "ready")
        assert isinstance(bench.executor, CallableExecutor)
        bench.executor.kill()
        assert (await bench.executor.wait(id)).code == 143


def test_only_a_newline_ends_a_log_line() -> None:
    log = TaskLog()
    log.write("10%\r20%\x0c\u2028done\n\nnext\n")
    assert [line.data.decode() for line in log.read(0)[0]] == ["10%\r20%\x0c\u2028done", "", "next"]
    log.write("€" * 400_000)  # more than the whole log holds: its end stays
    assert set(log.read(0)[0][-1].data.decode()) == {"€"}

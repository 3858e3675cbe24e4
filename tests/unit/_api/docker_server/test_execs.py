"""Exec instances on a node: running them, their expiry and their limit."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from pyswarm._api.docker_server.execs import NEEDED_S, REMEMBERED, RETENTION_S, RUNNING, Execs
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.operations import RunExec
from pyswarm.errors import ResourceExhausted, Unimplemented
from pyswarm.executors.process.execution import CommandFailed
from pyswarm.model.engine import Command
from support.limits import lower

WISH = Command(argv=("x",), tty=True, stdin=True, stdout=True)


class Execution:
    """A command that writes one thing, and ends when it is told to."""

    def __init__(self) -> None:
        self.pid = 7
        self.exit_code: int | None = None
        self.fed: list[bytes] = []
        self.is_closed = False
        self.output: Iterator[tuple[str, bytes]] = iter([("stdout", b"hi")])

    async def read(self) -> tuple[str, bytes] | None:
        return next(self.output, None)

    async def feed(self, data: bytes) -> None:
        self.fed.append(data)

    def close(self) -> None:
        self.is_closed = True


class ExecHarness:
    """An executor and a clock, and the commands between them."""

    def __init__(self) -> None:
        self.now = 0.0
        self.failure: Exception | None = None
        self.begun: list[tuple[str, Command]] = []
        self.executions: list[Execution] = []
        clock: Any = SimpleNamespace(monotonic=lambda: self.now)
        ids = count()
        self.reached: list[str] = []
        self.execs = Execs(
            lambda: self,
            clock,
            lambda size: next(ids).to_bytes(size, "big"),
            lambda event, level, fields: self.reached.append(fields["limit"]),
        )

    async def execute(self, task_id: str, command: Command) -> Execution:
        if self.failure is not None:
            raise self.failure
        self.begun.append((task_id, command))
        self.executions.append(Execution())
        return self.executions[-1]

    def create(self) -> str:
        return self.execs.create("t1", "c1", WISH)


async def test_attached_exec_runs_with_its_streams() -> None:
    harness = ExecHarness()
    id = harness.create()
    running = harness.execs.run(RunExec(id, (24, 80)))
    shown = harness.execs.show(id)
    assert shown is not None and shown.is_running and not harness.begun
    output = await anext(running)
    assert (output.stream, output.data) == ("stdout", b"hi")
    [(task_id, command)] = harness.begun
    assert (task_id, command.argv, command.tty, command.size) == ("t1", ("x",), True, (24, 80))
    await running.feed(b"in")
    [execution] = harness.executions
    assert execution.fed == [b"in"]
    execution.exit_code = 3
    with pytest.raises(StopAsyncIteration):
        await anext(running)
    await running.aclose()
    shown = harness.execs.show(id)
    assert shown is not None and not shown.is_running and execution.is_closed
    assert (shown.exit_code, shown.pid, shown.container_id) == (3, 7, "c1")


async def test_start_failure_is_written_to_the_output() -> None:
    harness = ExecHarness()
    harness.failure = CommandFailed("no such thing", 127)
    id = harness.create()
    running = harness.execs.run(RunExec(id))
    assert (await anext(running)).data == b"no such thing\r\n"
    await running.feed(b"nobody's")
    with pytest.raises(StopAsyncIteration):
        await anext(running)
    await running.aclose()
    shown = harness.execs.show(id)
    assert shown is not None and shown.exit_code == 127


async def test_client_disconnect_before_start_gives_exit_code_126() -> None:
    harness = ExecHarness()
    id = harness.create()
    await harness.execs.run(RunExec(id)).aclose()
    shown = harness.execs.show(id)
    assert shown is not None and shown.exit_code == 126


async def test_detached_exec_runs_without_streams() -> None:
    harness = ExecHarness()
    id = harness.create()
    await harness.execs.start(id)
    _, command = harness.begun[0]
    assert (command.tty, command.stdin, command.stdout) == (False, False, False)
    harness.failure = CommandFailed("no such thing")
    with pytest.raises(Refused, match="no such thing"):
        await harness.execs.start(harness.create())


async def test_unused_and_finished_execs_expire() -> None:
    harness = ExecHarness()
    never, runs, ended = harness.create(), harness.create(), harness.create()
    await harness.execs.start(runs)
    await harness.execs.start(ended)
    harness.now += RETENTION_S - 1
    assert harness.execs.show(never) is not None
    harness.executions[1].exit_code = 0
    harness.now += 1
    assert harness.execs.show(never) is None and harness.execs.show(runs) is not None
    assert harness.execs.show(ended) is not None  # it was still running a second ago
    harness.now += RETENTION_S
    assert harness.execs.show(ended) is None and harness.execs.show(runs) is not None


async def test_running_execs_are_limited_and_displace_no_other() -> None:
    harness = ExecHarness()
    first = harness.create()
    for _ in range(RUNNING.maximum):
        await harness.execs.start(harness.create())
    with pytest.raises(ResourceExhausted, match=RUNNING.quantity):
        harness.create()
    assert harness.execs.show(first) is not None
    assert harness.reached == [RUNNING.quantity]


def test_an_exec_is_not_forgotten_before_its_client_could_start_it(monkeypatch) -> None:
    lower(monkeypatch, REMEMBERED, 3)
    harness = ExecHarness()
    first, second, _ = (harness.create() for _ in range(3))
    with pytest.raises(ResourceExhausted, match=REMEMBERED.quantity):
        harness.create()
    assert harness.execs.show(first) is not None
    harness.now += NEEDED_S
    harness.create()
    assert harness.execs.show(first) is None and harness.execs.show(second) is not None


def test_exec_is_unimplemented_for_non_process_tasks() -> None:
    clock: Any = SimpleNamespace(monotonic=lambda: 0.0)
    execs = Execs(object, clock, bytes, print)
    with pytest.raises(Unimplemented):
        execs.create("t1", "c1", WISH)


async def test_cancellation_during_start_gives_exit_code_126() -> None:
    harness = ExecHarness()
    id = harness.create()

    async def never(task_id: str, command: Command) -> None:
        await trio.sleep_forever()

    harness.execute = never  # type: ignore[method-assign, assignment]
    running = harness.execs.run(RunExec(id))
    with trio.CancelScope() as scope:
        scope.cancel()
        await anext(running)
    await running.aclose()
    shown = harness.execs.show(id)
    assert shown is not None and shown.exit_code == 126

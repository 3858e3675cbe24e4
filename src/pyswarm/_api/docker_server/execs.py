"""Stores the commands that clients run beside tasks of this node (``docker exec``), by id.

A command is created and then started once. Its record is deleted a few minutes after the command
ends, or after its creation if it never starts. If there are too many records, the oldest is deleted
sooner, but not while its client may still need it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Self

import attrs
import trio

from pyswarm._base.env import Clock, Entropy
from pyswarm._core.agent import Executor, TaskFailed
from pyswarm._core.agent.abilities import Execution, RunsCommands
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.local import Exec, ExecOutput
from pyswarm._core.docker_api.operations import RunExec
from pyswarm.errors import SwarmError, Unimplemented
from pyswarm.executors.process.execution import CANNOT_RUN
from pyswarm.model.engine import Command
from pyswarm.model.rules.limits import Limit, Observe

ID_BYTES = 32
RUNNING = Limit("commands of `docker exec` that run", 256, "run fewer at a time")
REMEMBERED = Limit("commands of `docker exec` that are remembered", 4096, "start fewer per second")
NEEDED_S = 10.0  # the time in which a client starts its command, or asks for the exit code
# Clients ask for the exit code at once; Docker forgets within a few minutes, too.
RETENTION_S = 600.0


@attrs.define(eq=False)
class _ExecRecord:
    stored: Exec  # its exit code is only that of a command that could not start
    idle_since: float  # when it was created, or was seen to be over
    execution: Execution | None = None

    @property
    def is_running(self) -> bool:
        if self.execution is None:
            return self.stored.is_running
        return self.execution.exit_code is None

    @property
    def state(self) -> Exec:
        if self.execution is None:
            return self.stored
        return attrs.evolve(self.stored, exit_code=self.execution.exit_code, pid=self.execution.pid)


class Execs:
    """All commands. ``executor`` runs them, if it can; ``entropy`` creates ids."""

    def __init__(
        self, executor: Callable[[], Executor], clock: Clock, entropy: Entropy, observe: Observe
    ) -> None:
        self._observe = observe
        self._executor = executor
        self._clock = clock
        self._entropy = entropy
        self._records: dict[str, _ExecRecord] = {}

    def create(self, task_id: str, container_id: str, command: Command) -> str:
        """Create a command; return its id. Raises ``Unimplemented`` if tasks are not processes."""
        self._command_executor()
        self._expire_records()
        self._make_room()
        id = self._entropy(ID_BYTES).hex()
        created = Exec(id=id, task_id=task_id, container_id=container_id, command=command)
        self._records[id] = _ExecRecord(created, self._clock.monotonic())
        return id

    def show(self, id: str) -> Exec | None:
        """Return a command's state; None if it is unknown or forgotten."""
        self._expire_records()
        return self._records[id].state if id in self._records else None

    async def start(self, id: str) -> None:
        """Start a command without attached streams. Raises ``Refused``."""
        record = self._mark_started(id)
        try:
            await self._launch(record, tty=False, stdin=False, stdout=False, stderr=False)
        except TaskFailed as problem:
            if not problem.exit_code:
                raise
            raise Refused(400, problem.message) from None

    def run(self, operation: RunExec) -> ExecStreams:
        """Start a command with attached streams, and return them."""
        record = self._mark_started(operation.exec_id)
        size = operation.size if all(operation.size) else record.stored.command.size
        return ExecStreams(record, lambda: self._launch(record, size=size))

    def resize(self, id: str, rows: int, columns: int) -> None:
        """Resize the terminal."""
        execution = self._records[id].execution
        if execution is not None:
            execution.resize(rows, columns)

    # -- helpers

    def _command_executor(self) -> RunsCommands:
        executor = self._executor()
        if not isinstance(executor, RunsCommands):
            raise Unimplemented("exec: tasks of this node are not processes")
        return executor

    def _mark_started(self, id: str) -> _ExecRecord:
        record = self._records[id]
        record.stored = attrs.evolve(record.stored, has_started=True)
        return record

    async def _launch(self, record: _ExecRecord, **changes: Any) -> None:
        task_id, command = record.stored.task_id, attrs.evolve(record.stored.command, **changes)
        try:
            record.execution = await self._command_executor().execute(task_id, command)
        except BaseException as problem:
            code = problem.exit_code if isinstance(problem, TaskFailed) else 0
            record.stored = attrs.evolve(record.stored, exit_code=code or CANNOT_RUN)
            raise

    def _expire_records(self) -> None:
        now = self._clock.monotonic()
        for id, record in list(self._records.items()):
            if record.is_running:
                record.idle_since = now
            elif record.idle_since + RETENTION_S <= now:
                del self._records[id]

    def _make_room(self) -> None:
        """Raises ``ResourceExhausted`` if no further command can be created."""
        idle = [id for id, record in self._records.items() if not record.is_running]
        if len(self._records) - len(idle) >= RUNNING.maximum:
            RUNNING.reached(self._observe)
            raise RUNNING.exhausted("this node")
        if len(self._records) >= REMEMBERED.maximum:
            oldest = min(idle, key=lambda id: self._records[id].idle_since)
            if self._records[oldest].idle_since + NEEDED_S > self._clock.monotonic():
                REMEMBERED.reached(self._observe)
                raise REMEMBERED.exhausted("this node")
            del self._records[oldest]


class ExecStreams:
    """The streams of a command: an asynchronous iterator over its output, which accepts input."""

    def __init__(self, record: _ExecRecord, launch: Callable[[], Awaitable[None]]) -> None:
        self._record = record
        self._launch = launch
        self._launched = trio.Event()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ExecOutput:
        if not self._launched.is_set():
            try:
                await self._launch()
            except SwarmError as problem:
                return ExecOutput("stdout", f"{problem.message}\r\n".encode())
            finally:
                self._launched.set()
        output = None if self._record.execution is None else await self._record.execution.read()
        if output is None:
            raise StopAsyncIteration
        return ExecOutput(*output)

    async def feed(self, data: bytes) -> None:
        """Write input as fast as the command reads it; b"" closes the input."""
        await self._launched.wait()
        if self._record.execution is not None:
            await self._record.execution.feed(data)

    async def aclose(self) -> None:
        """Close the streams. The command may continue, unless it never started."""
        if self._record.execution is not None:
            self._record.execution.close()
        elif self._record.stored.exit_code is None:
            self._record.stored = attrs.evolve(self._record.stored, exit_code=CANNOT_RUN)

"""Runs the command of ``task.run`` through an executor, and kills it if its caller goes.

As with ``docker exec``, closing an execution's streams does not end it, and engines have no request
that would. The node therefore kills the processes itself if it can, and otherwise from within the
task. A variable in their environment identifies them, also if they have become daemons.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import trio

from pyswarm._base.env import system_entropy
from pyswarm._core.agent.abilities import Execution, RunsCommands
from pyswarm.errors import SwarmError, Unimplemented
from pyswarm.model.engine import Command

logger: logging.Logger = logging.getLogger("pyswarm.executor")

START_S = 20.0  # a start is not interrupted before this, since the command would be left behind
KILL_S = 3.0  # how long each way of killing a command may take

_KILL_MARKED = 'for p in /proc/[0-9]*; do grep -qs "$0" $p/environ && kill -9 ${p#/proc/}; done'


@asynccontextmanager
async def running_command(
    executor: object, task_id: str, container_id: str, argv: Sequence[str]
) -> AsyncIterator[Execution]:
    """Run a command in a task for at most the duration of the block."""
    if not isinstance(executor, RunsCommands):
        raise Unimplemented(
            f"the task's executor, {type(executor).__name__}, cannot run commands",
            hint="run the service as processes or containers",
        )
    mark = f"PYSWARM_COMMAND_ID={system_entropy(8).hex()}"
    command = Command(argv=tuple(argv), env=(mark,), stdout=True, stderr=True)
    with trio.fail_after(START_S, shield=True):
        execution = await executor.execute(task_id, command)
    with closing(execution):
        try:
            yield execution
        finally:
            if execution.exit_code is None and _is_on_this_host(execution, container_id):
                _kill_with_descendants(execution.pid, mark)
                with trio.move_on_after(KILL_S, shield=True):
                    await _discard_output(execution)
            if execution.exit_code is None:
                killer = Command(argv=("sh", "-c", _KILL_MARKED, mark), stdout=True)
                with trio.move_on_after(KILL_S, shield=True), suppress(SwarmError):
                    killing = await executor.execute(task_id, killer)
                    with closing(killing):
                        await _discard_output(execution)
            if execution.exit_code is None:
                logger.warning("%r in task %s could not be killed", argv[0], task_id)


def _is_on_this_host(execution: Execution, container_id: str) -> bool:
    """Return whether the execution's pid is valid here. An engine may be on another host."""
    if sys.platform == "win32" or execution.pid <= 0:
        return False
    from pyswarm.executors.process.execution import Execution as ProcessExecution

    if isinstance(execution, ProcessExecution):
        return True
    try:
        cgroups = Path(f"/proc/{execution.pid}/cgroup").read_bytes()
    except OSError:
        return False
    return bool(container_id) and container_id.encode() in cgroups


def _kill_with_descendants(pid: int, mark: str) -> None:
    if sys.platform != "win32":
        from pyswarm._io.host.process_table import descendants, kill_rest, signal_each

        pids = [pid, *descendants(pid)]
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(pid, signal.SIGKILL)  # includes children whose parents have exited
        signal_each(pids, signal.SIGKILL)
        kill_rest(pid, mark)


async def _discard_output(execution: Execution) -> None:
    while await execution.read() is not None:
        await trio.lowlevel.checkpoint()

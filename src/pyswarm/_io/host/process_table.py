"""Queries the system about processes: their descendants, their resource usage, and where they
listen.

On Linux this reads ``/proc``, which lists a process's children. On other systems it uses psutil,
which finds them among all processes of the host, as :func:`kill_rest` does everywhere.
"""

import logging
import os
import signal
import sys
import time
from collections.abc import Callable, Iterable

from pyswarm._base.backoff import backoffs
from pyswarm._core.agent.executor import Usage

if sys.platform == "linux":
    from pyswarm._io.host import procfs as _table
else:
    from pyswarm._io.host import psutil_table as _table

descendants: Callable[[int], list[int]] = _table.descendants
is_alive: Callable[[int], bool] = _table.is_alive
listening: Callable[..., list[tuple[str, int]]] = _table.listening
usage_below: Callable[[int], Usage] = _table.usage_below
host_cpu_seconds: Callable[[], float] = _table.host_cpu_seconds
task_processes: Callable[[int, str], list[int]] = _table.task_processes

logger: logging.Logger = logging.getLogger("pyswarm.executor")

DYING_S = 10.0  # the wait for a killed process is limited, because its id may have been reused


def signal_each(pids: Iterable[int], number: int) -> list[int]:
    """Send a signal to these processes. Return those for which that is not permitted, such as the
    programs that ``sudo`` has started."""
    refused = []
    for pid in pids:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            pass
        except PermissionError:
            refused.append(pid)
    return refused


def kill_rest(session: int, mark: str) -> None:
    """Kill every process of a session except its leader, and every process with ``mark``
    (``NAME=value``) in its environment, until only those are left that refuse signals."""
    pauses = backoffs(0.001, 1.0)  # a process that waits for a dead device outlasts SIGKILL
    killed: set[int] = set()
    while pids := task_processes(session, mark):
        refused = signal_each(pids, signal.SIGKILL)
        killed.update(set(pids) - set(refused))
        if refused == pids:
            logger.warning("the processes %s of a task belong to another user and run on", pids)
            break
        time.sleep(next(pauses))
    # A dying process loses its environment, and with it the mark, before it closes its files.
    deadline = time.monotonic() + DYING_S
    while (killed := set(filter(is_alive, killed))) and time.monotonic() < deadline:
        time.sleep(next(pauses))

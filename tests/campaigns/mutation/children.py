"""Runs work in a forked child, and ends the child when it loops, hangs or fills the memory.

No limit is in elapsed time, so a busy machine does not change a verdict. A loop is noticed by its
CPU time, and a hang by the time in which the child did not even ask for a core.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import traceback
from collections.abc import Callable, Iterator
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from typing import NamedTuple, NoReturn

import psutil

POLL_S = 0.1
WAITING = (psutil.STATUS_SLEEPING, psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE)
MEMORY_BYTES_MAX = 2 << 30  # several times the need of any quick test


class Limits(NamedTuple):
    """A child yields this to say what its next step may use."""

    cpu_s: float
    idle_s: float


class LimitExceeded(Exception):
    """The child was killed."""


class ChildDied(Exception):
    """The child ended before its work did."""


def in_child(work: Callable[[], Iterator[object]]) -> Iterator[object]:
    """Run a generator in a child, and yield its values apart from the :class:`Limits`."""
    reader, writer = Pipe(duplex=False)
    if (pid := os.fork()) == 0:
        _serve(work, writer)
    writer.close()
    child = psutil.Process(pid)
    try:
        limits = Limits(float("inf"), float("inf"))
        while (value := _receive(reader, child, limits)) is not StopIteration:
            if isinstance(value, Limits):
                limits = value
            else:
                yield value
    finally:
        reader.close()
        for kill in (os.killpg, os.kill):  # the child may not have its own group yet
            with contextlib.suppress(ProcessLookupError):
                kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def exit_with_children(number: int, _frame: object) -> NoReturn:
    """Handle a signal, which does not reach the children because they have their own groups."""
    children = psutil.Process().children(recursive=True)
    for child in children:
        with contextlib.suppress(psutil.NoSuchProcess):
            child.kill()
    psutil.wait_procs(children, timeout=1)  # so that none writes while its folder is removed
    os._exit(128 + number)


def _serve(work: Callable[[], Iterator[object]], writer: Connection) -> NoReturn:
    try:
        os.setpgid(0, 0)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        for value in work():
            writer.send(value)
        writer.send(StopIteration)
    except BaseException:
        traceback.print_exc(file=sys.stderr)
    finally:
        os._exit(0)


def _receive(reader: Connection, child: psutil.Process, limits: Limits) -> object:
    cpu_before, cpu_s, idle_s = _cpu_seconds(child), 0.0, 0.0
    while not reader.poll(POLL_S):
        last_cpu_s, cpu_s = cpu_s, _cpu_seconds(child) - cpu_before
        if child.status() in WAITING and cpu_s == last_cpu_s:  # the status omits other threads
            idle_s += POLL_S
        if (
            cpu_s > limits.cpu_s
            or idle_s > limits.idle_s
            or child.memory_info().rss > MEMORY_BYTES_MAX
        ):
            raise LimitExceeded
    try:
        return reader.recv()
    except EOFError:
        raise ChildDied from None


def _cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return times.user + times.system

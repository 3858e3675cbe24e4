"""Connects the node to the process that forks its tasks' supervisors.

That process (:mod:`pyswarm.executors.process.zygote`) is started with the first task, from a thread
that lives as long as the executor: its parent-death signal is bound to the *thread* that started
it. If it is killed, the next start creates another; on Linux its supervisors and their tasks end
with it, except under live restore.

When the task of a ``run`` or ``call`` ends, its supervisor may be kept idle, so that a later task
can reuse it.
"""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from pyswarm._io.host import fork
from pyswarm._io.host.fork import no_fork
from pyswarm._io.host.interpreter import Interpreter, find_interpreter
from pyswarm._io.host.open_files import restore_limit
from pyswarm._io.host.programs import ReapedProcess, source
from pyswarm._io.loops.thread import DedicatedThread
from pyswarm.errors import TaskFailed
from pyswarm.executors.process.execution import encode_frame
from pyswarm.executors.process.isolation import run_helper

ZYGOTE = "pyswarm.executors.process.zygote"
LOADER = "import os; exec(os.environ.pop('PYSWARM_SUPERVISOR'))"
"""Takes the zygote's source from the environment, which keeps it out of the output of ``ps``."""
PROGRAMS = (
    "pyswarm.executors.process.logwriter",
    "pyswarm.executors.process.supervisor",
    "pyswarm.executors.process.sandbox",
    "pyswarm.executors.process.landlock",
    "pyswarm.executors.process.handover",
    "pyswarm.executors.process.memory_watch",
    "pyswarm._io.host.tree_removal",
)
"""The programs that a zygote receives, in this order."""

ATTEMPTS = 2
"""One retry, because the current zygote may have been killed. If a new zygote dies at once, a third
would not help."""


IDLE_MAX = 16  # the most supervisors that wait for another task; each uses about 1.5 MB
READY_S = 1.0  # an idle supervisor that does not answer within this time is replaced


class ZygoteGone(OSError):
    """The zygote does not answer: it was killed."""


class ZygoteClient:
    """One zygote process. Methods block for a few milliseconds."""

    def __init__(self, python: Interpreter) -> None:
        command = python.helper_command("-c", LOADER, str(os.getpid()))
        start = partial(ReapedProcess, python) if os.getpid() == 1 else subprocess.Popen
        ours, theirs = fork.socket_pair()
        try:
            with theirs, no_fork:
                self._process = start(
                    command,
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    cwd="/",
                    env={**python.environment(), "PYSWARM_SUPERVISOR": source(ZYGOTE)},
                )
        except BaseException:
            ours.close()
            raise
        self._socket = ours
        restore_limit(self._process.pid)
        with suppress(OSError):  # the zygote exited at once; the first request will fail
            ours.sendall(encode_frame([source(module) for module in PROGRAMS]))

    @property
    def is_running(self) -> bool:
        """Whether the process still runs. Its supervisors end with it."""
        return self._process.poll() is None

    def start(self, frame: bytes, mount_fds: Sequence[int] = ()) -> tuple[int, socket.socket]:
        """Start a supervisor; return its process id and our end of its socket.

        ``mount_fds`` are descriptors of mounts for its task. Raises ``OSError`` if no process can
        be created, ``ZygoteGone`` if the zygote does not answer.
        """
        ours, theirs = fork.socket_pair()
        try:
            with theirs:
                word, number = self._request("start", theirs.fileno(), *mount_fds).split()
            if word != "pid":
                raise OSError(int(number), os.strerror(int(number)))
            with suppress(OSError):  # the supervisor exited at once; its reader will notice
                ours.sendall(frame)
        except BaseException:
            ours.close()
            raise
        ours.setblocking(False)
        return int(number), ours

    def kill(self, pid: int) -> None:
        """Kill a supervisor if it still exists."""
        with suppress(ZygoteGone):
            self._request(f"kill {pid}")

    def reap(self, pid: int) -> None:
        """Reap a supervisor; its process id is free afterwards."""
        with suppress(ZygoteGone):
            self._request(f"bury {pid}")

    def close(self) -> None:
        """End the zygote, and with it the supervisors that do not outlive their node."""
        self._socket.close()
        self._process.kill()
        self._process.wait()

    def _request(self, request: str, *descriptors: int) -> str:
        try:
            if descriptors:
                socket.send_fds(self._socket, [request.encode()], descriptors)
            else:
                self._socket.sendall(request.encode())
            answer = self._socket.recv(100)
        except OSError as error:
            raise ZygoteGone(error.errno or 0, "the zygote is gone") from error
        if not answer:
            raise ZygoteGone(0, "the zygote is gone")
        return answer.decode()


class Launcher:
    """Starts supervisors. ``python`` is their interpreter, if the user has named one."""

    def __init__(self, python: str | None) -> None:
        self._python = python
        self._zygote: ZygoteClient | None = None
        self._idle: list[tuple[ZygoteClient, int, socket.socket]] = []
        self.thread: DedicatedThread = DedicatedThread("pyswarm launcher")

    async def start(
        self, frame: bytes, mount_fds: Sequence[int] = ()
    ) -> tuple[ZygoteClient, int, socket.socket]:
        """Start a supervisor as :meth:`ZygoteClient.start` does, and also return its zygote."""
        return await self.thread.run(self._start, frame, mount_fds)

    def keep(self, zygote: ZygoteClient, pid: int, connection: socket.socket) -> bool:
        """Take over an idle supervisor and its socket. Return False if the pool is full."""
        if len(self._idle) >= IDLE_MAX:
            return False
        self._idle.append((zygote, pid, connection))
        return True

    async def aclose(self) -> None:
        """End all processes and threads. All tasks must have ended or been detached."""
        while self._idle:
            await self.thread.run(_discard, *self._idle.pop())
        if self._zygote is not None:
            await self.thread.run(self._zygote.close)
            self._zygote = None
        self.thread.stop()

    def _start(
        self, frame: bytes, mount_fds: Sequence[int]
    ) -> tuple[ZygoteClient, int, socket.socket]:
        while self._idle and not mount_fds:  # only a new supervisor can receive descriptors
            zygote, pid, connection = idle = self._idle.pop()
            if zygote.is_running and _resume(connection, frame):
                return idle
            _discard(zygote, pid, connection)
        for _ in range(ATTEMPTS):
            if self._zygote is None:
                self._zygote = ZygoteClient(find_interpreter(self._python))
            try:
                return self._zygote, *self._zygote.start(frame, mount_fds)
            except ZygoteGone:
                self._zygote.close()
                self._zygote = None
        # If the interpreter itself is broken, this raises a more specific error.
        run_helper(find_interpreter(self._python), "print('yes')")
        raise TaskFailed("starting container failed: its supervisor was killed")


def _resume(connection: socket.socket, frame: bytes) -> bool:
    """Send an idle supervisor its next task. Return False if it has ended or does not answer."""
    try:
        connection.settimeout(READY_S)
        connection.sendall(b"\nnext\n")
        if connection.recv(100) != b"ready\n":
            return False
        connection.sendall(frame)
    except OSError:
        return False
    connection.setblocking(False)
    return True


def _discard(zygote: ZygoteClient, pid: int, connection: socket.socket) -> None:
    connection.close()
    zygote.kill(pid)
    zygote.reap(pid)

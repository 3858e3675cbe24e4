"""Runs a local command under a lease, so that it has ended before anyone else gets the lock.

This process may be killed or stopped at any moment, so a separate supervisor enforces the lease's
deadline. :mod:`pyswarm.executors.process.lease_supervisor` is that program, and defines the
messages.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress

import trio

from pyswarm.errors import InvalidArgument
from pyswarm.ioutil import fork
from pyswarm.ioutil.calls import nothing
from pyswarm.ioutil.clock import boot_time
from pyswarm.ioutil.errorgroups import run_alongside
from pyswarm.ioutil.interpreter import find_interpreter, host_environment
from pyswarm.ioutil.open_files import restore_limit
from pyswarm.ioutil.programs import source
from pyswarm.sdk.locks import Lease

PROGRAM = ("pyswarm.executors.process.supervisor", "pyswarm.executors.process.lease_supervisor")

MARK = "PYSWARM_LOCK_ID"
"""The variable that identifies the command's processes if their supervisor was killed."""

KILLED = 128 + 9  # the exit status of a command that has got SIGKILL


def checked_command(command: Sequence[str | os.PathLike[str]]) -> tuple[str, ...]:
    """Return the program and its arguments as strings. Raises ``InvalidArgument``."""
    with suppress(TypeError):
        arguments = () if isinstance(command, str) else tuple(map(os.fsdecode, command))
        if arguments and arguments[0] and not any("\0" in argument for argument in arguments):
            return arguments
    raise InvalidArgument(
        "a command must be a list of strings without NUL bytes: a program and its arguments",
        hint='write it like ["celery", "beat"], or ["sh", "-c", "…"] for a shell',
    )


class LeasedCommand:
    """One run of a command. Use it in the lease's loop.

    With ``in_foreground``, the command joins this process's group, so that it can use the terminal
    and gets the terminal's signals. Otherwise it gets only the signals that are passed on to it.
    """

    def __init__(
        self, lease: Lease, command: Sequence[str], *, in_foreground: bool = False
    ) -> None:
        self._lease = lease
        self._command = command
        self._in_foreground = in_foreground
        self._mark = f"{MARK}={lease._id}"
        self._socket: socket.socket | None = None
        self._unsent = ""  # the messages from before the start
        self._answer = b""

    def signal(self, number: int) -> None:
        """Send a signal to the command's main process."""
        self._send(f"signal {int(number)}\n")

    async def run(self) -> int:
        """Return the command's exit status, as a shell reports it, once none of its processes is
        left. Raises ``LeaseLost``, and ``OSError`` if it cannot be started.

        If this is cancelled, the command gets SIGTERM and has the lease's ``ttl`` to exit.
        """
        lease = self._lease
        ours, theirs = fork.socket_pair()
        with ours:
            with theirs:
                supervisor = self._start_supervisor(theirs.fileno())
            stream = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
            try:
                with suppress(trio.BrokenResourceError):
                    await stream.send_all(self._frame())
                self._socket, lease._on_renewal = ours, self._extend
                self._extend()
                async with run_alongside(self._kill_if_revoked):
                    await self._read_answer(stream)
            finally:
                with trio.CancelScope(shield=True):
                    await self._stop(stream)
                    await trio.to_thread.run_sync(self._reap, supervisor)
                    await stream.aclose()
                self._socket, lease._on_renewal = None, nothing
        match self._answer.split():
            case [b"error", number]:
                raise OSError(int(number), os.strerror(int(number)), self._command[0])
            case [b"exit", code]:
                return int(code)
            case [b"exit", _, b"expired"]:
                lease._is_lost = True
                raise lease._lost_error()
        return KILLED

    def _start_supervisor(self, control: int) -> subprocess.Popen[bytes]:
        python, program = find_interpreter(), "\n".join(map(source, PROGRAM))
        try:
            # Reading a terminal from the background would stop the command.
            stdin = os.dup(0) if self._in_foreground or not os.isatty(0) else None
        except OSError:  # this process has no input
            stdin = None
        passed = [control, os.open(os.devnull, os.O_RDONLY) if stdin is None else stdin]
        with fork.no_fork:
            try:
                supervisor = subprocess.Popen(
                    python.helper_command("-", *map(str, passed), "pyswarm-lease-supervisor"),
                    stdin=subprocess.PIPE,
                    pass_fds=passed,
                    env=python.environment(),
                    process_group=0,  # signals to this process's group must not reach it
                )
            finally:
                os.close(passed[1])
            assert supervisor.stdin is not None
            with suppress(BrokenPipeError), supervisor.stdin as pipe:
                pipe.write(program.encode())
        restore_limit(supervisor.pid)
        return supervisor

    def _frame(self) -> bytes:
        lease = self._lease
        env = host_environment() | {
            "PYSWARM_LOCK_NAME": lease.name,
            "PYSWARM_LOCK_TOKEN": str(lease.token),
            MARK: lease._id,
        }
        group = os.getpgrp() if self._in_foreground else 0
        head = self._deadline(), group, self._mark, len(self._command)
        fields = [*map(str, head), *self._command, *map("=".join, env.items())]
        data = "\0".join(fields).encode("utf-8", "surrogateescape")
        return len(data).to_bytes(4, "big") + data

    def _deadline(self) -> float:
        # The host's clock is read first, so that a pause in between can only shorten the lease.
        return boot_time() + (self._lease._expires_at - self._lease._now())

    def _extend(self) -> None:
        self._send(f"until {self._deadline()}\n")

    def _send(self, message: str) -> None:
        self._unsent += message
        if self._socket is not None:
            unsent, self._unsent = self._unsent, ""
            with suppress(OSError):  # the supervisor has ended
                self._socket.send(unsent.encode())

    async def _kill_if_revoked(self) -> None:
        await self._lease._ended.wait(None)
        self._send("kill\n")

    async def _read_answer(self, stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            async for data in stream:
                self._answer += data

    async def _stop(self, stream: trio.SocketStream) -> None:
        """End the command unless it has ended, and wait for the supervisor's answer."""
        if self._socket is None:  # the supervisor exits if its frame is incomplete
            with suppress(trio.BrokenResourceError):
                await stream.send_eof()
        elif not self._answer and not self._lease._has_expired():
            self.signal(signal.SIGTERM)
            with trio.move_on_after(self._lease.ttl):
                await self._read_answer(stream)
        self._send("kill\n")
        await self._read_answer(stream)

    def _reap(self, supervisor: subprocess.Popen[bytes]) -> None:
        """Kill what a killed supervisor has left, or one that could not be a subreaper."""
        from pyswarm.ioutil.process_table import kill_rest

        if not self._answer or sys.platform != "linux":
            kill_rest(supervisor.pid, self._mark)
        supervisor.wait()

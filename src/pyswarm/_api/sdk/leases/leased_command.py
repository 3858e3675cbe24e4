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
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from functools import partial

import trio

from pyswarm._api.sdk.leases.locks import Lease
from pyswarm._io.clock import boot_time
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.host import fork
from pyswarm._io.host.interpreter import find_interpreter, host_environment
from pyswarm._io.host.open_files import restore_limit
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.host.programs import source
from pyswarm._io.loops.calls import nothing
from pyswarm._io.loops.thread import in_thread
from pyswarm._io.observe import log_event
from pyswarm.errors import InvalidArgument
from pyswarm.model.keywords.commands import program_words

PROGRAM = ("pyswarm.executors.process.supervisor", "pyswarm.executors.process.lease_supervisor")

MARK = "PYSWARM_LOCK_ID"
"""The variable that identifies the command's processes if their supervisor was killed."""

KILLED = 128 + 9  # the exit status of a command that has got SIGKILL

POLL_S = 0.05
"""How often this process looks for the command's processes once their supervisor has ended."""


def checked_command(command: Sequence[str | os.PathLike[str]]) -> tuple[str, ...]:
    """Return the program and its arguments as strings. Raises ``InvalidArgument``."""
    require_unix("running a command under a lock")
    with suppress(TypeError):
        arguments = tuple(map(os.fsdecode, program_words(command)))
        if arguments and arguments[0] and not any("\0" in argument for argument in arguments):
            return arguments
    raise InvalidArgument(
        "a command must be a program and its arguments, as strings without NUL bytes",
        hint='write it like ["celery", "beat"], or ["sh", "-c", "…"] for a shell',
    )


def has_terminal(*, as_foreground: bool = False) -> bool:
    """Return whether this process has a controlling terminal, or is even its foreground job."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return not as_foreground or os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False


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
        self._unread = b""  # the beginning of the supervisor's next message
        self._answer: list[str] = []  # its last message
        self._has_started = False
        self._is_stopping = False
        self._known: list[int] = []  # the processes to look for if the supervisor is killed

    def signal(self, number: int, is_from_terminal: bool = False) -> None:
        """Pass a signal on to the command. One from the terminal has reached it already, unless it
        has not started yet."""
        self._is_stopping |= number == signal.SIGTERM
        verb = "typed" if is_from_terminal and self._has_started else "signal"
        self._send(f"{verb} {int(number)}\n")

    async def run(self) -> int:
        """Return the command's exit status, as a shell reports it, once none of its processes is
        left. Raises ``LeaseLost``, and ``OSError`` if it cannot be started.

        If this is cancelled, the processes get SIGTERM and have the lease's ``ttl`` to exit. Those
        that cannot be killed are waited for, so that the caller keeps the lock.
        """
        lease = self._lease
        ours, theirs = fork.socket_pair()
        with ours:
            with theirs:
                supervisor = self._start_supervisor(theirs.fileno())
            stream = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
            try:
                early, self._unsent = self._unsent.encode(), ""
                with suppress(trio.BrokenResourceError):
                    await stream.send_all(self._frame() + early)
                self._socket, lease._on_renewal = ours, self._extend
                self._extend()
                await self._wait_ended(stream, supervisor)
            except BaseException:
                with trio.CancelScope(shield=True):
                    await self._stop(stream)
                    await self._wait_ended(stream, supervisor)
                raise
            finally:
                with trio.CancelScope(shield=True):
                    await in_thread(supervisor.wait)
                    await stream.aclose()
                self._socket, lease._on_renewal = None, nothing
        match self._answer:
            case ["error", number]:
                raise OSError(int(number), os.strerror(int(number)), self._command[0])
            case ["exit", code]:
                return int(code)
            case ["exit", _, "expired"]:
                lease._is_lost = True
                raise lease._lost_error()
        return KILLED

    def _start_supervisor(self, control: int) -> subprocess.Popen[bytes]:
        import fcntl

        python, program = find_interpreter(), "\n".join(map(source, PROGRAM))
        is_detached = not has_terminal()
        with fork.no_fork, ExitStack() as stack:
            stdin = 0 if self._may_read_input() else stack.enter_context(open(os.devnull)).fileno()
            passed = []
            for descriptor in (control, stdin):
                # The copy is inheritable, and does not take the place of a closed standard stream.
                passed.append(fcntl.fcntl(descriptor, fcntl.F_DUPFD, 3))
                stack.callback(os.close, passed[-1])
            supervisor = subprocess.Popen(
                python.helper_command("-", *map(str, passed), "pyswarm-lease-supervisor"),
                stdin=subprocess.PIPE,
                close_fds=False,
                env=python.environment(),
                # Signals to this process's group must not reach it. A session also identifies the
                # processes that clear their environment, but would take the terminal from them.
                process_group=None if is_detached else 0,
                start_new_session=is_detached,
            )
            assert supervisor.stdin is not None
            with suppress(BrokenPipeError), supervisor.stdin as pipe:
                pipe.write(program.encode())
        restore_limit(supervisor.pid)
        return supervisor

    def _may_read_input(self) -> bool:
        try:
            # If this process began without an input, descriptor 0 may be one of its own sockets.
            # Reading a terminal from the background would stop the command.
            return os.get_inheritable(0) and (self._in_foreground or not os.isatty(0))
        except OSError:
            return False

    def _frame(self) -> bytes:
        lease = self._lease
        env = host_environment() | {
            "PYSWARM_LOCK_NAME": lease.name,
            "PYSWARM_LOCK_TOKEN": str(lease.token),
            MARK: lease._id,
        }
        group = os.getpgrp() if self._in_foreground else 0
        head = self._deadline(), lease.ttl, group, self._mark, len(self._command)
        fields = [*map(str, head), *self._command, *map("=".join, env.items())]
        data = os.fsencode("\0".join(fields))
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

    async def _kill_if_revoked(self, supervisor: subprocess.Popen[bytes]) -> None:
        await self._lease._ended.wait(None)
        self._send("kill\n")
        supervisor.send_signal(signal.SIGCONT)  # in case it was stopped

    async def _stop(self, stream: trio.SocketStream) -> None:
        self._is_stopping = True
        if self._socket is None:  # the supervisor exits if its frame is incomplete
            with suppress(trio.BrokenResourceError):
                await stream.send_eof()
        self._send("kill\n" if self._lease._has_expired() else "stop\n")

    async def _wait_ended(
        self, stream: trio.SocketStream, supervisor: subprocess.Popen[bytes]
    ) -> None:
        """Wait until none of the command's processes is left."""
        async with run_alongside(partial(self._kill_if_revoked, supervisor)):
            with suppress(trio.BrokenResourceError):
                while not self._answer and (data := await stream.receive_some()):
                    *lines, self._unread = (self._unread + data).split(b"\n")
                    for line in lines:
                        self._handle_message(line.decode().split())
        if self._answer and sys.platform == "linux":
            return
        if self._answer:  # the supervisor has seen only the command's own group
            await self._let_rest_finish(supervisor.pid)
        await self._kill_rest(supervisor.pid)

    def _handle_message(self, words: list[str]) -> None:
        match words:
            case ["started", pid]:
                self._has_started, self._known = True, [int(pid)]
            case ["reaped"]:
                self._known = []
            case ["warning", pids, *reason]:
                self._warn(map(int, pids.split(",")), " ".join(reason))
            case _:
                self._answer, self._known = words, []

    def _warn(self, pids: Iterable[int], reason: str) -> None:
        # The command's arguments may hold a secret.
        fields = {"lock": self._lease.name, "command": self._command[0], "pids": [*pids]}
        node = self._lease._backend.log_name
        with suppress(OSError):  # a terminal that has hung up must not end the supervision
            log_event(node, "command.lingering", "warning", {**fields, "reason": reason})

    # -- the processes that outlive the supervisor

    async def _signal_rest(self, session: int, number: int) -> list[int]:
        """Find the processes, keep them in ``_known`` and signal them. Return those that refuse."""
        from pyswarm._io.host import process_table

        def find() -> list[int]:
            roots = {*self._known, *process_table.task_processes(session, self._mark)}
            pids = roots.union(*map(process_table.descendants, roots))
            return sorted(filter(process_table.is_alive, pids))

        self._known = await in_thread(find)
        return process_table.signal_each(self._known, number)

    async def _let_rest_finish(self, session: int) -> None:
        """Give the processes the same grace periods as the supervisor does."""
        for number in (signal.SIGTERM,) if self._is_stopping else (0, signal.SIGTERM):
            await self._signal_rest(session, number)
            if self._known and number:
                self._warn(self._known, "the command's remaining processes get SIGTERM")
            with trio.move_on_after(self._lease.ttl):
                while self._known and self._lease.is_held:
                    await trio.sleep(POLL_S)
                    await self._signal_rest(session, 0)
            if not self._known:
                return

    async def _kill_rest(self, session: int) -> None:
        if self._has_started and not self._answer:
            self._warn(self._known, "the command gets SIGKILL, because its supervisor was killed")
        elif self._known:
            self._warn(self._known, "the command's remaining processes get SIGKILL")
        if refused := await self._signal_rest(session, signal.SIGKILL):
            self._warn(refused, "the command cannot be killed, because it runs as another user")
        while self._known:
            await trio.sleep(POLL_S)
            await self._signal_rest(session, signal.SIGKILL)

"""Runs a command in a task (``exec``), and handles the node's end of its three streams.

The task's supervisor forks it (:mod:`pyswarm.executors.process.supervisor`), so it ends with the
task at the latest. Its streams are pipes, or one terminal. The node reads them when a client asks
for output, and writes as fast as the command reads. So a command blocks while nobody reads its
output. If its streams are closed, it gets the kernel's usual signals and errors, as when a terminal
hangs up.
"""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import struct
import termios
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import attrs
import trio

from pyswarm._io.host import fork
from pyswarm.errors import TaskFailed, TaskRejected
from pyswarm.model.engine import Command

CHUNK_BYTES = 65536  # the default capacity of a pipe
# the most to read after a command has exited, since processes that it left behind may write forever
AFTER_EXIT_BYTES_MAX = 1 << 20
MESSAGE_BYTES_MAX = 4096
KILLED = 128 + signal.SIGKILL
CANNOT_RUN, NOT_FOUND = 126, 127
"""Exit codes of a command that could not start, as in shells and Docker."""


class CommandFailed(TaskFailed):
    """The command could not start. ``exit_code`` is 127 if it was not found, else 126."""

    def __init__(self, message: str, exit_code: int = CANNOT_RUN) -> None:
        super().__init__(message, exit_code=exit_code)


@attrs.frozen
class CommandSpec:
    """Everything that the new process needs, with names resolved."""

    argv: tuple[str, ...]
    env: Mapping[str, str] = attrs.field(repr=False)
    directory: str
    uid: int
    gid: int
    groups: tuple[int, ...]

    def frame(self) -> bytes:
        """Encode the values for the supervisor's child."""
        fields = [
            self.directory,
            str(self.uid),
            str(self.gid),
            ",".join(map(str, self.groups)),
            str(len(self.argv)),
            *self.argv,
            *(f"{name}={value}" for name, value in self.env.items()),
        ]
        return encode_frame(fields)


def encode_frame(fields: Sequence[str]) -> bytes:
    """Encode one message to a supervisor. Raises :class:`TaskRejected` for a NUL byte."""
    if any("\0" in field for field in fields):
        raise TaskRejected("a command, variable or directory of the task contains a NUL byte")
    data = "\0".join(fields).encode("utf-8", "surrogateescape")
    return len(data).to_bytes(4, "big") + data


class Execution:
    """One command, from its creation until no client needs it."""

    def __init__(self, command: Command) -> None:
        self.pid: int = 0
        self.exit_code: int | None = None
        self._forked = trio.Event()
        self._ended = trio.Event()
        self._tty = command.tty
        self._stdin = -1
        self._outputs: dict[str, int] = {}
        self._bytes_after_exit = AFTER_EXIT_BYTES_MAX
        self._socket, theirs = fork.socket_pair()
        self._child_fds = [theirs.detach()]
        try:
            if command.tty:
                self._open_terminal(command)
            else:
                self._open_pipes(command)
        except BaseException:
            self.close_theirs()
            self.close()
            raise

    def _open_terminal(self, command: Command) -> None:
        ours, theirs = os.openpty()
        self._outputs["stdout"] = ours
        self._child_fds += [theirs, os.dup(theirs), os.dup(theirs)]
        os.set_blocking(ours, False)
        if command.stdin:
            self._stdin = os.dup(ours)
        if all(command.size):
            self.resize(*command.size)

    def _open_pipes(self, command: Command) -> None:
        if command.stdin:
            theirs, self._stdin = os.pipe()
            os.set_blocking(self._stdin, False)
        else:
            theirs = os.open(os.devnull, os.O_RDONLY)
        self._child_fds.append(theirs)
        for name, wanted in (("stdout", command.stdout), ("stderr", command.stderr)):
            if wanted:
                ours, theirs = os.pipe()
                self._outputs[name] = ours
                os.set_blocking(ours, False)
            else:
                theirs = os.open(os.devnull, os.O_WRONLY)
            self._child_fds.append(theirs)

    # -- start and end, as reported by the supervisor

    @property
    def theirs(self) -> tuple[int, ...]:
        """The descriptors for the supervisor."""
        return tuple(self._child_fds)

    def close_theirs(self) -> None:
        """Close the descriptors meant for the supervisor, whether or not they were sent."""
        while self._child_fds:
            os.close(self._child_fds.pop())

    async def begin(self, frame: bytes) -> str:
        """Start the command. Return "", or the error as ``STEP ERRNO TEXT``."""
        received = b""
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(self._socket))
        async with stream:
            with suppress(trio.BrokenResourceError):
                await stream.send_all(frame)
                while len(received) < MESSAGE_BYTES_MAX:
                    chunk = await stream.receive_some(MESSAGE_BYTES_MAX)
                    if not chunk:
                        break
                    received += chunk
        await self._forked.wait()
        return received.decode("utf-8", "replace")

    def forked(self, pid: int) -> None:
        """Record that the process exists."""
        self.pid = pid
        self._forked.set()

    def ended(self, exit_code: int) -> None:
        """Record that the process has ended."""
        if self.exit_code is None:
            self.exit_code = exit_code
        self._forked.set()
        self._ended.set()

    async def wait(self) -> int:
        """Wait until the command has ended; return its exit code."""
        await self._ended.wait()
        assert self.exit_code is not None
        return self.exit_code

    # -- streams

    async def read(self) -> tuple[str, bytes] | None:
        """Return the next output and its stream, or None at the end."""
        while True:
            has_exited = self._ended.is_set()
            for name, fd in list(self._outputs.items()):
                data = self._read_some(name, fd)
                if data:
                    self._bytes_after_exit -= len(data) if has_exited else 0
                    return name, data
            if has_exited:
                return None
            await self._wait_readable()

    def _read_some(self, name: str, fd: int) -> bytes:
        if self._bytes_after_exit <= 0:
            return b""
        try:
            data = os.read(fd, CHUNK_BYTES)
        except BlockingIOError:
            return b""
        except OSError:  # a terminal that no process has open any more
            data = b""
        del self._outputs[name]
        if data:
            # Move it to the end, so that the other stream is read first next time.
            self._outputs[name] = fd
        else:
            os.close(fd)
        return data

    async def _wait_readable(self) -> None:
        """Wait until there may be output, or the command has ended."""

        async def until(wait: Callable[..., Awaitable[Any]], *given: Any) -> None:
            await wait(*given)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(until, self._ended.wait)
            for fd in self._outputs.values():
                nursery.start_soon(until, trio.lowlevel.wait_readable, fd)

    async def feed(self, data: bytes) -> None:
        """Write input as fast as the command reads it; b"" closes the input."""
        if not data and not self._tty:
            self._close_stdin()
        remaining = memoryview(data)
        while remaining and self._stdin >= 0:
            try:
                remaining = remaining[os.write(self._stdin, remaining) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._stdin)
            except OSError:
                self._close_stdin()  # the command has closed its input

    def resize(self, rows: int, columns: int) -> None:
        """Resize the terminal, if there is one."""
        if self._tty and "stdout" in self._outputs:
            size = struct.pack("HHHH", rows, columns, 0, 0)
            fcntl.ioctl(self._outputs["stdout"], termios.TIOCSWINSZ, size)

    def close(self) -> None:
        """Close the streams."""
        self._socket.close()
        self._close_stdin()
        while self._outputs:
            _close(self._outputs.popitem()[1])

    def _close_stdin(self) -> None:
        if self._stdin >= 0:
            _close(self._stdin)
            self._stdin = -1


def _close(fd: int) -> None:
    """Close a descriptor and wake its waiters."""
    trio.lowlevel.notify_closing(fd)
    os.close(fd)


def command_error(reason: str, number: int = 0) -> CommandFailed:
    """Return the error for a reason and its ``errno``, in the words of Docker's runtime."""
    return CommandFailed(
        "OCI runtime exec failed: exec failed: unable to start container process: "
        f"{reason}: unknown",
        NOT_FOUND if number == errno.ENOENT else CANNOT_RUN,
    )

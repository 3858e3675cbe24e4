"""Runs a command within a container; one connection carries its streams both ways.

An engine hands the connection over before the command starts. If the command cannot start, the
reason arrives as its output, and its exit code is 126 or 127. Without attached streams the engine
answers with an error instead.
"""

from __future__ import annotations

import logging
from collections import deque
from contextlib import suppress
from typing import Any

import trio

from pyswarm._base.backoff import backoffs
from pyswarm._core.agent import TaskFailed
from pyswarm._io.docker_client.engine import EngineClient, EngineRefusal
from pyswarm._io.docker_client.output import FrameSplitter
from pyswarm._io.net.httpclient import CHUNK_BYTES
from pyswarm.errors import SwarmError
from pyswarm.model.engine import Command

logger: logging.Logger = logging.getLogger("pyswarm.executor")

CANNOT_RUN, NOT_FOUND = 126, 127
POLL_FIRST_S, POLL_MAX_S = 0.05, 1.0  # the interval between two polls of a command without streams


async def execute(client: EngineClient, container_id: str, command: Command) -> ContainerExecution:
    """Start the command. Raises :class:`TaskFailed` with a shell's exit code."""
    body = {
        "Cmd": list(command.argv),
        "Env": list(command.env),
        "User": command.user,
        "WorkingDir": command.directory,
        "Tty": command.tty,
        "AttachStdin": command.stdin,
        "AttachStdout": command.stdout or client.is_podman,
        "AttachStderr": command.stderr and not command.tty,
        "DetachKeys": command.detach_keys,
    }
    if command.tty and all(command.size):
        body["ConsoleSize"] = list(command.size)
    created = await client.ask("POST", f"/containers/{container_id}/exec", None, body)
    execution = ContainerExecution(client, f"/exec/{created['Id']}", command)
    await execution.begin()
    return execution


class ContainerExecution:
    """Implements :class:`pyswarm._core.agent.abilities.Execution`."""

    def __init__(self, client: EngineClient, path: str, command: Command) -> None:
        self.pid: int = 0
        self.exit_code: int | None = None
        self.error: SwarmError | None = None
        """Why the engine could not report the exit code, which is then ``CANNOT_RUN``."""
        self._client = client
        self._path = path
        self._command = command
        self._stream: trio.abc.HalfCloseableStream | None = None
        self._frames = FrameSplitter(is_raw=command.tty)
        self._ready: deque[tuple[str, bytes]] = deque()
        self._ended = trio.Event()

    async def begin(self) -> None:
        """Start the command. This may be called once."""
        command = self._command
        body: dict[str, Any] = {"Detach": False, "Tty": command.tty}
        is_attached = command.stdin or command.stdout or command.stderr
        if is_attached or self._client.is_podman:  # otherwise Podman loses the exit code
            self._stream, buffered = await self._client.take_over(f"{self._path}/start", None, body)
            self._ready.extend(self._frames.feed(buffered) if buffered else ())
            if command.tty and all(command.size):
                await self._resize(*command.size)
            if not is_attached:
                trio.lowlevel.spawn_system_task(self._drop_output)
        else:
            try:
                await self._client.ask("POST", f"{self._path}/start", None, {"Detach": True})
            except EngineRefusal as refusal:
                code = NOT_FOUND if "not found" in refusal.message else CANNOT_RUN
                raise TaskFailed(refusal.message, exit_code=code) from None
            trio.lowlevel.spawn_system_task(self._poll_until_exit)
        await self._inspect()

    async def _drop_output(self) -> None:
        while await self.read() is not None:
            pass
        self.close()

    async def _inspect(self) -> None:
        response = await self._client.ask("GET", f"{self._path}/json")
        self.pid = int(response.get("Pid") or self.pid)
        has_begun = response.get("Running") or self.pid or self._stream is None
        if not response.get("Running") and response.get("ExitCode") is not None and has_begun:
            self._end(int(response["ExitCode"]))

    def _end(self, exit_code: int) -> None:
        if self._ended.is_set():
            return
        self.exit_code = exit_code
        self._ended.set()

    async def _poll_until_exit(self) -> None:
        """Poll until the command has ended, or the engine has forgotten it."""
        pauses = backoffs(POLL_FIRST_S, POLL_MAX_S)
        try:
            while not self._ended.is_set():
                await trio.sleep(next(pauses))
                await self._inspect()
        except SwarmError as error:
            logger.info("a command in a container: %s", error)
            self.error = error
            self._end(CANNOT_RUN)

    async def read(self) -> tuple[str, bytes] | None:
        """Return the next output, or None once the output has ended and the exit code is known."""
        while not self._ready:
            data = b""
            if self._stream is not None:
                with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    data = bytes(await self._stream.receive_some(CHUNK_BYTES))
            if data:
                self._ready.extend(self._frames.feed(data))
            elif await self._wait_exit_code():
                return None
        return self._ready.popleft()

    async def _wait_exit_code(self) -> bool:
        """Wait for the exit code after the streams have closed. Return whether the output has ended
        for good, which is False if a subclass has attached again."""
        if not self._ended.is_set():
            self.pid = self.pid or -1  # it has started, even if it exited before a pid was seen
            await self._poll_until_exit()
        return True

    async def feed(self, data: bytes) -> None:
        """Write input as fast as the command reads it; ``b""`` closes its standard input."""
        if self._stream is None:
            return
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            if data:
                await self._stream.send_all(data)
            elif not self._command.tty:
                await self._stream.send_eof()

    def resize(self, rows: int, columns: int) -> None:
        """Resize the terminal, if there is one."""
        if self._command.tty:
            trio.lowlevel.spawn_system_task(self._resize, rows, columns)

    async def _resize(self, rows: int, columns: int) -> None:
        query = {"h": rows, "w": columns}
        with suppress(SwarmError):  # the command may not be running yet, or may have exited
            await self._client.ask("POST", f"{self._path}/resize", query)

    async def wait(self) -> int:
        """Wait until the command has ended; return its exit code."""
        await self._ended.wait()
        assert self.exit_code is not None
        return self.exit_code

    def close(self) -> None:
        """Close the streams."""
        if self._stream is not None:
            trio.lowlevel.spawn_system_task(trio.aclose_forcefully, self._stream)
            self._stream = None

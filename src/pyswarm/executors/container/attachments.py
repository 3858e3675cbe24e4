"""Attaches to the standard streams of a container's main process.

The streams end when the process exits. They also end when the engine stops, in which case the node
attaches again. What the container writes in between is only in its log.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any

import trio

from pyswarm._base.backoff import backoffs
from pyswarm._core.agent import Exited, TaskFailed
from pyswarm._io.docker_client.engine import EngineClient, fields
from pyswarm._io.docker_client.logs import is_running
from pyswarm._io.docker_client.output import FrameSplitter
from pyswarm.errors import SwarmError, Unavailable
from pyswarm.executors.container.execs import POLL_FIRST_S, POLL_MAX_S, ContainerExecution
from pyswarm.model.engine import Command

EXIT_WAIT_S = 2.0
"""How long a container may take to exit after its streams have closed. Only then does the node
attach again, since Podman recreates an exited container for a client that attaches."""


async def attach(
    client: EngineClient, details: Mapping[str, Any], wait: Callable[[], Awaitable[Exited]]
) -> ContainerAttachment:
    """Connect to the container that the engine describes as ``details``; ``wait`` waits for it to
    exit. Raises :class:`TaskFailed` if it does not run."""
    state, config = fields(details, "State"), fields(details, "Config")
    if not state.get("Running"):
        raise TaskFailed("the task does not run")
    streams = Command(argv=(), tty=bool(config.get("Tty")), stdin=bool(config.get("OpenStdin")))
    attachment = ContainerAttachment(client, f"/containers/{details['Id']}", streams, wait)
    attachment.pid = int(state.get("Pid") or 0)
    await attachment.begin()
    return attachment


class ContainerAttachment(ContainerExecution):
    """Implements :class:`pyswarm._core.agent.abilities.Execution` for a container itself."""

    exit_code: int | None

    def __init__(
        self,
        client: EngineClient,
        path: str,
        command: Command,
        wait: Callable[[], Awaitable[Exited]],
    ) -> None:
        super().__init__(client, path, command)
        self._wait = wait
        self._is_closed = False

    async def begin(self) -> None:
        """Attach to the container's streams, which start at the beginning of a frame."""
        query = {"stream": True, "stdin": self._command.stdin, "stdout": True, "stderr": True}
        stream, buffered = await self._client.take_over(f"{self._path}/attach", query)
        if self._is_closed:  # closed while it connected
            await trio.aclose_forcefully(stream)
            return
        self._stream, self._frames = stream, FrameSplitter(is_raw=self._command.tty)
        self._ready.extend(self._frames.feed(buffered) if buffered else ())

    async def _wait_exit_code(self) -> bool:
        if self._stream is not None:
            await trio.aclose_forcefully(self._stream)
        pauses, settled_at = backoffs(POLL_FIRST_S, POLL_MAX_S), trio.current_time() + EXIT_WAIT_S
        while not self._is_closed:
            try:
                if not await is_running(self._client, self._path.rpartition("/")[2]):
                    await self.wait()
                    return True
                if trio.current_time() > settled_at:
                    with suppress(SwarmError):
                        await self.begin()
                        return False
            except Unavailable:
                pass  # the container may continue without its engine
            await trio.sleep(next(pauses))
        return True

    def close(self) -> None:
        """Close the streams; the task continues."""
        self._is_closed = True
        super().close()

    async def feed(self, data: bytes) -> None:
        """Write input as fast as the task reads it."""
        if data and self._command.stdin:
            await super().feed(data)

    async def wait(self) -> int:
        """Wait until the task has ended; return its exit code."""
        self.exit_code = (await self._wait()).code
        return self.exit_code

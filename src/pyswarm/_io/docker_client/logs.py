"""Reads the log of a container, or of a task of a Docker swarm, without gaps or repeated lines,
even if the engine restarts meanwhile.

A stream that broke is opened again just before the time of the last frame, because Podman rounds
that time to a float. Many frames can share a time, so the reader counts those that it has received
for it, and skips as many. An engine that shuts down cleanly closes its streams as if the containers
had ended, so the reader asks the engine whether they really have.

Podman's followed stream is reliable only while its container runs (4.3, ``container_log.go``). It
drops the lines that were not read 250 ms after the end, and it stays open forever if the container
ends while it is being opened. So lines from that stream are used only if the container is still
running after they arrive. The rest of the log is read without ``follow``.
"""

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from functools import partial
from math import nextafter

import trio

from pyswarm._base.backoff import backoffs
from pyswarm._core.agent import LogLine
from pyswarm._io.docker_client.engine import EngineClient, NoSuchObject, fields
from pyswarm._io.docker_client.output import LineAssembler, seconds
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.net.httpclient import HttpReply
from pyswarm.errors import Unavailable

RETRY_S = 0.5
ROUNDING_S = 1e-6  # a float cannot hold the nanoseconds of a log time
# The idle time before Podman is asked whether the container is still running.
SILENCE_FIRST_S, SILENCE_MAX_S = 1.0, 30.0
# The limits of one batch of Podman's output. The container's state is checked once per batch.
BATCH_S, BATCH_BYTES = 0.05, 1 << 20

MayContinue = Callable[[], Awaitable[bool]]
Batches = AsyncGenerator[Iterable[LogLine]]


async def read_lines(
    client: EngineClient,
    path: str,
    *,
    is_terminal: bool,
    since: float,
    follow: bool,
    tail: int | None,
    may_continue: MayContinue | None = None,
) -> AsyncGenerator[LogLine]:
    """Yield the lines of the log at ``path``, as :meth:`pyswarm._core.agent.Executor.logs` does.
    Raises ``EngineRefusal``, and without ``follow`` also ``Unavailable``. ``may_continue`` tells
    whether more may come though the stream has ended."""
    # `since` may be the time of a line, whose nanoseconds were rounded up to a float.
    log = _LogCursor(client, path, is_terminal, nextafter(since, 0), tail)
    while True:
        if follow and may_continue is not None:
            batches = (
                log.follow_podman(may_continue) if client.is_podman else log.follow(may_continue)
            )
        else:
            batches = log.read(follow=follow)
        try:
            async with aclosing(batches):
                if log.tail:
                    for line in await log.read_tail(log.tail, is_final=not follow):
                        yield line
                    if not follow:
                        return
                async for batch in batches:
                    for line in batch:
                        yield line
            break
        except Unavailable:
            if not follow:
                raise
        await trio.sleep(RETRY_S)
    for line in log.lines.close():
        yield line


class _LogCursor:
    """A position in one log. Each of the reading methods continues from there."""

    def __init__(
        self, client: EngineClient, path: str, is_terminal: bool, since: float, tail: int | None
    ) -> None:
        self._client, self._since, self.tail = client, since, tail
        self._bytes_received = 0  # by all reads of this cursor
        self._new_cursor = partial(_LogCursor, client, path, is_terminal)
        # Podman's native route uses frames for terminals too. Its Docker-compatible route would
        # put timestamps in the middle of a terminal's lines.
        self._path = f"/libpod{path}" if client.is_podman else path
        self.lines = LineAssembler(
            is_terminal=is_terminal,
            is_raw=is_terminal and not client.is_podman,
            loses_newlines=not client.is_podman and client.api < (1, 42),
        )

    @asynccontextmanager
    async def _open(self, *, follow: bool) -> AsyncIterator[HttpReply]:
        last = self.lines.last
        since = max(self._since, seconds(last) - ROUNDING_S)
        query = {"stdout": True, "stderr": True, "timestamps": True, "follow": follow} | {
            "since": f"{since:.9f}" if since else None,
            "tail": None if last else self.tail,
        }
        async with self._client.open("GET", self._path, query) as reply:
            self.lines.resume()
            yield reply

    async def read(self, *, follow: bool = False) -> Batches:
        """Yield the lines of one stream."""
        async with self._open(follow=follow) as reply:
            while part := await reply.receive():
                self._bytes_received += len(part)
                yield self.lines.feed(part)

    async def follow(self, may_continue: MayContinue) -> Batches:
        """Yield lines until the container's end. Raises ``Unavailable`` if they end before it."""
        async with aclosing(self.read(follow=True)) as batches:
            async for batch in batches:
                yield batch
        if await may_continue():
            raise Unavailable("the engine has ended the log of a container that runs")

    async def follow_podman(self, may_continue: MayContinue) -> Batches:
        """Like :meth:`follow`, for Podman's less reliable stream."""
        if self.tail is not None:
            yield await self.read_tail(self.tail)
        reply: HttpReply | None = None
        data = b""
        async with AsyncExitStack() as stack:
            while await may_continue():
                if reply is not None and not data:
                    raise Unavailable("the engine has ended the log of a container that runs")
                yield self.lines.feed(data)
                data = b""
                with trio.CancelScope() as scope:
                    async with run_alongside(partial(_cancel_at_end, scope, may_continue)):
                        # Podman sends no response headers until there is a first line.
                        reply = reply or await stack.enter_async_context(self._open(follow=True))
                        data = await _receive_batch(reply)
        try:
            async with aclosing(self.read()) as batches:
                async for batch in batches:
                    yield batch
        except NoSuchObject:
            if reply is None:
                raise
            # The log was removed and cannot be read again, so use the last data from the stream.
            yield self.lines.feed(data)

    async def read_tail(self, count: int, *, is_final: bool = False) -> Iterable[LogLine]:
        """Return the last lines; with ``is_final``, an unfinished one counts too.

        An engine's ``tail`` counts frames, and a long line has several, so more frames are
        requested until they hold one extra line. The log is then read again from that line's
        timestamp, because the cursor's position is a timestamp plus a frame count.
        """
        frames, previous_bytes = count + 1, 0
        while True:
            probe = self._new_cursor(self._since, frames)
            last = await probe._read_last(count + 1)
            if len(last) > count:
                self._since = max(self._since, last[0].time - ROUNDING_S)
            if len(last) > count or probe._bytes_received <= previous_bytes:
                break
            frames, previous_bytes = 4 * frames, probe._bytes_received
        cursor = self._new_cursor(self._since, None)
        last = await cursor._read_last(count)
        last.extend(cursor.lines.close() if is_final else ())
        self.lines, self.tail = cursor.lines, None
        return last

    async def _read_last(self, count: int) -> deque[LogLine]:
        last: deque[LogLine] = deque(maxlen=count)
        async for batch in self.read():
            last.extend(batch)
        return last


async def _receive_batch(reply: HttpReply) -> bytes:
    """Wait for data, and batch it with whatever arrives within ``BATCH_S``. Return b"" at the end
    of the stream."""
    data = bytearray(await reply.receive())
    with trio.move_on_after(BATCH_S):
        while data and len(data) < BATCH_BYTES and (part := await reply.receive()):
            data += part
    return bytes(data)


async def _cancel_at_end(scope: trio.CancelScope, may_continue: MayContinue) -> None:
    for pause in backoffs(SILENCE_FIRST_S, SILENCE_MAX_S):
        await trio.sleep(pause)
        with suppress(Unavailable):
            if not await may_continue():
                scope.cancel()


async def is_running(client: EngineClient, container_id: str) -> bool:
    """Return whether a container may still write."""
    try:
        details = await client.ask("GET", f"/containers/{container_id}/json")
    except NoSuchObject:
        return False
    return bool(fields(details, "State").get("Running"))

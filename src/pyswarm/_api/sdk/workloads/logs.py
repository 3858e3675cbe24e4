"""Reads the logs of one task, or of a service with all tasks that it gets meanwhile.

A task whose log is unavailable (its node is down, or its log driver keeps none) does not delay the
other tasks. Without ``follow``, the stream ends with an error that says which logs are missing. A
follower keeps trying a node that does not answer, until the swarm declares that node down.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from math import isfinite
from typing import TYPE_CHECKING, Any, TypedDict

import attrs
import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend
from pyswarm._api.sdk.streams import Stream
from pyswarm._base.exports import exported_by
from pyswarm._io.failures.errorgroups import leaves
from pyswarm.errors import (
    FailedPrecondition,
    Internal,
    InvalidArgument,
    NotFound,
    ResourceExhausted,
    SwarmError,
    Unavailable,
    Unimplemented,
    exception_text,
)
from pyswarm.model import NodeState, Task, TaskState, parse_duration
from pyswarm.model.encoding.serializable import Json, Serializable
from pyswarm.model.objects import NO_READING
from pyswarm.model.value import since as since_format

if TYPE_CHECKING:
    from pyswarm._core.store import Store


Since = float | str | timedelta | datetime
"""Seconds since the epoch, a date and time (``2026-11-22T21:00Z``), or how long ago (``10m``)."""

TAIL_MAX = 2**31 - 1  # more lines than any log has, and a number that every engine accepts


def log_query(
    task_id: str,
    *,
    now: float,
    follow: bool = False,
    tail: int | str | None = None,
    since: Since = 0.0,
    stdout: bool = True,
    stderr: bool = True,
) -> core.LogQuery:
    """Return the query for a task's lines. Raises ``InvalidArgument``."""
    if not (stdout or stderr):
        raise InvalidArgument("you must choose at least one stream")
    if not isfinite(start := since_time(since, now)):
        raise InvalidArgument(f'invalid value for "since": {since!r}', hint="use a finite time")
    # A node ends the connection to a manager that sends it values of other types.
    count = tail_lines(tail)
    count = count and min(count, TAIL_MAX)
    return core.LogQuery(task_id, start, bool(follow), count, bool(stdout), bool(stderr))


def tail_lines(tail: int | str | None) -> int | None:
    """Return a number of lines; None (or ``"all"``) means all."""
    if tail is None or tail == "all":
        return None
    if isinstance(tail, str) and tail.isdecimal():
        tail = int(tail)
    if not isinstance(tail, int) or isinstance(tail, bool) or tail < 0:
        raise InvalidArgument(f'tail must be a number of lines or "all", not {tail!r}')
    return tail


def since_time(since: Since, now: float) -> float:
    """Return the time in seconds since the epoch."""
    if isinstance(since, datetime):
        return (since if since.tzinfo is not None else since.astimezone()).timestamp()
    if isinstance(since, timedelta):
        return now - since.total_seconds()
    if isinstance(since, str):
        return _parse_since(since, now)
    return parse_duration(since)  # this rejects anything but a finite number


def _parse_since(text: str, now: float) -> float:
    with suppress(ValueError):
        return float(text)
    try:
        when = datetime.fromisoformat(text)
    except ValueError:
        try:
            return now - parse_duration(text)
        except InvalidArgument:
            raise InvalidArgument(
                f'invalid value for "since": {text!r}',
                hint='a date and time ("2026-11-22T21:00:00Z"), or how long ago ("10m")',
            ) from None
    return since_time(when, now)


def rfc3339(time: float) -> str:
    """Format a time as Docker writes it before a line."""
    seconds, nanoseconds = divmod(round(time * 1e9), 10**9)
    stamp = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    return f"{stamp}.{nanoseconds:09d}Z"


TaskSelector = Callable[["Store"], Iterable[Task]]
"""A function that returns the tasks whose logs are wanted now. It raises ``NotFound`` once no more
tasks can appear."""

INCOMPLETE = (
    "warning: incomplete log stream. some logs could not be retrieved for the following reasons: "
)

BATCHES_AHEAD = 4  # batches fetched before the reader asks for them
READERS_PER_STEP = 20  # the logs that are opened or closed before the node does other work
READS_PER_NODE = 8  # the logs that one stream reads from a node at once, besides those it follows
RETRY_S = 2.0  # the pause before a follower asks a node again


@exported_by("pyswarm")
@attrs.frozen
class TaskLine(Serializable):
    """One line that a task wrote. ``time`` is seconds since the epoch, by its node's clock.

    ``str`` gives the line itself, after its time and source if these were asked for.
    """

    task_id: str
    """The id of the task that wrote the line."""
    task_name: str
    """That task's name."""
    node_id: str
    """That task's node."""
    stream: str
    """``"stdout"`` or ``"stderr"``."""
    time: float
    """When the line was written."""
    data: bytes
    """The line, without its newline."""
    service_id: str = ""
    """That task's service."""
    timestamps: bool = attrs.field(default=False, repr=False)
    details: bool = attrs.field(default=False, repr=False)
    _is_partial: bool = attrs.field(default=False, repr=False, eq=False, metadata=since_format(13))

    @property
    def text(self) -> str:
        """The line as a string, with U+FFFD in place of bytes that are not valid UTF-8."""
        return self.data.decode(errors="replace")

    def to_dict(self) -> dict[str, Json]:
        """Return plain JSON data: ``text`` is the line, and ``data`` its bytes in base64."""
        return {**super().to_dict(), "text": self.text}

    def __str__(self) -> str:
        words = [rfc3339(self.time)] if self.timestamps else []
        if self.details:
            words.append(
                f"com.docker.swarm.node.id={self.node_id},"
                f"com.docker.swarm.service.id={self.service_id},"
                f"com.docker.swarm.task.id={self.task_id}"
            )
        return " ".join((*words, self.text))


class _LogStreamSource:
    """The source of one log stream. It reads each task's log in the node's loop."""

    def __init__(
        self,
        backend: StoreBackend,
        select_tasks: TaskSelector,
        query: core.LogQuery,
        display: dict[str, bool],
    ) -> None:
        self._backend = backend
        self._select_tasks = select_tasks
        self._log_query = query
        self._is_single_task = bool(query.task_id)
        self._display = display
        self._scope = trio.CancelScope()  # cancelling it stops the readers, a few at a time
        self._reader_scopes: dict[trio.CancelScope, None] = {}
        self._readers_ended = trio.lowlevel.ParkingLot()
        self._is_closed = False
        self._send, self._receive = trio.open_memory_channel[list[TaskLine]](BATCHES_AHEAD)
        self._seen: dict[str, None] = {}
        self._unread: defaultdict[str, deque[tuple[Task, core.LogQuery]]] = defaultdict(deque)
        self._readers = Counter[str]()  # both are by node
        self._error: SwarmError | None = None
        self._missing: dict[str, None] = {}  # the reasons for missing lines, each once

    async def open(self) -> None:
        """Start the sources. Raises ``FailedPrecondition`` on a worker."""
        await self._backend.barrier()
        self._backend.nursery.start_soon(self._run)

    async def _run(self) -> None:
        with self._send:
            try:
                async with trio.open_nursery() as nursery:
                    with self._scope:
                        await self._read_all(nursery)
                    for count, scope in enumerate(list(self._reader_scopes), 1):
                        scope.cancel()
                        if count % READERS_PER_STEP == 0:
                            await trio.lowlevel.checkpoint()
            except* Exception as bugs:  # a bug or a malformed handle ends this stream, not the node
                self._error = Internal("; ".join(map(exception_text, leaves(bugs))))
        if self._is_closed:
            self._receive.close()

    async def _read_all(self, nursery: trio.Nursery) -> None:
        """Start the readers, and wait until they have ended or must be stopped."""
        try:
            await self._follow_tasks(nursery)
        except SwarmError as error:
            self._error = error
            if isinstance(error, FailedPrecondition):  # the manager was demoted
                return
        if self._reader_scopes:
            await self._readers_ended.park()

    async def _follow_tasks(self, nursery: trio.Nursery) -> None:
        """Open a source for each task that has started and, while following, for each task that
        starts later."""
        backend, query = self._backend, self._log_query
        while True:
            pending = False
            try:
                with core.View(backend.store) as view:
                    tasks = [one for one in self._select_tasks(view) if one.id not in self._seen]
            except NotFound:
                return  # the service or task was removed, so its open streams end too
            for count, task in enumerate(tasks, 1):
                if count % READERS_PER_STEP == 0:
                    await trio.lowlevel.checkpoint()
                unplaced_reason = f"task {task.id} has not been scheduled"
                if not task.node_id or task.state < TaskState.STARTING:
                    pending = True
                    if self._is_single_task and not task.node_id:
                        self._missing[unplaced_reason] = None
                    continue
                self._missing.pop(unplaced_reason, None)
                self._seen[task.id] = None
                self._start_reading(nursery, task, query)
            if not self._log_query.follow or (self._is_single_task and not pending):
                return
            query = attrs.evolve(query, tail=None)  # all lines of a later task are new
            backend.check_alive()
            await backend.wait_outdated(view)

    def _start_reading(self, nursery: trio.Nursery, task: Task, query: core.LogQuery) -> None:
        """Follow a task at once. A log that has an end waits for its turn."""
        if query.follow and task.state <= TaskState.RUNNING:
            own_query = attrs.evolve(query, task_id=task.id)
            self._start_reader(nursery, partial(self._read, task, own_query))
            return
        self._unread[task.node_id].append((task, query))
        if self._readers[task.node_id] < READS_PER_NODE:
            self._readers[task.node_id] += 1
            self._start_reader(nursery, partial(self._read_in_turn, task.node_id))

    def _start_reader(self, nursery: trio.Nursery, read: Callable[[], Awaitable[object]]) -> None:
        """Run ``read`` in its own scope, since a shared one would cancel all in a single step."""
        scope = trio.CancelScope()
        self._reader_scopes[scope] = None

        async def run() -> None:
            with scope:
                await read()
            del self._reader_scopes[scope]
            if not self._reader_scopes:
                self._readers_ended.unpark_all()

        nursery.start_soon(run)

    async def _read_in_turn(self, node_id: str) -> None:
        unread = self._unread[node_id]
        while unread:
            task, query = unread.popleft()
            await trio.lowlevel.checkpoint()
            if not await self._read(task, attrs.evolve(query, task_id=task.id, follow=False)):
                unread.clear()  # each of them could take a timeout to fail
        self._readers[node_id] -= 1

    async def _read(self, task: Task, query: core.LogQuery) -> bool:
        """Pass on a task's lines, or note why not. Return whether its node is available."""

        async def put(lines: core.Lines) -> None:
            await self._send.send([self._line(task, line) for line in lines])

        try:
            if not task.keeps_log:
                raise Unimplemented(NO_READING)
            await self._fetch(task, query, put)
        except Unavailable:
            queued = (other for other, _ in self._unread.get(task.node_id, ()))
            if self._is_single_task or not all(map(self._is_of_earlier_run, (task, *queued))):
                self._missing[f"node {task.node_id} is not available"] = None
            return False
        except SwarmError as error:
            self._missing[f"task {task.id}: {error.message}"] = None
            # A follower would never reach the end of the stream, where missing logs are reported.
            is_lost = isinstance(error, Internal) and self._log_query.follow
            if self._is_single_task or is_lost or isinstance(error, ResourceExhausted):
                self._error = error
                self._scope.cancel()
        return True

    def _is_of_earlier_run(self, task: Task) -> bool:
        """A job's log counts as complete without the unfinished tasks of its earlier runs."""
        service = self._backend.store.service(task.service_id)
        if service is None or service.job_status is None or task.state is TaskState.COMPLETE:
            return False
        return task.job_iteration != service.job_status.iteration

    async def _fetch(self, task: Task, query: core.LogQuery, put: core.LineSink) -> None:
        position = core.LogPosition(query)
        keeps_trying = self._log_query.follow and not self._is_single_task
        while True:
            node = self._backend.store.node(task.node_id)
            if node is None or node.state is NodeState.DOWN:
                raise Unavailable("the task's node is down or was removed")
            try:
                await self._backend.log_broker.fetch(
                    node.id, node.addr, position.rest(), position.only_new(put)
                )
                return
            except Unavailable:
                if not keeps_trying:
                    raise
                if self._backend.store.task(task.id) is None:
                    return  # its log is gone, but the node's other logs must still be read
            await trio.sleep(RETRY_S)

    def _line(self, task: Task, line: core.LogLine) -> TaskLine:
        return TaskLine(
            task.id,
            task.name,
            task.node_id,
            line.stream,
            line.time,
            line.data,
            task.service_id,
            **self._display,
            is_partial=line.is_partial,
        )

    async def take(self) -> list[TaskLine] | None:
        """Return the next lines; None at the end."""
        try:
            return await self._receive.receive()
        except trio.EndOfChannel:
            if self._error is not None:
                raise self._error from None
            if self._missing and (self._is_single_task or not self._log_query.follow):
                reasons = list(self._missing)
                text = INCOMPLETE + ", ".join(reasons)
                raise Unavailable(text, details={"reasons": reasons}) from None
            return None

    def close(self) -> None:
        """Stop the sources."""
        self._is_closed = True
        self._scope.cancel()
        if not self._reader_scopes:  # otherwise, this would wake all that wait to send
            self._receive.close()


@exported_by("pyswarm")
class LogOptions(TypedDict, total=False):
    """The keywords of ``logs``, as Docker names them."""

    follow: bool
    """Continue with new lines as they are written."""
    tail: int | str | None
    """The number of last lines of each task; ``"all"`` or None for all that are kept."""
    since: Since
    """The earliest time: seconds since the epoch, a date and time, or how long ago (``"10m"``)."""
    timestamps: bool
    """``str(line)`` begins with the time."""
    details: bool
    """``str(line)`` says which node, service and task it is from."""
    stdout: bool
    """Whether to include standard output."""
    stderr: bool
    """Whether to include standard error. Both streams are included by default."""


def read_logs(
    backend: StoreBackend, select_tasks: TaskSelector, options: LogOptions, *, task_id: str = ""
) -> Stream[TaskLine]:
    """Yield the lines of the tasks that ``select_tasks`` finds, as they arrive. ``task_id`` is set
    for the log of a single task.

    The lines of a task come in order. Lines that the reader has not taken stay on the nodes. If
    lines are missing (a node is down, a log driver keeps none), the stream ends with
    ``Unavailable``, whose ``details["reasons"]`` says why; while following a service they are left
    out. For a single task whose log driver keeps no lines, ``Unimplemented`` is raised. The stream
    ends with ``ResourceExhausted`` if a node has no place for it.
    """
    remaining: dict[str, Any] = dict(options)
    display = {name: bool(remaining.pop(name, False)) for name in ("timestamps", "details")}
    query = log_query(task_id, now=backend.now(), **remaining)
    return Stream(backend.loop, _LogStreamSource(backend, select_tasks, query, display))

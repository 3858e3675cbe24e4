"""Asynchronous iterators that a program may leave at any point.

Programs often leave an ``async for`` over events or logs with ``break``, or by cancellation. An
abandoned generator warns when it is collected; a stream just releases its resources in the node's
loop. Items are fetched in batches, so that a reader in another thread rarely has to wake that loop.
"""

from __future__ import annotations

import asyncio
import sys
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Generic, Protocol, Self, TypeVar
from weakref import WeakKeyDictionary, WeakSet

import trio

from pyswarm._base.exports import exported_by
from pyswarm._io.failures.tracebacks import shorten_traceback
from pyswarm._io.loops import NodeStopped, ReadAhead, TrioLoop
from pyswarm.errors import Cancelled, FailedPrecondition, SwarmError

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

ITEMS_PER_YIELD = 16
"""A stream whose source never waits lets other tasks run after this many items, or one batch."""


class Source(Protocol[T_co]):
    """The source of a stream. Its methods are called in the node's loop."""

    async def open(self) -> None:
        """Start the source, before the first ``take``. It is called again only if it raised."""
        ...

    async def take(self) -> Sequence[T_co] | None:
        """Return the next items, or None at the end."""
        ...

    def close(self) -> None:
        """Release everything. May be called without ``open``, and repeatedly."""
        ...


class PushingSource(ABC, Generic[T]):
    """A source that can pass on batches without waking the task that waits for it."""

    @abstractmethod
    async def push(self, accept: Callable[[Sequence[T]], bool]) -> Sequence[T] | None:
        """Like :meth:`Source.take`, but batches may be offered to ``accept`` during the wait. A
        batch that it declines is returned."""


@exported_by("pyswarm")
class Stream(Generic[T]):
    """An asynchronous iterator, and a context manager that closes it.

    A cancelled read loses no item. Closing the stream ends the iteration of a task that waits for
    it. A stream closes itself when it is dropped. Outside ``async with``, it also closes when an
    asyncio task ends after being cancelled in an ``async for`` over it.
    """

    _reads_ahead = False  # whether to fetch items before a reader in another thread asks for them

    def __init__(self, loop: TrioLoop, source: Source[T], *, opens_on_entry: bool = False) -> None:
        self._loop = loop
        self._opens_on_entry = opens_on_entry
        self._source = source
        self._open: Callable[[], Awaitable[None]] = source.open  # a view adds its time limit
        self._items: deque[T] = deque()
        self._is_opened = False
        self._is_closed = False
        self._is_iterated = False  # whether it is read by `async for`
        self._is_managed = False  # whether an `async with` block will close it
        self._is_abandoned = False  # whether its reader was cancelled; see `_abandon`
        self._readers: list[trio.CancelScope] = []
        self._read_lock = trio.Lock()
        self._ahead: ReadAhead[T] | None = None  # while this is set, nobody else reads the source
        self._items_since_yield = 0  # items fetched since this stream last yielded to the loop

    def __aiter__(self) -> Self:
        self._is_iterated = True
        return self

    async def __anext__(self) -> T:
        if self._is_abandoned:
            self._resume()
        while not self._is_closed:
            if self._items:
                try:
                    return self._items.popleft()
                except IndexError:  # another thread has taken it
                    pass
            try:
                if (ahead := self._ahead) is None:
                    goes_ahead = self._reads_ahead and not self._loop.is_current
                    await self._loop.run(self._fetch_ahead if goes_ahead else self._fetch)
                elif ahead.has_ended:
                    self._end_read_ahead(ahead)
                else:
                    await ahead.wait()
            except Cancelled as error:
                self._end_with_node(error)
            except SwarmError as error:
                shorten_traceback(error)
                raise
            except asyncio.CancelledError:
                if self._is_iterated and not self._is_managed:
                    self._abandon()
                raise
        raise StopAsyncIteration

    def _abandon(self) -> None:
        """Close the stream when the current asyncio task ends, unless it is read again before.

        Web frameworks leave the cancellation in a reference cycle, whose traceback would keep the
        stream open until the next full garbage collection.
        """
        task = asyncio.current_task()
        assert task is not None
        if task not in _abandoned_by:
            _abandoned_by[task] = WeakSet()
            task.add_done_callback(_close_abandoned)
        _abandoned_by[task].add(self)
        self._is_abandoned = True

    def _resume(self) -> None:
        if self._is_closed:
            raise FailedPrecondition(
                "this stream was closed because the task that iterated over it was cancelled",
                hint="to share a stream between tasks, keep it open with `async with`",
            )
        self._is_abandoned = False

    def _next_blocking(self) -> T:
        """The blocking equivalent of ``anext``."""
        if self._is_abandoned:
            self._resume()
        while not self._is_closed:
            with suppress(IndexError):
                return self._items.popleft()
            try:
                if (ahead := self._ahead) is None:
                    fetch = self._fetch_ahead if self._reads_ahead else self._fetch
                    self._loop.call(fetch, poll=self._check_thread_cancelled)
                elif ahead.has_ended:
                    self._end_read_ahead(ahead)
                else:
                    ahead.wait_blocking(self._check_thread_cancelled)
            except Cancelled as error:
                self._end_with_node(error)
        raise StopAsyncIteration

    def _check_thread_cancelled(self) -> None:
        """Raise the cancellation of the AnyIO task that waits for this thread, if there is one.

        Starlette iterates over a blocking response in AnyIO's worker threads. When the client
        disconnects, it cancels that task, but then still waits for the thread.
        """
        if (anyio := sys.modules.get("anyio")) is None:
            return
        try:
            anyio.from_thread.check_cancelled()
        except RuntimeError, AttributeError:
            return  # this is not one of AnyIO's threads, or AnyIO is older than 4.1
        except BaseException:
            if self._is_iterated and not self._is_managed:
                self.close()  # see `_abandon`
                self._is_abandoned = True
            raise

    def _end_with_node(self, error: Cancelled) -> None:
        """End an open stream if its node has stopped; otherwise raise ``error``."""
        if not isinstance(error, NodeStopped) or not self._is_opened:
            raise error
        self.close()

    async def _fetch_ahead(self) -> None:
        """Fetch a batch, and keep fetching in the background unless another reader is waiting."""
        await self._fetch()
        if self._ahead is None and not (self._is_closed or self._readers):
            self._ahead = ReadAhead(self._loop, self._source.take, self._items)
            if self._is_closed:  # by another thread, just now
                self._ahead.cancel()

    def _end_read_ahead(self, ahead: ReadAhead[T]) -> None:
        """Act on the reason for which reading ahead has ended, once its items have been read."""
        if self._items or self._ahead is not ahead:
            return
        self._ahead = None
        if ahead.is_exhausted:
            self.close()
        elif ahead.error is not None:
            try:
                raise ahead.error
            finally:
                ahead.error = None  # a reference cycle would keep the stream open

    async def _pass_on(self, accept: Callable[[Sequence[T]], bool]) -> None:
        """Give each batch straight to ``accept``, which costs much less than reading it. The first
        batch that it declines, which it may be offered twice, is left for the next read. This does
        nothing in another loop."""
        if self._loop.is_current:
            try:
                await self._fetch(accept=accept)
            except Cancelled as error:
                self._end_with_node(error)

    async def _fetch(
        self, only_open: bool = False, accept: Callable[[Sequence[T]], bool] | None = None
    ) -> None:
        """Add the next batch to ``_items``. This runs in the node's loop, so that the batch is kept
        even if a reader in another thread is cancelled just as it arrives."""
        with trio.CancelScope() as scope:
            self._readers.append(scope)
            try:
                await self._acquire_source()
                try:
                    if self._items or self._is_closed or self._ahead is not None:
                        return
                    if not self._is_opened:
                        await self._open()
                        self._is_opened = True
                    source = self._source
                    take: Callable[[], Awaitable[Sequence[T] | None]] = source.take
                    if accept is not None and isinstance(source, PushingSource):
                        take = partial(source.push, accept)
                    items = () if only_open else await take()
                    while items and accept is not None and accept(items):
                        items = await take()
                finally:
                    self._read_lock.release()
            finally:
                self._readers.remove(scope)
            if items is None:
                self.close()
            else:
                self._items.extend(items)
                self._items_since_yield += len(items) or 1

    async def _acquire_source(self) -> None:
        """Wait until no other reader uses the source. This yields to other tasks once every few
        items and not before each one, since an iteration of the loop costs more than an item."""
        if self._read_lock.locked() or self._items_since_yield >= ITEMS_PER_YIELD:
            self._items_since_yield = 0
            await self._read_lock.acquire()
        else:
            await trio.lowlevel.checkpoint_if_cancelled()
            self._read_lock.acquire_nowait()

    async def take(self, most: int) -> list[T] | None:
        """Return the next items, at least one and at most ``most``, or None at the end."""
        try:
            items = [await anext(self)]
        except StopAsyncIteration:
            return None
        while self._items and len(items) < most:
            items.append(self._items.popleft())
        return items

    def close(self) -> None:
        """Stop reading, from any thread. Items that were fetched and not read are dropped."""
        if self._is_closed:
            return
        self._is_closed, self._is_abandoned = True, False
        self._items.clear()
        source, readers = self._source, self._readers
        if (ahead := self._ahead) is not None:
            ahead.cancel()

        def release() -> None:
            for reader in readers:
                reader.cancel()
            source.close()

        self._loop.soon(release)

    async def aclose(self) -> None:
        """Stop reading, as :meth:`close` does."""
        self.close()

    async def __aenter__(self) -> Self:
        self._is_managed = True
        if self._opens_on_entry:
            try:
                await self._loop.run(self._fetch, True)
            except SwarmError as error:
                shorten_traceback(error)
                raise
        return self

    def _enter_blocking(self) -> None:
        """The blocking equivalent of ``__aenter__``."""
        if self._opens_on_entry:
            self._loop.call(self._fetch, True)

    async def __aexit__(self, *_: object) -> None:
        self.close()

    @property
    def _phase(self) -> str:
        return "closed" if self._is_closed else "open" if self._is_opened else "new"

    def __repr__(self) -> str:
        return f"<Stream {self._phase}: read it with `async for`>"

    def __del__(self) -> None:
        self.close()


_abandoned_by: WeakKeyDictionary[asyncio.Task[Any], WeakSet[Stream[Any]]] = WeakKeyDictionary()


def _close_abandoned(task: asyncio.Task[Any]) -> None:
    for stream in _abandoned_by.pop(task):
        if stream._is_abandoned:
            stream.close()
            stream._is_abandoned = True  # so that a later read fails rather than ends silently

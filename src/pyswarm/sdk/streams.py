"""Asynchronous iterators that a program may leave at any point.

Programs often leave an ``async for`` over events or logs with ``break``, or by cancellation. An
abandoned generator warns when it is collected; a stream just releases its resources in the node's
loop. Items are fetched in batches, so that a reader in another thread rarely has to wake that loop.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Generic, Protocol, Self, TypeVar

import trio

from pyswarm.errors import Cancelled
from pyswarm.exports import exported_by
from pyswarm.ioutil.loops import STOPPED, TrioLoop

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Source(Protocol[T_co]):
    """The source of a stream. Its methods are called in the node's loop."""

    async def open(self) -> None:
        """Start; called before the first ``take``, and again only if it did not return."""
        ...

    async def take(self) -> Sequence[T_co] | None:
        """Return the next items, or None at the end."""
        ...

    def close(self) -> None:
        """Release everything. May be called without ``open``, and repeatedly."""
        ...


@exported_by("pyswarm")
class Stream(Generic[T]):
    """An asynchronous iterator, and a context manager that closes it.

    A cancelled read loses no item. Closing the stream ends the iteration of a task that waits for
    it, and a stream that is dropped closes itself.
    """

    def __init__(self, loop: TrioLoop, source: Source[T]) -> None:
        self._loop = loop
        self._source = source
        self._items: deque[T] = deque()
        self._is_opened = False
        self._is_closed = False
        self._readers: list[trio.CancelScope] = []
        self._turn = trio.Lock()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._is_closed:
            with suppress(IndexError):
                return self._items.popleft()
            with self._ending_with_node():
                await self._loop.run(self._fetch)
        raise StopAsyncIteration

    def _next_blocking(self) -> T:
        """Do what ``anext`` does, for a thread."""
        while not self._is_closed:
            with suppress(IndexError):
                return self._items.popleft()
            with self._ending_with_node():
                self._loop.call(self._fetch)
        raise StopAsyncIteration

    @contextmanager
    def _ending_with_node(self) -> Iterator[None]:
        try:
            yield
        except Cancelled as error:
            if error.message != STOPPED or not self._is_opened:
                raise
            self.close()

    async def _fetch(self) -> None:
        """Add the next batch to ``_items``. This runs in the node's loop, so that the batch is kept
        even if a reader in another thread is cancelled just as it arrives."""
        with trio.CancelScope() as scope:
            self._readers.append(scope)
            try:
                async with self._turn:
                    if self._items or self._is_closed:
                        return
                    if not self._is_opened:
                        await self._source.open()
                        self._is_opened = True
                    items = await self._source.take()
            finally:
                self._readers.remove(scope)
            if items is None:
                self.close()
            else:
                self._items.extend(items)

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
        self._is_closed = True
        self._items.clear()
        source, readers = self._source, self._readers

        def release() -> None:
            for reader in readers:
                reader.cancel()
            source.close()

        self._loop.soon(release)

    async def aclose(self) -> None:
        """Stop reading, as :meth:`close` does."""
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        state = "closed" if self._is_closed else "open" if self._is_opened else "new"
        return f"<Stream {state}: read it with `async for`>"

    def __del__(self) -> None:
        self.close()

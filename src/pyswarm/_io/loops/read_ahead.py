"""Fills a stream's buffer in a trio loop, for readers in other loops and threads.

A reader that asks for each batch wakes the loop, which then wakes the reader. With a task that
reads ahead, only the second wake-up is left, and none if the batch has arrived already.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Generic, TypeVar

import trio

from pyswarm._io.host.fork import check_not_forked
from pyswarm._io.loops.calls import Call
from pyswarm._io.loops.handles import TrioLoop, current_loop

T = TypeVar("T")

UNREAD_MAX = 64
"""Reading ahead ends when this many items are unread, which bounds a slow reader's memory."""


class ReadAhead(Generic[T]):
    """A task of ``loop`` that adds the batches of ``take`` to ``items``. It does not refer to its
    stream, so the stream is still closed when the application drops it."""

    def __init__(
        self, loop: TrioLoop, take: Callable[[], Awaitable[Sequence[T] | None]], items: deque[T]
    ) -> None:
        self._loop = loop
        self._items = items
        self._readers: deque[Call] = deque()
        self.has_ended: bool = False
        self.is_exhausted: bool = False
        """Whether it has ended because ``take`` returned None."""
        self.error: Exception | None = None
        """The exception of ``take``, which a reader gets after the items."""
        self.cancel: Callable[[], None] = loop.spawn(self._run, take, on_done=self._end)

    async def _run(self, take: Callable[[], Awaitable[Sequence[T] | None]]) -> None:
        try:
            while len(self._items) < UNREAD_MAX:
                if (batch := await take()) is None:
                    self.is_exhausted = True
                    return
                self._items.extend(batch)
                self._wake_readers()
        except Exception as error:
            self.error = error

    def _end(self) -> None:
        self.has_ended = True
        self._wake_readers()

    async def wait(self) -> None:
        """Wait, in any loop, for an item or for the end. This may also return without either."""
        check_not_forked(self._loop._pid)
        call = Call(trio.sleep_forever, ())
        await current_loop()._await_call(call, self._loop, partial(self._add_reader, call))

    def wait_blocking(self, poll: Callable[[], object]) -> None:
        """Do what :meth:`wait` does, for a thread; see ``Loop.call`` for ``poll``."""
        if self._loop.has_virtual_threads:  # only `call` lets virtual time pass meanwhile
            self._loop.call(self.wait, poll=poll)
            return
        self._loop._check_may_block()
        call = Call(trio.sleep_forever, ())
        self._loop._block(call, partial(self._add_reader, call), poll)

    def _add_reader(self, call: Call) -> None:
        call.abort = self._wake_readers
        self._readers.append(call)
        if self._items or self.has_ended:  # the task may have missed this reader
            self._wake_readers()

    def _wake_readers(self) -> None:
        for _ in range(len(self._readers)):
            try:
                call = self._readers.popleft()
            except IndexError:  # another thread has woken the rest
                return
            call.context.run(call.finish)  # a paused process of a LocalSwarm delays its own calls

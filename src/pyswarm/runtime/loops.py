"""The trio loop that a node runs in: the program's own, or one in another thread.

In the program's loop, a node is delayed by everything else that runs there. With its own loop it is
not, but every call crosses threads: the coroutine runs in the node's loop while the caller waits,
and cancelling the caller cancels it. Values are immutable, so both threads share them.

If the program ends (Ctrl-C, a failing sibling), the node and its callers are cancelled at once, and
the node then refuses their calls. A caller's own cancellation takes precedence over that refusal,
so that only the cause comes out.
"""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from queue import Empty, SimpleQueue
from typing import Any, Protocol, TypeVar, cast

import trio

from pyswarm.errors import Cancelled, SwarmError, Unavailable
from pyswarm.ioutil.asyncio_host import check_trio

T = TypeVar("T")

ASK_TIMEOUT_S = 10.0  # for a loop to answer a question from another thread


class Loop(Protocol):
    """Runs the coroutines that touch a node."""

    async def run(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        """Run ``await function(*args)`` in the node's loop and return its result."""
        ...

    def soon(self, function: Callable[[], object]) -> None:
        """Call ``function`` in the node's loop, if it still runs, without waiting."""
        ...

    def ask(self, function: Callable[[], T]) -> T:
        """Return what ``function`` returns in the node's loop, from any thread. Blocks the thread.

        Raises ``Unavailable`` if the node has stopped or its loop does not answer in time.
        """
        ...


def _ask(thread: int, soon: Callable[[Callable[[], object]], None], function: Callable[[], T]) -> T:
    if threading.get_ident() == thread:
        return function()
    answer: SimpleQueue[tuple[T | None, Exception | None]] = SimpleQueue()

    def look() -> None:
        try:
            answer.put((function(), None))
        except Exception as error:
            answer.put((None, error))

    soon(look)
    try:
        value, error = answer.get(timeout=ASK_TIMEOUT_S)
    except Empty:
        raise Unavailable("the node has stopped, or its event loop is blocked") from None
    if error is not None:
        raise error
    return cast("T", value)


class SameLoop:
    """The caller's own loop."""

    def __init__(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._thread = threading.get_ident()

    def ask(self, function: Callable[[], T]) -> T:
        return _ask(self._thread, self.soon, function)

    def soon(self, function: Callable[[], object]) -> None:
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(function)

    async def run(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        check_trio()
        try:
            return await function(*args)
        except SwarmError:
            await trio.lowlevel.checkpoint_if_cancelled()
            raise


class _Crossing:
    """One call into another loop."""

    def __init__(self) -> None:
        self.home = trio.lowlevel.current_trio_token()
        self.back = trio.Event()
        self.scope = trio.CancelScope()
        self.value: Any = None
        self.error: BaseException | None = None

    async def carry(self, function: Callable[..., Awaitable[Any]], args: tuple[Any, ...]) -> None:
        """Run ``function`` in the node's loop, then wake the caller in any case."""
        self.error = Cancelled("the node has stopped")
        try:
            with self.scope:
                self.value = await function(*args)
            self.error = None
        except Exception as error:
            self.error = error
        finally:
            self.wake()

    def wake(self) -> None:
        """Wake the caller. If its loop has ended, nothing waits any more."""
        with suppress(trio.RunFinishedError):
            self.home.run_sync_soon(self.back.set)


class OtherLoop:
    """A trio loop in a thread of its own, created by :func:`own_loop`."""

    def __init__(self) -> None:
        self._token: trio.lowlevel.TrioToken | None = None
        self._nursery: trio.Nursery | None = None
        self._end = trio.Event()
        self._is_over = False
        self._thread = 0

    def ask(self, function: Callable[[], T]) -> T:
        return _ask(self._thread, self.soon, function)

    async def run(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        check_trio()
        crossing = _Crossing()
        self._soon(lambda: self._start(crossing, function, args))
        try:
            await crossing.back.wait()
        except trio.Cancelled:
            self._soon(crossing.scope.cancel)
            with trio.CancelScope(shield=True):
                await crossing.back.wait()
            raise
        if crossing.error is not None:
            await trio.lowlevel.checkpoint_if_cancelled()
            raise crossing.error
        return cast("T", crossing.value)

    def _start(self, crossing: _Crossing, function: Any, args: tuple[Any, ...]) -> None:
        assert self._nursery is not None
        if self._is_over:
            crossing.error = Cancelled("the node has stopped")
            crossing.wake()
        else:
            self._nursery.start_soon(crossing.carry, function, args)

    def _soon(self, function: Callable[[], object]) -> None:
        assert self._token is not None
        try:
            self._token.run_sync_soon(function)
        except trio.RunFinishedError:
            raise Cancelled("the node has stopped") from None

    def soon(self, function: Callable[[], object]) -> None:
        with suppress(Cancelled):
            self._soon(function)

    async def live(self, started: Callable[[], None]) -> None:
        """Serve calls until :meth:`close`, as the thread's main function."""
        self._token = trio.lowlevel.current_trio_token()
        self._thread = threading.get_ident()
        self._end = trio.Event()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            started()
            await self._end.wait()
            self._is_over = True
            nursery.cancel_scope.cancel()

    def close(self) -> None:
        """Cancel everything that still runs in the loop, and end it."""
        self._soon(self._end.set)


@asynccontextmanager
async def own_loop(name: str = "pyswarm node") -> AsyncIterator[OtherLoop]:
    """Run a new loop in a new thread for the duration of the block."""
    loop = OtherLoop()
    home = trio.lowlevel.current_trio_token()
    started, ended = trio.Event(), trio.Event()

    def main() -> None:
        try:
            trio.run(loop.live, lambda: home.run_sync_soon(started.set))
        finally:
            home.run_sync_soon(ended.set)

    thread = threading.Thread(target=main, name=name, daemon=True)
    with trio.CancelScope(shield=True):
        thread.start()
        await started.wait()
    try:
        yield loop
    finally:
        with trio.CancelScope(shield=True):
            loop.close()
            await ended.wait()
            await trio.to_thread.run_sync(thread.join)

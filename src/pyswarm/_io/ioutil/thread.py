"""A dedicated thread for short blocking calls.

trio's worker threads are unsuitable for two reasons. They end after ten idle seconds, and a process
with a parent-death signal dies when the *thread* that started it ends. Also, a closed executor must
leave no thread behind. Calls run one at a time, in order.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Generic, ParamSpec, TypeVar

import outcome
import trio

P = ParamSpec("P")
T = TypeVar("T")


class _Call(Generic[T]):
    """One call to the thread, and its outcome."""

    __slots__ = ("done", "function", "result", "token")

    def __init__(self, function: Callable[[], T]) -> None:
        self.function = function
        self.token = trio.lowlevel.current_trio_token()
        self.done = trio.Event()

    def run(self) -> None:
        self.result: outcome.Outcome[T] = outcome.capture(self.function)
        with suppress(trio.RunFinishedError):  # the caller's loop has ended
            self.token.run_sync_soon(self.done.set)


class DedicatedThread:
    """A thread that starts with its first call and ends with :meth:`stop`."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._calls: queue.SimpleQueue[_Call[Any] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        self._last: _Call[Any] | None = None
        self._stopped = False

    @property
    def is_idle(self) -> bool:
        """Whether all calls have finished."""
        return self._last is None or self._last.done.is_set()

    async def run(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run ``function`` in the thread; return its result. Cancellation does not interrupt it."""
        call = self._submit(lambda: function(*args, **kwargs))
        with trio.CancelScope(shield=True):
            await call.done.wait()
        return call.result.unwrap()

    async def run_abandonable(
        self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Like :meth:`run`, but abandon the call on cancellation and drop its result."""
        call = self._submit(lambda: function(*args, **kwargs))
        await call.done.wait()
        return call.result.unwrap()

    def stop(self) -> None:
        """End the thread after its pending calls. This blocks, so await them first."""
        thread = self._thread
        self.stop_nowait()
        if thread is not None:
            thread.join()

    def stop_nowait(self) -> None:
        """End the thread after its pending calls, without waiting."""
        self._stopped = True
        if self._thread is not None:
            self._calls.put(None)
            self._thread = None

    def _submit(self, function: Callable[[], T]) -> _Call[T]:
        assert not self._stopped, "the thread was stopped"
        if self._thread is None:
            self._thread = threading.Thread(target=self._main, name=self._name, daemon=True)
            self._thread.start()
        call = self._last = _Call(function)
        self._calls.put(call)
        return call

    def _main(self) -> None:
        while (call := self._calls.get()) is not None:
            call.run()

"""Threads for a node's blocking calls: trio's worker threads, and dedicated ones.

Some calls need a dedicated thread, for two reasons. Worker threads end after ten idle seconds, and
a process with a parent-death signal dies when the *thread* that started it ends. Also, a closed
executor must leave no thread behind. A dedicated thread runs its calls one at a time, in order.
"""

import queue
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import ParamSpec, TypeVar, TypeVarTuple

import outcome
import trio

from pyswarm._io.clock import simulated_clock
from pyswarm._io.virtual.determinism import is_deterministic

P = ParamSpec("P")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")

THREADS_PER_FUNCTION = 40  # as many as trio's default limiter has for all functions together

_limiters = trio.lowlevel.RunVar[dict[str, trio.CapacityLimiter]]("thread limiters")


async def in_thread(function: Callable[[*Ts], T], *args: *Ts, abandon: bool = False) -> T:
    """Call ``function`` in a worker thread. Each function has a limiter of its own, so it waits
    neither for the threads of a trio application nor for other functions that hang."""
    limiter = trio.to_thread.current_default_thread_limiter()
    if simulated_clock() is None:  # a virtual clock waits only for the threads of that limiter
        _limiters.set(limiters := _limiters.get({}))
        name = getattr(getattr(function, "func", function), "__qualname__", "")
        limiter = limiters.setdefault(name, trio.CapacityLimiter(THREADS_PER_FUNCTION))
    return await trio.to_thread.run_sync(
        function, *args, abandon_on_cancel=abandon, limiter=limiter
    )


async def run_blocking(function: Callable[[*Ts], T], *args: *Ts) -> T:
    """Call ``function`` in a worker thread. In virtual time it runs in the loop, since the order in
    which threads finish would change the history."""
    if not is_deterministic():
        return await in_thread(function, *args)
    await trio.lowlevel.checkpoint()
    return function(*args)


class DedicatedThread:
    """A thread that starts with its first call and ends with :meth:`stop`.

    A call that has taken ``patience_s`` is left behind with its thread, and a new thread runs the
    calls that wait. One dead file server then holds up only the calls that need it.
    """

    def __init__(self, name: str, patience_s: float = inf) -> None:
        self._patience_s = patience_s
        self._running: dict[threading.Thread, float] = {}  # when the call in progress began
        self._name = name
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        self._last_done: trio.Event | None = None
        self._stopped = False

    @property
    def is_idle(self) -> bool:
        """Whether all calls have finished."""
        return self._last_done is None or self._last_done.is_set()

    async def run(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run ``function`` in the thread; return its result. Cancellation does not interrupt it."""
        with trio.CancelScope(shield=True):
            result = await self.run_abandonable(function, *args, **kwargs)
        return result  # noqa: RET504 - mypy assumes that the scope can swallow an error

    async def run_abandonable(
        self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Like :meth:`run`, but abandon the call on cancellation and drop its result."""
        return await self.run_shielded(0.0, partial(function, *args, **kwargs))

    async def run_shielded(self, seconds: float, function: Callable[[], T]) -> T:
        """Like :meth:`run` for about ``seconds``, and then like :meth:`run_abandonable`."""
        assert not self._stopped, "the thread was stopped"
        token, done = trio.lowlevel.current_trio_token(), trio.Event()
        results: list[outcome.Outcome[T]] = []

        def call() -> None:
            results.append(outcome.capture(function))
            with suppress(trio.RunFinishedError):  # the caller's loop has ended
                token.run_sync_soon(done.set)

        if self._thread is None:
            self._start_thread()
        self._last_done = done
        self._calls.put(call)
        shielded_until = trio.current_time() + seconds
        while not done.is_set():
            self._replace_stuck_thread()
            left_s = max(shielded_until - trio.current_time(), 0.0)
            with trio.move_on_after(min(self._patience_s, left_s or inf), shield=left_s > 0):
                await done.wait()
        return results.pop().unwrap()

    def _start_thread(self) -> None:
        self._thread = threading.Thread(target=self._main, name=self._name, daemon=True)
        self._thread.start()

    def _replace_stuck_thread(self) -> None:
        if (thread := self._thread) is None or self._calls.empty():
            return
        is_stuck = time.monotonic() - self._running.get(thread, inf) >= self._patience_s
        # Whichever thread removes the entry decides whether the old thread continues.
        if is_stuck and self._running.pop(thread, None) is not None:
            self._start_thread()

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

    def _main(self) -> None:
        thread = threading.current_thread()
        while (call := self._calls.get()) is not None:
            self._running[thread] = time.monotonic()
            call()
            if self._running.pop(thread, None) is None:
                return


async def run_in_own_thread(
    function: Callable[[*Ts], T], *args: *Ts, name: str = "pyswarm call"
) -> T:
    """Run a call that may never return. Cancellation abandons it."""
    thread = DedicatedThread(name)
    try:
        return await thread.run_abandonable(lambda: function(*args))
    finally:
        (thread.stop if thread.is_idle else thread.stop_nowait)()

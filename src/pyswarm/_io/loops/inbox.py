"""The queue through which any thread hands work to an event loop, and blocks for the result.

Waking another thread costs more than most calls do. Each loop therefore has a queue, and only the
first entry wakes it: calls in flight at the same time share their wake-ups in both directions.
"""

import os
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, TypeVar, cast

import outcome

from pyswarm._io.host.fork import check_not_forked
from pyswarm._io.loops.calls import STOPPED, Call, nothing
from pyswarm.errors import Unavailable, UsageError

T = TypeVar("T")

ASK_TIMEOUT_S = 10.0
"""How long :meth:`Inbox.ask` waits for a loop to answer."""

ALIVE_CHECK_S = 0.2
"""How often a waiting caller checks for events that cannot wake it, such as the end of a loop."""


class Inbox(ABC):
    """The part of an event loop's handle that callers can use without a loop of their own."""

    def __init__(self) -> None:
        self._queue: deque[tuple[Callable[[], object], Callable[[], object]]] = deque()
        self._is_woken = False
        self._thread_id = threading.get_ident()
        self._pid = os.getpid()

    @abstractmethod
    def _wake(self, function: Callable[[], object]) -> None:
        """Have the loop call ``function``. Raises ``RuntimeError`` if it has ended."""

    @abstractmethod
    def _start(self, call: Call) -> None:
        """Start a task for ``call``. This is called in the loop."""

    def soon(self, function: Callable[[], object], refused: Callable[[], object] = nothing) -> None:
        """Call ``function`` in the loop without waiting, or ``refused`` if the loop has ended.

        Functions are called in order. This takes no lock, so ``__del__`` may use it.
        """
        self._queue.append((function, refused))
        self._flush()

    def _flush(self) -> None:
        """Wake the loop to process its queue, unless that was done already."""
        if self._is_woken or not self._queue:
            return
        if os.getpid() != self._pid:
            return  # in a forked child, the wake-up would reach the parent's loop
        self._is_woken = True
        try:
            self._wake(self._drain)
        except RuntimeError:
            self._is_woken = False
            self._refuse_all()
        except BaseException:  # Ctrl-C may have come before the wake-up
            self._is_woken = False
            raise

    def _drain(self) -> None:
        self._is_woken = False
        for _ in range(len(self._queue)):
            self._queue.popleft()[0]()

    def _refuse_all(self) -> None:
        while True:
            try:
                _, refused = self._queue.popleft()
            except IndexError:
                return
            refused()

    def _enqueue(self, call: Call) -> None:
        self._queue.append((partial(self._start, call), call.refuse))

    def _expect(self, call: Call, on_done: Callable[[], object]) -> None:
        """Have this loop call ``on_done`` when another one has finished ``call``."""
        call.notify, call.flush = partial(self._queue.append, (on_done, nothing)), self._flush

    def spawn(
        self, function: Callable[..., Awaitable[object]], *args: Any, on_done: Callable[[], object]
    ) -> Callable[[], None]:
        """Start ``function(*args)`` in this loop, and return a function that cancels it.

        ``on_done`` is called in any thread when it has ended, or cannot start. The result is
        discarded.
        """
        call = Call(function, args)
        call.notify = on_done
        self._enqueue(call)
        self._flush()
        return partial(self.soon, call.cancel)

    def call(
        self,
        function: Callable[..., Awaitable[T]],
        *args: Any,
        poll: Callable[[], object] | None = None,
    ) -> T:
        """Run ``await function(*args)`` in this loop, and block the calling thread until it has the
        result.

        Ctrl-C cancels the coroutine, and so does an exception of ``poll``, which is called
        periodically during the wait. Raises ``Cancelled`` if the loop ends first.
        """
        self._check_may_block()
        call = Call(function, args)
        self._block(call, partial(self._enqueue, call), poll)
        return cast("T", call.result())

    def _check_may_block(self) -> None:
        check_not_forked(self._pid)
        if self._is_own_thread():
            raise UsageError(
                "a blocking call from the node's own event loop would never return; "
                "make the call from a plain function or from another thread"
            )

    def _block(
        self, call: Call, send: Callable[[], object], poll: Callable[[], object] | None = None
    ) -> None:
        """Call ``send``, and block the calling thread until this loop has finished ``call``."""
        done = threading.Lock()
        done.acquire()
        call.notify = done.release
        is_main = threading.get_ident() == threading.main_thread().ident
        # A signal that the kernel gives to another thread does not wake the main thread, which
        # alone runs its handler.
        must_wake = poll is not None or is_main
        try:
            with self._without_wake_lock():
                send()
                # The caller may be a signal handler that has interrupted `_flush` after it set the
                # flag, but before it woke the loop. Trusting the flag would then block for ever.
                if is_main:
                    self._is_woken = False
                self._flush()
                while not done.acquire(timeout=ALIVE_CHECK_S if must_wake else -1):
                    (poll or nothing)()
        except BaseException:
            self.soon(call.cancel)
            raise

    def _without_wake_lock(self) -> AbstractContextManager[None]:
        """Release the lock that :meth:`_wake` takes, if the caller is a signal handler that has
        interrupted that method. The loop needs the lock in order to answer the handler."""
        return nullcontext()

    def ask(self, function: Callable[[], T]) -> T:
        """Call ``function()`` in this loop, and return its result. Any thread may call this,
        including the loop's own.

        Raises ``Unavailable`` if the loop has ended or does not answer in time.
        """
        check_not_forked(self._pid)
        if self._is_own_thread():
            return function()
        answer: SimpleQueue[outcome.Outcome[T]] = SimpleQueue()
        self.soon(
            lambda: answer.put(outcome.capture(function)),
            lambda: answer.put(outcome.Error(Unavailable(STOPPED))),
        )
        try:
            result = answer.get(timeout=ASK_TIMEOUT_S)
        except Empty:
            raise Unavailable("the node has stopped, or its event loop is blocked") from None
        return result.unwrap()

    def _is_own_thread(self) -> bool:
        return threading.get_ident() == self._thread_id

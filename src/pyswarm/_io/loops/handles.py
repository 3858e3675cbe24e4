"""Handles on trio and asyncio loops, with which a task of one loop awaits a call in another.

Two handles take part in a call. The target's ``_start`` runs the coroutine, and the caller's
``_await_call`` suspends the calling task and passes on its cancellation. A caller that only needs
an answer from a driver uses :meth:`TrioLoop.await_answer`, which starts no task.
"""

import asyncio
import errno
import logging
import os
import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, closing, suppress
from functools import partial
from typing import Any, TypeVar, cast

import trio

from pyswarm._io import internals
from pyswarm._io.host import fork
from pyswarm._io.host.fork import check_not_forked
from pyswarm._io.loops.asyncio_tasks import AsyncioTasks, cancel_repeatedly
from pyswarm._io.loops.calls import Call, DirectCall, Workers, deliver, nothing
from pyswarm._io.loops.inbox import ALIVE_CHECK_S, Inbox
from pyswarm._io.loops.interrupters import AsyncioInterrupter, Interrupter, TrioInterrupter
from pyswarm._io.loops.waiter import Waiter
from pyswarm._io.trio_clock import keep_clock_running
from pyswarm.errors import Cancelled, SwarmError

T = TypeVar("T")

STANDSTILL_S = 1.0
"""A call that has waited this long for an asyncio loop that is not running gets a warning. Shorter
pauses are usual, for example between a test's fixtures."""

LOOP_HINT = (
    "start the cluster in the event loop that uses it; with pytest-asyncio, give the fixture and "
    "its tests the same loop_scope"
)


class Loop(Inbox):
    """A running event loop, which any thread or other loop can call."""

    @property
    @abstractmethod
    def is_running(self) -> bool:
        """Whether the loop still runs its tasks."""

    @abstractmethod
    async def _await_call(self, call: Call, target: Loop, send: Callable[[], object]) -> None:
        """Call ``send``, wake ``target``, and wait in this loop until ``target`` has finished
        ``call``."""

    @abstractmethod
    def interrupter(self) -> Interrupter:
        """Return an object that can cancel the current task of this loop."""

    def forced_canceller(self) -> Callable[[], None]:
        """Return a function that cancels the current task of this loop even if it has been
        cancelled before. Any thread may call it. Trio repeats a cancellation by itself."""
        return nothing

    def guest(self) -> TrioLoop | None:
        """Return the trio loop in which this loop's nodes run, or None if each gets a thread."""
        return None

    def resume_for(self, function: Callable[[], Awaitable[object]]) -> None:
        """If this loop was stopped in the middle of our calls but can still run, run it until
        ``function()`` has ended. This applies only to asyncio, whose loop can stop while it still
        has tasks, for example on Ctrl-C."""
        return

    async def run(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        """Run ``await function(*args)`` in this loop, and return its result. The caller may be a
        task of any loop.

        A cancelled caller waits until the coroutine has ended. Raises ``Cancelled`` if the loop
        ends first.
        """
        check_not_forked(self._pid)
        caller = _current_caller()
        if caller is self:
            return await function(*args)
        call = Call(function, args)
        await caller._await_call(call, self, partial(self._enqueue, call))
        return cast("T", call.result())

    def call_in_place(self, function: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> T:
        """Like :meth:`call`, for a coroutine that works in any loop. It runs in the calling thread,
        which blocks wherever the coroutine waits for a loop."""
        self._check_may_block()
        was_active, _blocking.is_active = _blocking.is_active, True
        try:
            with closing(function(*args)) as coroutine:
                coroutine.send(None)
        except StopIteration as end:
            return cast("T", end.value)
        finally:
            _blocking.is_active = was_active
        raise AssertionError(f"{function!r} needs an event loop")


class _BlockingCaller(threading.local):
    """Stands in for the event loop of a thread that is in :meth:`Loop.call_in_place`."""

    is_active = False

    async def _await_call(self, call: Call, target: Loop, send: Callable[[], object]) -> None:
        self.is_active = False  # signal handlers and other greenlets may run during the wait
        try:
            target._block(call, send)
        finally:
            self.is_active = True


_blocking = _BlockingCaller()


def _current_caller() -> Loop | _BlockingCaller:
    return _blocking if _blocking.is_active else current_loop()


# -- trio

_trio_loop = trio.lowlevel.RunVar["TrioLoop"]("pyswarm loop")


class TrioLoop(Loop):
    """A trio loop. :func:`trio_loop` returns the running one."""

    has_virtual_threads = False
    """Whether the threads of :meth:`run_in_thread` follow a virtual clock."""

    def __init__(self) -> None:
        super().__init__()
        self._token: trio.lowlevel.TrioToken | None = None
        self._workers = Workers()
        self._answered: list[DirectCall] = []

    def _attach(self) -> None:
        """Bind this handle to the running trio loop."""
        self._token = trio.lowlevel.current_trio_token()
        self._thread_id = threading.get_ident()
        keep_clock_running()
        _trio_loop.set(self)

    @property
    def is_running(self) -> bool:
        return True  # trio runs everything that it has accepted, and refuses the rest

    @property
    def is_current(self) -> bool:
        """Whether the caller is a task of this loop."""
        return (
            threading.get_ident() == self._thread_id  # much quicker than the other tests
            and trio.lowlevel.in_trio_task()
            and trio.lowlevel.current_trio_token() is self._token
        )

    async def run(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        if not self.is_current:
            return await super().run(function, *args)
        if self._pid != fork.last_pid:
            check_not_forked(self._pid)
        try:
            return await function(*args)
        except SwarmError:
            # When a program is cancelled, the node stops too and refuses the calls in progress.
            # The cancellation takes precedence, so that the caller sees only the cause.
            await trio.lowlevel.checkpoint_if_cancelled()
            raise

    def run_in_place(self, function: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        """Like :meth:`run`, for a coroutine that works in any loop. It runs in the caller's loop,
        which saves a switch of threads."""
        return self.run(function) if self.is_current else function()

    async def await_answer(
        self,
        begin: Callable[[Waiter | DirectCall], object],
        then: Callable[[Any], Any] | None = None,
    ) -> Any:
        """Call ``begin(waiter)`` in this loop, and return the waiter's answer, converted in this
        loop by ``then``. The caller may be a task of any loop, and no task is started for it.

        Whoever answers must call :meth:`deliver_answers` afterwards. Raises ``Cancelled`` if the
        loop has ended.
        """
        if self.is_current:
            begin(waiter := Waiter())
            value = await waiter.wait()
            return value if then is None else then(value)
        check_not_forked(self._pid)
        call = DirectCall(begin, then, self._answered)
        send = partial(self._queue.append, (call.start, call.refuse))
        await _current_caller()._await_call(call, self, send)
        return call.result()

    async def evaluate(self, function: Callable[[], T]) -> T:
        """Return ``function()``, called in this loop. The caller may be a task of any loop."""
        if self.is_current:
            return function()
        value: T = await self.await_answer(lambda waiter: waiter.answer(None), lambda _: function())
        return value

    def deliver_answers(self) -> None:
        """Wake the callers in other loops whose waiters have been answered."""
        if self._answered:
            deliver(self._answered)

    @property
    def has_queued_calls(self) -> bool:
        """Whether further calls from other loops or threads are about to begin."""
        return bool(self._queue)

    def _drain(self) -> None:
        super()._drain()
        self.deliver_answers()

    def _wake(self, function: Callable[[], object]) -> None:
        if self._token is None:
            raise RuntimeError("the loop was not started")
        try:
            self._token.run_sync_soon(function)
        except OSError as error:
            if error.errno != errno.EBADF:
                raise
            raise RuntimeError("a signal handler has stopped the loop meanwhile") from error

    def _without_wake_lock(self) -> AbstractContextManager[None]:
        return internals.without_wake_lock(self._token)

    def _is_own_thread(self) -> bool:
        return super()._is_own_thread() and trio.lowlevel.in_trio_run()

    def _start(self, call: Call) -> None:
        self._workers.start(call)

    async def run_callback(self, target: Loop, call: Call, on_cancel: Callable[[], object]) -> Any:
        """Like ``target.run``, from a task of this loop. If that task is cancelled, it calls
        ``on_cancel`` before it waits for the end of the call. Callbacks begin in bursts, so
        ``target`` is woken only once for all callbacks that begin in one iteration of this loop."""
        check_not_forked(self._pid)
        self._expect(call, (done := trio.Event()).set)
        target._enqueue(call)
        self.soon(partial(call.context.copy().run, target._flush), target._flush)
        await self._await_end(call, target, done, on_cancel)
        return call.result()

    async def _await_call(self, call: Call, target: Loop, send: Callable[[], object]) -> None:
        self._expect(call, (done := trio.Event()).set)
        send()
        target._flush()
        await self._await_end(call, target, done, nothing)

    async def _await_end(
        self, call: Call, target: Loop, done: trio.Event, on_cancel: Callable[[], object]
    ) -> None:
        try:
            await done.wait()
        except BaseException:
            target.soon(call.cancel)
            on_cancel()
            while not done.is_set() and target.is_running:
                with trio.move_on_after(ALIVE_CHECK_S, shield=True):
                    await done.wait()
            call.error = None
            raise
        if call.error is not None:
            await trio.lowlevel.checkpoint_if_cancelled()

    def interrupter(self) -> Interrupter:
        return TrioInterrupter()

    async def run_in_thread(self, function: Callable[[], T], *, abandon: bool) -> T:
        """Call the application's ``function`` in a worker thread, from a task of this loop."""
        limiter = trio.CapacityLimiter(1)  # trio's shared limit would allow only 40 function tasks
        return await trio.to_thread.run_sync(function, abandon_on_cancel=abandon, limiter=limiter)


def trio_loop() -> TrioLoop:
    """Return the running trio loop."""
    try:
        return _trio_loop.get()
    except LookupError:
        loop = TrioLoop()
        loop._attach()
        return loop


# -- asyncio


class TrioHost(ABC):
    """An asyncio event loop that runs nodes in its own thread, as ``VirtualEventLoop`` does."""

    @abstractmethod
    def _trio_guest(self) -> TrioLoop:
        """Return the trio loop for the nodes."""


class _Uncancellable(asyncio.Future[None]):
    """A future that keeps its task waiting. A cancellation reaches the task only afterwards, so
    anyio, which cancels again and again, does not wake it each time."""

    def cancel(self, msg: object = None) -> bool:
        return False


class AsyncioLoop(Loop):
    """An asyncio loop, or one that is compatible with it, such as uvloop's."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._loop = loop
        self.tasks: AsyncioTasks = AsyncioTasks(loop)
        self._pending_flush: Loop | None = None  # the loop that this one is about to wake
        self._standstill: threading.Timer | None = None  # from a call until the loop runs again

    @property
    def is_running(self) -> bool:
        return self._loop.is_running()

    @property
    def is_closed(self) -> bool:
        """Whether the loop will never run again."""
        return self._loop.is_closed()

    def standstill_error(self) -> Cancelled:
        """Return the reason why callbacks are not called while the loop is not running."""
        state = "has been closed" if self.is_closed else "is not running"
        message = f"callbacks cannot run: the asyncio loop that started the cluster {state}"
        return Cancelled(message, hint=LOOP_HINT)

    def _enqueue(self, call: Call) -> None:
        """A call is never moved to another loop, since it may use the objects of this one."""
        self._queue.append((partial(self._start, call), partial(self._refuse, call)))
        if self.is_running:
            return
        if self._standstill is None:
            timer = self._standstill = threading.Timer(STANDSTILL_S, self._report_standstill)
            timer.daemon = True
            self._queue.append((self._end_standstill, nothing))
            timer.start()
        if self.is_closed:
            self._is_woken = False  # any wake-up was dropped; the next flush refuses the calls

    def fail_calls_if_closed(self) -> None:
        """End the calls that wait for a closed loop, which asyncio drops without notice."""
        if self.is_closed:
            self._refuse_all()
            for call in self.tasks.abandon():
                self._refuse(call)

    def _refuse(self, call: Call) -> None:
        call.error = self.standstill_error()
        call.finish()

    def _report_standstill(self) -> None:
        if not self.is_running:
            logging.getLogger("pyswarm").warning("%s; %s", self.standstill_error(), LOOP_HINT)

    def _end_standstill(self) -> None:
        timer, self._standstill = self._standstill, None
        if timer is not None:
            timer.cancel()

    def _wake(self, function: Callable[[], object]) -> None:
        self._loop.call_soon_threadsafe(function)

    def _start(self, call: Call) -> None:
        self.tasks.start(call)

    async def _await_call(self, call: Call, target: Loop, send: Callable[[], object]) -> None:
        future, is_done = self._loop.create_future(), False

        def wake() -> None:
            nonlocal is_done
            is_done = True
            if not future.done():
                future.set_result(None)

        self._expect(call, wake)
        send()
        if self._pending_flush is not target:  # other tasks may make calls in this round too
            self._pending_flush = target
            self._loop.call_soon(self._flush_target, target)
        try:
            await future
        except asyncio.CancelledError:
            target.soon(call.cancel)
            # Like a TaskGroup, wait for the call to end even if this task is cancelled again.
            if not is_done:
                future = _Uncancellable(loop=self._loop)
                with suppress(asyncio.CancelledError):
                    await future
            call.error = None
            raise

    def resume_for(self, function: Callable[[], Awaitable[object]]) -> None:
        if os.getpid() == self._pid:
            self.tasks.resume_for(function)

    def _flush_target(self, target: Loop) -> None:
        self._pending_flush = None
        target._flush()

    def interrupter(self) -> Interrupter:
        return AsyncioInterrupter()

    def forced_canceller(self) -> Callable[[], None]:
        task = asyncio.current_task()
        assert task is not None
        return partial(self.soon, partial(cancel_repeatedly, task.cancel))

    def guest(self) -> TrioLoop | None:
        return self._loop._trio_guest() if isinstance(self._loop, TrioHost) else None


_per_thread = threading.local()


def current_loop() -> Loop:
    """Return the loop of the calling task. Raises ``RuntimeError`` outside trio and asyncio."""
    if trio.lowlevel.in_trio_task():
        return trio_loop()
    running = asyncio.get_running_loop()
    cached: AsyncioLoop | None = getattr(_per_thread, "loop", None)
    if cached is None or cached._loop is not running:
        cached = _per_thread.loop = AsyncioLoop(running)
    return cached

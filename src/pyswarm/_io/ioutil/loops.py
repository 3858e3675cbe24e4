"""Calls between event loops and threads.

A node runs in a trio loop. Its callers may be tasks of that loop, tasks of another trio or asyncio
loop, or plain threads. A :class:`Loop` is a handle on an event loop that all of them can use: the
coroutine runs in that loop while the caller waits, and cancelling the caller cancels it. The same
mechanism runs an application's callbacks in the application's own loop (:mod:`.user_calls`). A
caller that only needs answers from a driver stays in its own loop or thread, and uses
:meth:`TrioLoop.await_answer`.

Waking another thread costs more than most calls do. Each loop therefore has a queue, and only the
first entry wakes it: calls in flight at the same time share their wake-ups in both directions.
"""

from __future__ import annotations

import asyncio
import errno
import os
import sys
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from contextvars import Context, ContextVar
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, TypeVar, cast

import outcome
import trio

from pyswarm._io.ioutil import fork, internals
from pyswarm._io.ioutil.calls import STOPPED as STOPPED, Call, DirectCall, Workers, deliver, nothing
from pyswarm._io.ioutil.fork import check_not_forked
from pyswarm._io.ioutil.trio_clock import RealTrioClock, keep_clock_running
from pyswarm._io.ioutil.waiter import Waiter
from pyswarm._io.ioutil.wsgi_servers import adapt_to_gevent, adapt_to_server
from pyswarm.errors import Cancelled, SwarmError, Unavailable

T = TypeVar("T")

ASK_TIMEOUT_S = 10.0
"""How long :meth:`Loop.ask` waits for a loop to answer."""

ALIVE_CHECK_S = 0.2
"""How often a waiting caller checks for events that cannot wake it, such as the end of a loop."""

SHUTDOWN_S = 10.0
"""How long an application has to leave its blocks after it has cancelled a callback's task."""

AFTER_SWEEP_S = 30.0
"""How long our own cancellation waits after a program has cancelled all tasks. It is not dropped,
because a task that has swallowed the first one would keep the program from ending."""

FORCED_CANCEL_ROUNDS = 4
"""The first forced cancellation is repeated in this many consecutive rounds of an asyncio loop."""

FORCED_CANCEL_ROUNDS_MAX = 1024 if sys.version_info < (3, 12) else FORCED_CANCEL_ROUNDS
"""Each further one lasts twice as long, up to this. In Python 3.11, ``wait_for`` drops a
cancellation unless its argument really waits, which a consumer may do only once for each batch."""


class TaskCancelled(Cancelled):
    """Other code has cancelled the asyncio task that ran a call."""


class Loop(ABC):
    """A running event loop, which any thread or other loop can call."""

    def __init__(self) -> None:
        self._queue: deque[tuple[Callable[[], object], Callable[[], object]]] = deque()
        self._is_woken = False
        self._thread_id = threading.get_ident()
        self._pid = os.getpid()

    @property
    @abstractmethod
    def is_running(self) -> bool:
        """Whether the loop still runs its tasks."""

    @abstractmethod
    def _wake(self, function: Callable[[], object]) -> None:
        """Have the loop call ``function``. Raises ``RuntimeError`` if it has ended."""

    @abstractmethod
    def _start(self, call: Call) -> None:
        """Start a task for ``call``. This is called in the loop."""

    @abstractmethod
    async def _wait(self, call: Call, target: Loop, send: Callable[[], object]) -> None:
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
        ``function()`` has ended. Only an asyncio loop can be left like that."""
        return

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

        ``on_done`` is called in any thread when it has ended, or cannot start. Its result is lost.
        """
        call = Call(function, args)
        call.notify = on_done
        self._enqueue(call)
        self._flush()
        return partial(self.soon, call.cancel)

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
        await caller._wait(call, self, partial(self._enqueue, call))
        return cast("T", call.result())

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

    def _check_may_block(self) -> None:
        check_not_forked(self._pid)
        if self._is_own_thread():
            raise RuntimeError(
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
                if is_main:  # this may be a signal handler, which has interrupted a wake-up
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


class _BlockingCaller(threading.local):
    """Stands in for the event loop of a thread that is in :meth:`Loop.call_in_place`."""

    is_active = False

    async def _wait(self, call: Call, target: Loop, send: Callable[[], object]) -> None:
        self.is_active = False  # signal handlers and other greenlets may run during the wait
        try:
            target._block(call, send)
        finally:
            self.is_active = True


_blocking = _BlockingCaller()


def _current_caller() -> Loop | _BlockingCaller:
    return _blocking if _blocking.is_active else current_loop()


class Interrupter(ABC):
    """Cancels the code that a task runs until :meth:`close`, like a cancel scope."""

    @property
    def is_unwinding(self) -> bool:
        """Whether the code belongs to another asyncio task, which is being cancelled."""
        return False

    @abstractmethod
    def interrupt(self) -> None:
        """Cancel the code. Call this in the task's own loop."""

    @abstractmethod
    def close(self, error: BaseException | None) -> BaseException | None:
        """End the scope, whose code has raised ``error``. Return ``error`` without this scope's
        own cancellation: None if nobody else has cancelled the task too."""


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
        return trio.lowlevel.in_trio_task() and trio.lowlevel.current_trio_token() is self._token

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
        """Like :meth:`run`, for a coroutine that works in any loop and stays in its own."""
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
        await _current_caller()._wait(call, self, send)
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

    async def _wait(self, call: Call, target: Loop, send: Callable[[], object]) -> None:
        done = trio.Event()
        self._expect(call, done.set)
        send()
        target._flush()
        try:
            await done.wait()
        except BaseException:
            target.soon(call.cancel)
            while not done.is_set() and target.is_running:
                with trio.move_on_after(ALIVE_CHECK_S, shield=True):
                    await done.wait()
            call.error = None
            raise
        if call.error is not None:
            await trio.lowlevel.checkpoint_if_cancelled()

    def interrupter(self) -> Interrupter:
        return _TrioInterrupter()

    async def run_in_thread(self, function: Callable[[], T], *, abandon: bool) -> T:
        """Call the application's ``function`` in a worker thread, from a task of this loop."""
        limiter = trio.CapacityLimiter(1)  # trio's shared limit would allow only 40 function tasks
        return await trio.to_thread.run_sync(function, abandon_on_cancel=abandon, limiter=limiter)


class _TrioInterrupter(Interrupter):
    def __init__(self) -> None:
        self._scope = trio.CancelScope().__enter__()

    def interrupt(self) -> None:
        self._scope.cancel()

    def close(self, error: BaseException | None) -> BaseException | None:
        try:
            is_own = self._scope.__exit__(type(error) if error else None, error, None)
        except BaseExceptionGroup as rest:
            return rest
        return None if is_own else error


def trio_loop() -> TrioLoop:
    """Return the running trio loop."""
    try:
        return _trio_loop.get()
    except LookupError:
        loop = TrioLoop()
        loop._attach()
        return loop


class BackgroundLoop(TrioLoop):
    """A trio loop that runs on behalf of the loop ``owner``, which is None for blocking code."""

    def __init__(self, owner: Loop | None) -> None:
        super().__init__()
        self.owner = owner


class LoopThread(BackgroundLoop):
    """A trio loop in a thread of its own, from :meth:`start` to :meth:`stop` or :meth:`aclose`."""

    nursery: trio.Nursery
    """For background tasks, which are cancelled when the loop stops."""

    def __init__(self, name: str = "pyswarm", owner: Loop | None = None) -> None:
        super().__init__(owner)
        self._thread = threading.Thread(target=self._main, name=name, daemon=True)
        self._started = threading.Event()
        self._end = trio.Event()
        self._has_ended = False
        self._closers: list[Call] = []
        self._thread_id = 0

    def start(self) -> None:
        """Start the thread, and return as soon as it accepts calls."""
        adapt_to_gevent()
        adapt_to_server()
        self._thread.start()
        self._started.wait()
        if self._token is None:
            raise Unavailable("an event loop could not be started", hint="check `ulimit -n`")

    def _main(self) -> None:
        try:
            trio.run(self._serve_until_stopped, clock=RealTrioClock())
        finally:
            self._thread_id = 0  # a later thread may get the same id
            self._has_ended = True
            self._started.set()
            for closer in self._closers:
                closer.finish()

    async def _serve_until_stopped(self) -> None:
        self._attach()
        async with trio.open_nursery() as self.nursery:
            self._started.set()
            await self._end.wait()
            self.nursery.cancel_scope.cancel()

    def stop(self, *, wait: bool = True) -> None:
        """Cancel everything that runs in the loop; with ``wait``, block until the thread ends."""
        self.soon(self._end.set)
        if wait:
            self.join()

    def join(self) -> None:
        """Block until the thread has ended."""
        if self._thread.is_alive():
            with self._without_wake_lock():
                self._thread.join()

    async def aclose(self) -> None:
        """Do what :meth:`stop` does, from a task of another loop. This cannot be cancelled."""
        closer = Call(trio.sleep_forever, ())

        def send() -> None:
            self._closers.append(closer)
            self.stop(wait=False)
            if self._has_ended:
                closer.finish()

        try:
            await current_loop()._wait(closer, self, send)
        finally:
            if self._has_ended:
                self._thread.join()  # the thread is about to exit, so this barely blocks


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


def _stop_once(task: asyncio.Task[None], sentinel: asyncio.Task[Any]) -> Callable[[], bool]:
    """Return a function that cancels ``task``, which is one of our own, unless it has been told to
    stop already. A second cancellation would interrupt its clean-up.

    A program that shuts down cancels all tasks, before or after we do. Only such a sweep cancels
    ``sentinel``, which tells it apart from the task's own timeouts. The sweep of ``asyncio.run``
    may also come second, so this replaces ``task.cancel`` to recognize it: it is the only caller
    while the loop is not running. A repeated Ctrl-C still cancels the task.
    """
    cancel, is_stopping = task.cancel, False

    def stop() -> bool:
        nonlocal is_stopping
        was_stopping, is_stopping = is_stopping, True
        if was_stopping or task.done():
            return not task.done()
        if sentinel.cancelled() and task.cancelling():
            task.get_loop().call_later(AFTER_SWEEP_S, cancel)
            return True
        return cancel()

    def cancel_or_stop(msg: object = None) -> bool:
        is_forced = is_stopping and isinstance(sys.exception(), KeyboardInterrupt)
        return cancel(msg) if is_forced or task.get_loop().is_running() else stop()

    task.cancel = cancel_or_stop  # type: ignore[method-assign]
    return stop


class AsyncioLoop(Loop):
    """An asyncio loop, or one that is compatible with it, such as uvloop's."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._loop = loop
        self._tasks: set[asyncio.Task[None]] = set()  # asyncio itself holds weak references
        self._sentinel: asyncio.Task[object] | None = None  # waits beside them; see `_stop_once`
        self._pending_flush: Loop | None = None  # the loop that this one is about to wake

    @property
    def is_running(self) -> bool:
        return self._loop.is_running()

    def _wake(self, function: Callable[[], object]) -> None:
        self._loop.call_soon_threadsafe(function)

    def _start(self, call: Call) -> None:
        def finish(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            del task.cancel
            if not self._tasks and self._sentinel is not None:
                self._sentinel.cancel()
            if task.cancelled():
                error: Cancelled = TaskCancelled("the application's event loop cancelled the call")
                if not task.cancelling():
                    error = Cancelled(
                        "the function raised CancelledError, although nobody had cancelled it",
                        hint="it may have awaited a task of its own that was cancelled",
                    )
                error.__cause__, call.error = call.error, error
            else:
                task.exception()  # the caller gets it, so asyncio need not report it
            call.finish()

        if self._sentinel is None or self._sentinel.cancelling():
            self._sentinel = self._loop.create_task(asyncio.Event().wait(), context=Context())
        task = self._loop.create_task(self._serve(call), context=call.context)
        self._tasks.add(task)
        task.add_done_callback(finish, context=call.context)
        call.abort = _stop_once(task, self._sentinel)

    async def _serve(self, call: Call) -> None:
        try:
            call.value = await call.function(*call.args)
        except BaseException as error:
            call.error = error
            if isinstance(error, asyncio.CancelledError | KeyboardInterrupt):
                raise  # Ctrl-C stops the loop, whichever task it interrupts

    async def _wait(self, call: Call, target: Loop, send: Callable[[], object]) -> None:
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
        loop = self._loop
        if not self._tasks or loop.is_running() or loop.is_closed() or os.getpid() != self._pid:
            return
        # The application's other tasks would continue too. A script that Ctrl-C has interrupted
        # must not, whereas a notebook has not asked for its kernel's loop to stop.
        others = asyncio.all_tasks(loop) - self._tasks - {self._sentinel}
        if others and "ipykernel" not in sys.modules:
            return
        task = asyncio.ensure_future(function(), loop=loop)
        task.add_done_callback(lambda _: loop.stop())
        while not task.done():  # the application may have left further requests to stop
            loop.run_forever()
        task.result()

    def _flush_target(self, target: Loop) -> None:
        self._pending_flush = None
        target._flush()

    def interrupter(self) -> Interrupter:
        return _AsyncioInterrupter()

    def forced_canceller(self) -> Callable[[], None]:
        task = asyncio.current_task()
        assert task is not None
        rounds = FORCED_CANCEL_ROUNDS

        def cancel() -> None:
            nonlocal rounds
            self._force_cancel(task, rounds)
            rounds = min(2 * rounds, FORCED_CANCEL_ROUNDS_MAX)

        return partial(self.soon, cancel)

    def _force_cancel(self, task: asyncio.Task[Any], rounds: int) -> None:
        if task.cancel() and rounds > 1:
            self._loop.call_soon(self._force_cancel, task, rounds - 1)

    def guest(self) -> TrioLoop | None:
        return self._loop._trio_guest() if isinstance(self._loop, TrioHost) else None


class _AsyncioInterrupter(Interrupter):
    def __init__(self) -> None:
        self._task = asyncio.current_task()
        self._earlier_requests = self._task.cancelling() if self._task is not None else 0
        self._has_cancelled = False

    @property
    def is_unwinding(self) -> bool:
        task = self._task
        return task is not None and task is not asyncio.current_task() and task.cancelling() > 0

    def interrupt(self) -> None:
        if self._task is not None and not self._has_cancelled:
            self._has_cancelled = self._task.cancel()

    def close(self, error: BaseException | None) -> BaseException | None:
        task, self._task = self._task, None
        if task is None or not self._has_cancelled:
            return error
        # asyncio merges several cancellation requests into one exception, so only their count shows
        # whether other code has cancelled the task too.
        is_own = task.uncancel() <= self._earlier_requests
        return None if is_own and isinstance(error, asyncio.CancelledError) else error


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


async def run_under_trio(function: Callable[..., Awaitable[T]], *args: Any) -> T:
    """Run ``await function(*args)``, which needs trio but no particular loop, from a task of any
    loop."""
    caller_loop = current_loop()
    if isinstance(caller_loop, TrioLoop):
        return await function(*args)
    thread = LoopThread(owner=caller_loop)
    thread.start()
    try:
        return await thread.run(function, *args)
    finally:
        await thread.aclose()


# -- the application's callbacks


def user_loop() -> Loop | None:
    """Return the loop of the application that started this one; None for blocking code."""
    loop: Loop | None = current_loop()
    while isinstance(loop, BackgroundLoop):
        loop = loop.owner
    return loop


is_unattended: ContextVar[bool] = ContextVar("pyswarm unattended", default=False)
"""Whether the current task works for a block whose body cannot be cancelled, because it is blocking
code or because the block was started with ``start()``."""

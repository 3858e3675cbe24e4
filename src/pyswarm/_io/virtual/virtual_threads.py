"""Runs blocking code in virtual time, one thread at a time.

A :class:`VirtualThread` is a coroutine of the trio loop that happens to have a stack of its own.
The loop stands still while the thread runs, and the thread waits while the loop performs its next
request: a call of the blocking API, or ``time.sleep``. The order of threads is therefore that of
trio's tasks, which the seed decides, and pausing or cancelling a thread's task does the same to the
thread.

A thread that waits for anything else would stop the clock for good. The loop watches the running
thread, and fails the test with the place where it waits.
"""

import logging
import signal
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, suppress
from contextvars import copy_context
from functools import partial
from math import inf
from queue import Empty, SimpleQueue
from types import FrameType, ModuleType
from typing import Any, TypeVar, cast
from weakref import WeakKeyDictionary

import trio

from pyswarm._io.clock import virtual_clock
from pyswarm._io.loops import Loop, LoopThread, TrioLoop, trio_loop
from pyswarm._io.loops.calls import Call, NodeStopped
from pyswarm._io.loops.startable import THREAD_NAME, HostedBlock
from pyswarm._io.virtual.determinism import deterministic
from pyswarm.errors import FailedPrecondition, Unimplemented

T = TypeVar("T")

WATCH_S = 0.02  # how often the loop looks at the running thread, in real time

BLOCKED_MAX_S = 5.0
"""How long a thread may wait for something other than the loop, in real time. Short waits are
harmless, for example for a disk."""

WORKING_SHARE = 0.05
"""A wait does not count while other threads use this much of a CPU. It may be for a pool that
computes, which takes longer on a busy machine."""

BUSY_MAX_S = 30.0
"""How much CPU time a thread may use without a request. Database migrations take seconds."""

EXITS_MAX = 1000
"""A thread that has ignored the end of its process this often is left waiting for good."""

_DEBUGGERS = ("bdb", "pdb", "pydevd", "_pydevd_bundle")  # they may wait for as long as they like

_INTERRUPT = getattr(signal, "SIGURG", None)  # it is ignored by default, and Python never uses it


class ProcessExit(SystemExit):
    """Ends a thread whose process stops or crashes, with the exit code of ``SIGTERM``."""

    def __init__(self) -> None:
        super().__init__(128 + signal.SIGTERM)


class _ThisThread(threading.local):
    virtual: VirtualThread | None = None
    fail: Callable[[Exception], object] | None = None
    """In the thread of an application or a task, the function that fails the test."""


_this = _ThisThread()


def current_virtual_thread() -> VirtualThread | None:
    """Return the calling thread, if it takes turns with a loop in virtual time."""
    return _this.virtual


def loop_of_virtual_thread() -> TrioLoop | None:
    """Return the loop with which the calling thread takes turns, if any, ready for its blocking
    calls. The loop of an async test is an ordinary one, whose ``call`` would stop virtual time."""
    if (thread := _this.virtual) is None:
        return None
    loop = thread._loop
    assert isinstance(loop, TrioLoop)
    if not loop.has_virtual_threads:
        vars(loop)["call"] = vars(loop)["call_in_place"] = partial(_call_in_turn, loop)
    return loop


def _call_in_turn(loop: TrioLoop, function: Any, *args: Any, poll: Any = None) -> Any:
    if (thread := _this.virtual) is not None:
        return thread.call(function, *args)
    return TrioLoop.call(loop, function, *args, poll=poll)


class VirtualThread:
    """The two ends of a thread's exchange with the loop."""

    def __init__(self, thread: threading.Thread, loop: Loop) -> None:
        self.thread = thread
        self._loop = loop
        self.final_error: BaseException | None = None
        """Once this is set, every request raises it at once."""
        self._requests: SimpleQueue[Call | None] = SimpleQueue()  # None follows the last one
        self._turns: SimpleQueue[None] = SimpleQueue()
        self._latest: Call | None = None
        self._interruption: BaseException | None = None
        self._refusals = 0
        self._blocked_s = 0.0
        self._is_stuck = False
        self._cpu_clock: int | None = None

    # -- in the thread

    def begin(self) -> None:
        """Make the calling thread take turns with the loop."""
        _this.virtual = self
        if sys.platform != "win32" and hasattr(time, "pthread_getcpuclockid"):
            # For a thread that has just ended, this call could crash the interpreter.
            self._cpu_clock = time.pthread_getcpuclockid(threading.get_ident())

    def call(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        """Let the loop run until ``await function(*args)`` has ended, and return its result."""
        if self.final_error is None:
            call = self._latest = Call(function, args)
            turn: list[None] = []
            try:
                self._requests.put(call)
                # This is one call into C, so no signal handler can raise between taking the turn
                # and recording that.
                turn.extend(map(SimpleQueue.get, [self._turns]))
            except BaseException as error:  # Ctrl-C; the thread may go on only when it has its turn
                if not turn:
                    interrupt = partial(self.interrupt, error)
                    self._loop.soon(lambda: self._latest is call and interrupt())
                    self._turns.get()
                raise
            if self.final_error is None:
                return cast("T", call.result())
        self._refusals += 1
        if self._refusals > EXITS_MAX and isinstance(self.final_error, ProcessExit):
            self._requests.put(None)
            threading.Event().wait()
        raise self.final_error

    def finish(self) -> None:
        """Tell the loop that no further request will come."""
        self._requests.put(None)

    # -- in the loop

    async def serve(self, first_request: Call | None) -> None:
        """Perform the thread's requests until it has finished."""
        call = first_request
        while call is not None:
            done = trio.Event()
            call.notify = done.set
            if self._interruption is None:
                self._loop._start(call)
                try:
                    await done.wait()
                    await trio.lowlevel.checkpoint_if_cancelled()
                finally:
                    call.cancel()
            if self._interruption is not None:
                call.error, self._interruption = self._interruption, None
            call = self.take_turn()

    def interrupt(self, error: BaseException) -> None:
        """Cancel the thread's current request, which raises ``error``, as a signal handler does."""
        self._interruption = error
        if self._latest is not None:
            self._latest.cancel()

    def end_with(self, error: BaseException) -> None:
        """Let the thread go on, with ``error`` as the answer to this request and all later ones."""
        self.final_error = error
        self._turns.put(None)

    def take_turn(self) -> Call | None:
        """Let the waiting thread run, and return its next request."""
        self._turns.put(None)
        return self.next_request()

    def next_request(self) -> Call | None:
        """Block the loop while the thread runs. A thread that is stuck counts as finished."""
        watch = _Watch(self.thread, self._blocked_s)
        while not self._is_stuck:
            try:
                return self._requests.get(timeout=WATCH_S)
            except Empty:
                error, self._blocked_s = watch.check(self._cpu_time()), watch.blocked_s
                # The thread may have made its request, or finished, since the timeout.
                if error is not None and self._requests.empty():
                    self._is_stuck, self.final_error = True, error
                    self._report_stuck(error)
        return None

    def _cpu_time(self) -> float | None:
        if sys.platform != "win32" and self._cpu_clock is not None:
            with suppress(OSError):  # the thread has ended
                return time.clock_gettime(self._cpu_clock)
        return None

    def _report_stuck(self, error: Unimplemented) -> None:
        _fail(error)
        # The test may hang after all, since a thread cannot always be interrupted.
        logging.getLogger("pyswarm").error("%s", error)
        is_main = self.thread is threading.main_thread()
        if sys.platform != "win32" and _INTERRUPT is not None and is_main:
            signal.pthread_kill(cast("int", self.thread.ident), _INTERRUPT)


class _Watch:
    """Decides whether a thread that has not made its next request is stuck."""

    def __init__(self, thread: threading.Thread, blocked_s: float) -> None:
        self._thread = thread
        self.blocked_s = blocked_s
        """The time in ``threading``'s waits, which adds up because a loop may repeat short ones."""
        self._idle_s = 0.0
        self._progress: object = None
        self._cpu_at_start = time.process_time()
        self._others_cpu = cpu_of_other_threads()

    def check(self, cpu_time: float | None) -> Unimplemented | None:
        frame = sys._current_frames().get(self._thread.ident or 0)
        if frame is None:
            return self._error("has ended without closing the swarm", [])
        stack = [frame for frame, _ in traceback.walk_stack(frame)]
        if any(_module_of(frame) in _DEBUGGERS for frame in stack):
            self._idle_s, self._cpu_at_start = 0.0, time.process_time()
            return None
        before, self._others_cpu = self._others_cpu, cpu_of_other_threads()
        waited = WATCH_S - (self._others_cpu - before) / WORKING_SHARE
        progress = cpu_time or (id(frame), frame.f_lasti)
        self._idle_s = max(self._idle_s + waited, 0.0) if progress == self._progress else 0.0
        self._progress = progress
        if _module_of(frame) == "threading" and all(f.f_code.co_name != "start" for f in stack[:3]):
            self.blocked_s = max(self.blocked_s + waited, 0.0)
        if max(self.blocked_s, self._idle_s) >= BLOCKED_MAX_S:
            return self._error(f"has been blocked for {BLOCKED_MAX_S:g} s of real time", stack)
        if time.process_time() - self._cpu_at_start >= BUSY_MAX_S:
            return self._error(f"has been busy for {BUSY_MAX_S:g} s of real time", stack)
        return None

    def _error(self, problem: str, stack: list[FrameType]) -> Unimplemented:
        own = (frame for frame in stack if _module_of(frame) not in sys.stdlib_module_names)
        place = next((f" at {frame.f_code.co_filename}:{frame.f_lineno}" for frame in own), "")
        return Unimplemented(
            f"the thread {self._thread.name!r} {problem}{place}, while virtual time and all other "
            "threads wait for it",
            hint="in virtual time, wait only in time.sleep and in pyswarm's calls, not for an "
            "event, queue, lock or thread of your own",
        )


def cpu_of_other_threads() -> float:
    """Return the CPU seconds that this process has used outside the calling thread."""
    return time.process_time() - time.thread_time()


def _fail(error: Exception) -> None:
    if (clock := virtual_clock()) is not None:
        clock.fail(error)


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


async def run_in_virtual_thread(function: Callable[[], T], *, abandon: bool = False) -> T:
    """Do what ``trio.to_thread.run_sync`` does, with a thread that takes turns with the loop.

    The thread gets ``ProcessExit`` when its process or the loop ends.
    """
    await trio.lowlevel.checkpoint_if_cancelled()
    if (clock := virtual_clock()) is None:  # the swarm has ended
        raise NodeStopped()
    outcome, ended = Call(trio.sleep_forever, ()), trio.Event()

    def main() -> None:
        virtual.begin()
        _this.fail = clock.fail
        try:
            with deterministic(clock.fail):
                outcome.value = function()
        except BaseException as error:
            outcome.error = NodeStopped() if error is virtual.final_error else error
        finally:
            virtual.finish()

    async def drive() -> None:
        with trio.CancelScope(), _virtual_sleep():  # a process that ends cancels this scope
            try:
                await trio.lowlevel.checkpoint()
                thread.start()
                await virtual.serve(virtual.next_request())
            except trio.Cancelled:
                if thread.ident is None:
                    outcome.error = NodeStopped()
                else:
                    virtual.end_with(ProcessExit())
                    virtual.next_request()
                raise
            finally:
                if virtual._is_stuck:
                    outcome.error = virtual.final_error
                ended.set()

    thread = threading.Thread(target=partial(copy_context().run, main), daemon=True)
    thread.name = "virtual time"
    virtual = VirtualThread(thread, trio_loop())
    trio.lowlevel.spawn_system_task(drive, context=copy_context())
    with trio.CancelScope(shield=not abandon):
        await ended.wait()
    await trio.lowlevel.checkpoint_if_cancelled()
    return cast("T", outcome.result())


# -- time.sleep

_real_sleep = time.sleep
_sleep_users: list[None] = []
_sleep_lock = threading.Lock()

_real_threads: WeakKeyDictionary[threading.Thread, Callable[[Exception], object]]
_real_threads = WeakKeyDictionary()
"""The threads that applications have started, each with the function that fails its test."""


@contextmanager
def _noting_real_threads() -> Iterator[None]:
    """Record the threads that applications start, except those of pools, for which they wait."""
    real_start = threading.Thread.start

    def start(thread: threading.Thread) -> None:
        callers = (_module_of(frame) for frame, _ in traceback.walk_stack(sys._getframe()))
        if _this.fail is not None and "concurrent" not in callers:
            _real_threads[thread] = _this.fail
        real_start(thread)

    # Python has no hook that runs in the starting thread, so the method has to be replaced.
    threading.Thread.start = start  # type: ignore[method-assign,assignment]
    try:
        yield
    finally:
        if threading.Thread.start is start:
            threading.Thread.start = real_start  # type: ignore[method-assign]


def _refuse_real_sleep() -> None:
    """A background loop in real time would not run at all, and its test would pass."""
    thread = threading.current_thread()
    if (fail := _real_threads.get(thread)) is not None:
        error = Unimplemented(
            f"the thread {thread.name!r}, which an application has started, called time.sleep, but "
            "it runs in real time and cannot be repeated for a seed",
            hint="pass its function to swarm.run_on_managers, or use cluster.singleton",
        )
        fail(error)
        raise error


def _sleep(seconds: float, /) -> None:
    """Sleep in virtual time if the calling thread takes turns with a loop, else in real time."""
    if (thread := _this.virtual) is None:
        _refuse_real_sleep()
        _real_sleep(seconds)
    elif not seconds >= 0:
        raise ValueError("sleep length must be non-negative")
    else:
        thread.call(wait_for_event, trio.Event(), seconds)


async def wait_for_event(event: trio.Event, seconds: float | None) -> bool:
    """Do for a virtual thread what ``threading.Event.wait`` does."""
    with trio.move_on_after(inf if seconds is None else max(seconds, 0)):
        await event.wait()
    return event.is_set()


@contextmanager
def _virtual_sleep() -> Iterator[None]:
    """Replace ``time.sleep`` during the block, also where ``from time import sleep`` has put it."""

    def replace(old: object, new: object) -> None:
        for module in list(sys.modules.values()):
            # A lazy module would import itself if it were asked for the attribute.
            if issubclass(type(module), ModuleType):
                names = object.__getattribute__(module, "__dict__")
                if names.get("sleep") is old:
                    names["sleep"] = new

    with _sleep_lock:
        if not _sleep_users:
            replace(_real_sleep, _sleep)
        _sleep_users.append(None)
    try:
        yield
    finally:
        with _sleep_lock:
            _sleep_users.pop()
            if not _sleep_users:
                replace(_sleep, _real_sleep)


# -- a block in virtual time, for blocking code


class VirtualLoopThread(LoopThread):
    """The loop of a blocking program in virtual time. Only virtual threads may call it."""

    has_virtual_threads = True

    def call(
        self,
        function: Callable[..., Awaitable[T]],
        *args: Any,
        poll: Callable[[], object] | None = None,
    ) -> T:
        if (thread := _this.virtual) is not None and (self.is_open or thread.final_error):
            return thread.call(function, *args)
        if self._is_own_thread() or not self.is_open:
            return super().call(function, *args, poll=poll)
        error = Unimplemented(
            f"the thread {threading.current_thread().name!r} called the swarm, but it runs in real "
            "time and cannot be repeated for a seed",
            hint="pass its function to swarm.run_on_managers, or use cluster.singleton",
        )
        self.fail(error)
        raise error

    def call_in_place(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        return self.call(function, *args)  # a thread can wait only as a task of this loop

    def ask(self, function: Callable[[], T]) -> T:
        if _this.virtual is not None and self.is_open:
            return function()  # the loop stands still
        return super().ask(function)

    async def run_in_thread(self, function: Callable[[], T], *, abandon: bool) -> T:
        return await run_in_virtual_thread(function, abandon=abandon)

    @property
    def is_open(self) -> bool:
        """Whether the loop has not ended yet."""
        return not self._has_ended

    def fail(self, error: Exception) -> None:
        """End the block of the virtual clock with ``error``. Any thread may call this."""
        self.soon(partial(_fail, error))


class VirtualBlock(HostedBlock[T]):
    """Hosts a block that opens a virtual clock. The entering thread becomes the block's body, so a
    failure of the block is raised by the call in which that thread waits."""

    loop: VirtualLoopThread

    def __init__(self, block: AbstractAsyncContextManager[T]) -> None:
        if _this.virtual is not None:
            raise FailedPrecondition(
                "this thread already runs a swarm in virtual time",
                hint="close that swarm before you start another",
            )
        loop = VirtualLoopThread(THREAD_NAME)
        loop.start()
        super().__init__(block, loop)
        self._body = VirtualThread(threading.current_thread(), loop)
        self._settings = ExitStack()

    def enter(self) -> T:
        body, settings = self._body, self._settings
        body.begin()
        settings.callback(setattr, _this, "virtual", None)
        settings.enter_context(_virtual_sleep())
        settings.enter_context(_noting_real_threads())
        settings.enter_context(deterministic(self.loop.fail))
        if _INTERRUPT is not None and body.thread is threading.main_thread():
            previous = signal.getsignal(_INTERRUPT)
            signal.signal(_INTERRUPT, partial(self._handle_interrupt, previous))
            settings.callback(signal.signal, _INTERRUPT, previous or signal.SIG_DFL)
        self.loop.soon(partial(self.loop.nursery.start_soon, self._host))
        try:
            body.call(trio.lowlevel.checkpoint)
        except BaseException as error:
            self.exit(error)
            raise
        return self._values[0]

    def exit(self, cause: BaseException | None = None) -> bool:
        body = self._body
        if self._leaving.is_set() or not self._begin_exit():
            return False
        if threading.current_thread() is not body.thread:
            raise FailedPrecondition(
                "a swarm in virtual time must be closed by the thread that started it"
            )
        self._leaving.set()  # no task waits for it, so this thread may set it
        self._settings.close()
        body.finish()
        self.loop.join()
        failure, self._failure = self._failure, None
        was_raised, body.final_error = body._refusals > 0, None
        if failure is not None and not was_raised and failure is not cause:
            raise failure
        return False

    def _handle_interrupt(self, previous: object, number: int, frame: FrameType | None) -> None:
        """Raise the error of a stuck thread. Any other signal is for the application's handler."""
        if self._body._is_stuck:
            self._body.call(trio.lowlevel.checkpoint)
        elif callable(previous):
            previous(number, frame)

    async def _host(self) -> None:
        try:
            first_request = self._body.next_request()
            async with self._block as value:
                self._values.append(value)
                await self._body.serve(first_request)
        except BaseException as failure:
            self._failure = failure
            self._body.end_with(failure)
        self.loop.stop(wait=False)

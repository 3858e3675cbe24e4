"""An asyncio event loop in virtual time.

The nodes of a swarm need trio, which under asyncio normally gets a thread. Here it runs as a guest
in the loop's own thread, for as long as a ``LocalSwarm`` runs. The two loops take turns: trio runs
until all of its tasks wait, and then asyncio runs one round of callbacks. When neither has work,
the swarm's :class:`~pyswarm._io.virtual.virtual_clock.VirtualClock` advances, at most to
asyncio's next timer. Without a swarm, the loop goes straight to that timer.
"""

from __future__ import annotations

import asyncio
import heapq
import math
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent import futures
from contextlib import asynccontextmanager, suppress
from contextvars import Context
from functools import partial
from itertools import count
from queue import Empty
from typing import Any, NoReturn, Self, TypeVar, TypeVarTuple

from pyswarm._base.exports import exported_by
from pyswarm._io.internals import RoundBasedLoop, run_handle
from pyswarm._io.loops import BackgroundLoop, TrioHost, TrioLoop, current_loop, trio_loop
from pyswarm._io.virtual.determinism import (
    SOCKET,
    SUBPROCESS,
    deterministic,
    refuse_real_io,
    report_wrong_loop,
)
from pyswarm._io.virtual.virtual_clock import START_S, VirtualGuest, spin_step
from pyswarm._io.virtual.virtual_process import current_process
from pyswarm._io.virtual.virtual_threads import BUSY_MAX_S, WORKING_SHARE, cpu_of_other_threads
from pyswarm.errors import FailedPrecondition, Unimplemented
from pyswarm.testing.virtual.anyio_support import Workers, is_repeated_cancellation

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

RESOLUTION_S = 2.0**-20
"""Absolute deadlines are rounded up to this, about a microsecond. Their rounding errors would
otherwise depend on how much time had passed before the swarm started."""

THREAD_WAIT_S = 30.0
"""How long the clock waits in real time for a worker thread, which may be waiting for the clock."""

_REAL_IO = {
    SOCKET: """
        create_connection create_server create_unix_connection create_unix_server
        create_datagram_endpoint connect_accepted_socket getaddrinfo getnameinfo sock_accept
        sock_connect sock_recv sock_recv_into sock_recvfrom sock_recvfrom_into sock_sendall
        sock_sendfile sock_sendto
    """,
    SUBPROCESS: "subprocess_exec subprocess_shell",
    "a real socket or pipe": "add_reader add_writer connect_read_pipe connect_write_pipe",
}


class _Numbered:
    """Hashes by order of creation, not by address. ``TaskGroup`` and ``asyncio.wait`` keep tasks in
    sets, whose order decides, for example, which task is cancelled first."""

    _number: int

    def __new__(cls, *args: Any, loop: VirtualEventLoop, **options: Any) -> Self:
        self = super().__new__(cls)
        self._number = next(loop._numbers)
        return self

    def __hash__(self) -> int:
        return self._number


class Future(_Numbered, asyncio.Future[Any]):
    """A future with a repeatable hash."""


class Task(_Numbered, asyncio.Task[Any]):
    """A task with a repeatable hash."""


@exported_by("pyswarm.testing")
class VirtualEventLoop(RoundBasedLoop, TrioHost):
    """An asyncio event loop whose clock jumps ahead whenever all tasks wait.

    Use it as ``asyncio.Runner(loop_factory=VirtualEventLoop)``. A :class:`LocalSwarm` in this loop
    runs in the same thread and on the same clock, so that its seed repeats the whole test.

    Sockets, subprocesses and trio's primitives raise ``Unimplemented``, and end the swarm's block
    even if the error is caught. The clock waits for ``asyncio.to_thread`` and ``anyio.to_thread``.
    If a task polls with ``sleep(0)`` and never waits, time passes in small steps.
    """

    def __init__(self) -> None:
        super().__init__()
        # Each swarm's clock begins at START_S, while time() must not go back. `_now` and the keys
        # of `_timers` are on the clock of the latest swarm, and time() adds `_offset`.
        self._now, self._offset = START_S, 0.0
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._sequence, self._numbers = count(), count()
        self._guest: VirtualGuest | None = None
        self._woken = threading.Event()
        self._jobs: deque[tuple[asyncio.Future[Any], asyncio.Future[Any]]] = deque()
        """For each call in a worker thread, the thread's future and the future that the caller
        awaits."""
        self._busy_rounds = 0  # since all tasks last waited
        self._only_anyio_ran = False
        self._anyio_workers = Workers(self, self._fail)
        self._own_thread = 0
        self._worker_threads: set[int] = set()
        self.set_task_factory(lambda loop, coro, **options: Task(coro, loop=loop, **options))

    def create_future(self) -> asyncio.Future[object]:
        """Return a new future of this loop."""
        return Future(loop=self)

    # -- time

    def time(self) -> float:
        """Return the virtual time in seconds."""
        return self._offset + self._now

    def call_later(
        self,
        delay: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Call ``callback`` after ``delay`` virtual seconds."""
        timer = asyncio.TimerHandle(self.time() + delay, callback, args, self, context)
        return self._schedule(self._now + delay, timer)

    def call_at(
        self,
        when: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Call ``callback`` when :meth:`time` reaches ``when``."""
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        return self._schedule(
            self._now if when <= self.time() else _round_up(when - self._offset), timer
        )

    def _schedule(self, at: float, timer: asyncio.TimerHandle) -> asyncio.TimerHandle:
        if self.is_closed():
            raise RuntimeError("Event loop is closed")
        if math.isnan(at):
            raise ValueError("the time of a callback must not be NaN")
        heapq.heappush(self._timers, (at, next(self._sequence), timer))
        return timer

    def _next_timer(self) -> float:
        timers = self._timers
        while timers and timers[0][2].cancelled():
            heapq.heappop(timers)
        return timers[0][0] if timers else math.inf

    # -- running

    def run_forever(self) -> None:
        """Run until ``stop()`` is called."""
        if not self.is_running():  # otherwise asyncio raises an error
            self._own_thread = threading.get_ident()
        with deterministic(self._fail):
            super().run_forever()

    def _run_round(self, *, is_last: bool) -> None:
        self._anyio_workers.begin_round()
        if self._guest is not None:
            self._guest.run_until_idle()
        if not is_last:
            self._let_time_pass()
        while self._next_timer() <= self._now:
            self._due_callbacks.append(heapq.heappop(self._timers)[2])
        for _ in range(len(self._due_callbacks)):
            handle = self._due_callbacks.popleft()
            if handle.cancelled():
                continue
            process = handle.get_context().get(current_process)
            if process is None:
                run_handle(handle)
            elif process.pauses:
                process.hold_step(partial(self._due_callbacks.append, handle))
            elif not (process.is_killed and isinstance(handle, asyncio.TimerHandle)):
                run_handle(handle)

    def _let_time_pass(self) -> None:
        """Advance to the next event if all tasks wait, or by a small step if some never do."""
        has_due_timer = self._next_timer() <= self._now
        # anyio repeats a cancellation in every round until the task has ended. If such a round has
        # woken no task, the next ones will not either.
        only_anyio = bool(self._due_callbacks) and all(
            map(is_repeated_cancellation, self._due_callbacks)
        )
        is_idle = not self._due_callbacks or (only_anyio and self._only_anyio_ran)
        self._only_anyio_ran = only_anyio and not has_due_timer and not is_idle
        if is_idle and not has_due_timer:
            self._busy_rounds, step = 0, math.inf
        else:
            self._busy_rounds += 1
            step = spin_step(self._busy_rounds)
        if step:
            held = [self._due_callbacks.popleft() for _ in range(len(self._due_callbacks))]
            try:
                self._wait(min(self._next_timer(), self._now + step))
            finally:
                self._due_callbacks.extendleft(reversed(held))

    def _wait(self, limit: float) -> None:
        """Advance to the next event, at most to ``limit``."""
        if self._jobs:
            self._finish_job()
            return
        if self._hear_from_anyio():
            return
        if self._guest is not None and self._guest.advance(limit):
            self._now = self._guest.now
        elif limit < math.inf:
            self._now = max(self._now, limit)
        else:
            self._sleep(None)

    def _sleep(self, timeout: float | None) -> bool:
        """Wait in real time for a callback from another thread; return whether a callback came."""
        self._woken.clear()
        return bool(self._due_callbacks) or self._woken.wait(timeout)

    def _wake(self) -> None:
        self._woken.set()

    def close(self) -> None:
        """Close the loop, and stop a swarm whose block was never left."""
        super().close()
        self._timers.clear()
        if (guest := self._guest) is not None:
            self._guest = None
            guest.stop()
            guest.run_until_idle()
            while guest.is_running and guest.advance(math.inf):
                guest.run_until_idle()

    # -- the swarm

    @asynccontextmanager
    async def _running_trio(self) -> AsyncIterator[TrioLoop]:
        """Run trio as a guest during the block."""
        if self._guest is not None:
            raise FailedPrecondition(
                "this event loop already runs a swarm in virtual time",
                hint="leave the block of that swarm before you start another",
            )
        ended = asyncio.Event()

        def on_end() -> None:
            if not self.is_closed():
                self._guest = None
                ended.set()

        guest = self._guest = VirtualGuest(self._due_callbacks, on_end)
        BackgroundLoop(owner=current_loop())._attach()
        shift = _round_up(self._now - START_S)
        self._timers = sorted((at - shift, tie, timer) for at, tie, timer in self._timers)
        self._now, self._offset, self._numbers = START_S, self._offset + shift, count()
        try:
            yield trio_loop()
        finally:
            guest.stop()
            cancellation = None
            # A thread can host only one trio run, so wait for its end even if cancelled.
            while guest.is_running:
                try:
                    await ended.wait()
                except asyncio.CancelledError as error:
                    cancellation = error
            if cancellation is not None:
                raise cancellation

    def _trio_guest(self) -> TrioLoop:
        if self._guest is None:
            raise Unimplemented(
                "a VirtualEventLoop can run nodes only inside the block of a virtual LocalSwarm",
                hint="use `async with LocalSwarm(virtual_time=True)`, or an ordinary event loop",
            )
        return trio_loop()

    def _fail(self, error: Exception) -> None:
        if self._guest is not None:
            self._guest.fail(error)
            self._woken.set()

    def call_exception_handler(self, context: dict[str, object]) -> None:
        """Handle an exception that nobody awaits."""
        if isinstance(error := context.get("exception"), Exception):
            report_wrong_loop(error)
        super().call_exception_handler(context)

    # -- threads

    def run_in_executor(
        self, executor: futures.Executor | None, func: Callable[[*Ts], T], *args: *Ts
    ) -> asyncio.Future[T]:
        """Call ``func`` in a thread. That takes no virtual time, and results keep their order."""
        if executor is not None and isinstance(executor, futures.ProcessPoolExecutor):
            raise refuse_real_io(SUBPROCESS, "ProcessPoolExecutor")
        if (process := current_process.get()) is not None and process.is_killed:
            return Future(loop=self)  # the caller is about to be cancelled

        def work() -> T:
            self._worker_threads.add(threading.get_ident())
            with deterministic(self._fail):
                return func(*args)

        return self._hold_clock(super().run_in_executor(executor, work))

    def _hold_clock(self, job: asyncio.Future[T]) -> asyncio.Future[T]:
        """Stop the clock until ``job`` is done, and return a future for its result."""
        result = Future(loop=self)
        result.add_done_callback(lambda _: job.cancel())
        self._jobs.append((job, result))
        return result

    def _finish_job(self) -> None:
        """Deliver the oldest thread's result. This happens only when all tasks wait, so that the
        speed of a thread does not change the order of events."""
        job, result = self._jobs[0]
        if not (job.done() or result.done()):
            if any(map(self._sleep, _thread_timeouts())):
                return
            self._fail(error := _slow_thread_error())
            result.set_exception(error)
        self._jobs.popleft()
        if result.done():
            return
        if job.cancelled():
            result.cancel()
        elif (failure := job.exception()) is not None:
            result.set_exception(failure)
        else:
            result.set_result(job.result())

    def _hear_from_anyio(self) -> bool:
        """Wait for the next callback of one of anyio's threads; return whether it came."""
        for timeout in _thread_timeouts():
            with suppress(Empty):
                if (handle := self._anyio_workers.receive(timeout)) is not None:
                    self._due_callbacks.append(handle)
                return handle is not None
        self._fail(_slow_thread_error())
        return False

    def call_soon_threadsafe(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """Call ``callback`` in the loop. Only threads of ``run_in_executor`` and of anyio may do
        this."""
        if (handle := self._anyio_workers.hold(callback, args, context)) is not None:
            return handle
        thread = threading.get_ident()
        is_known = thread == self._own_thread or thread in self._worker_threads
        # The garbage collector finalizes async generators through create_task, from any thread.
        is_finalizer = getattr(callback, "__name__", "") == "create_task"
        if self.is_running() and not (is_known or is_finalizer):
            self._fail(
                Unimplemented(
                    f"the thread {threading.current_thread().name!r} called into the event loop, "
                    "but it runs in real time and cannot be repeated for a seed",
                    hint="use asyncio.to_thread, which the virtual clock waits for",
                )
            )
        return super().call_soon_threadsafe(callback, *args, context=context)

    async def shutdown_default_executor(self, *args: float | None, **options: float | None) -> None:
        """Wait for the threads of the default executor, while the clock stands still."""
        await self._hold_clock(
            self.create_task(super().shutdown_default_executor(*args, **options))
        )


def _thread_timeouts() -> Iterator[float]:
    """Yield the timeouts of the waits for a thread. After the first, threads that compute are
    limited by their CPU time, which does not depend on the machine's load."""
    yield THREAD_WAIT_S / 2
    began = latest = cpu_of_other_threads()
    while latest - began < BUSY_MAX_S:
        yield THREAD_WAIT_S / 2
        before, latest = latest, cpu_of_other_threads()
        if latest - before < THREAD_WAIT_S / 2 * WORKING_SHARE:
            return


def _slow_thread_error() -> Unimplemented:
    return Unimplemented(
        f"a worker thread has not finished within {THREAD_WAIT_S:g} s of real time",
        hint="the clock stands still while a thread runs, so it must not wait for a task",
    )


def _round_up(seconds: float) -> float:
    return seconds + -seconds % RESOLUTION_S if math.isfinite(seconds) else seconds


def _refusal(kind: str, name: str) -> Callable[..., NoReturn]:
    def refuse(*args: object, **options: object) -> NoReturn:
        """Raise ``Unimplemented``, because this needs real time."""
        raise refuse_real_io(kind, f"asyncio's loop.{name}()")

    return refuse


for _kind, _names in _REAL_IO.items():
    for _name in _names.split():
        setattr(VirtualEventLoop, _name, _refusal(_kind, _name))

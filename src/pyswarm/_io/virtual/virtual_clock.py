"""Runs the current trio loop in virtual time, in an order that a seed determines.

While :func:`open_virtual_clock` is entered, time stands still as long as any task can run. Once all
tasks wait, the clock goes to the next event: a trio deadline, or a callback of
:meth:`VirtualClock.call_at`. Callbacks run one after another without a pass of the loop, which
would cost more than most of them do. Simulated messages, disk writes and Raft ticks are callbacks.

Under a ``VirtualEventLoop``, the trio loop is a :class:`VirtualGuest`, and its host decides when
time passes.

trio offers no public way to replace the clock of a running loop or to fix its order of tasks, so
this module does both through :mod:`..internals`.
"""

import heapq
import random
import signal
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sized
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from itertools import count
from math import inf
from types import FrameType
from typing import Any

import trio
import trio.testing

from pyswarm._base.env import Rng
from pyswarm._base.machine import Effect
from pyswarm._io import internals
from pyswarm._io.failures.errorgroups import plain_errors
from pyswarm._io.loops.waiter import Wakeup
from pyswarm._io.virtual.determinism import deterministic, report_wrong_loop
from pyswarm.errors import FailedPrecondition

START_S = 1024.0
"""The first value of ``trio.current_time()``. It is fixed, because rounding depends on it."""

POLL_S = 0.01
"""How long the loop sleeps in real time when virtual time cannot pass."""

THREAD_POLL_S = 0.0005
"""How often a guest checks whether its worker threads have finished."""

CALLBACKS_PER_PASS = 1000
"""After this many callbacks in a row, the timeouts from outside the block are checked."""

SPIN_ROUNDS = 10_000
"""After this many rounds of a loop in which some task could always run, time begins to pass."""

SPIN_STEP_MAX_S = 0.01

TIMEOUT_GRACE_S = 5.0
"""How long a block has to end, in real time, after a test's timeout has cancelled it."""


def spin_step(rounds: int) -> float:
    """Return how much time passes in a round of a loop that has not been idle for ``rounds``.

    A task that polls with ``sleep(0)`` would otherwise stop the clock. The step grows slowly, so
    that a long computation takes about as long as in real time: 1 s after 50,000 rounds, and a
    minute after 200,000.
    """
    return 0.0 if rounds < SPIN_ROUNDS else min(3 * rounds**2 / 50_000**3, SPIN_STEP_MAX_S)


class VirtualClock(trio.abc.Clock, trio.abc.Instrument):
    """The clock of a loop in virtual time, with the randomness of everything that runs in it."""

    def __init__(self, seed: int, epoch: float, runner: internals.TrioRunner) -> None:
        self.now: float = START_S
        self.wall_offset: float = epoch - START_S
        """Unix time is ``now`` plus this."""
        self.rng: Rng = Rng(seed)
        self.watch: Callable[[Any, Effect], object] = lambda machine, effect: None
        """Called with each effect of each node, before the effect is performed. It may return an
        input, which the node then gets in place of the effect's own outcome."""
        self._runner = runner
        self._outer: trio.abc.Clock = runner.clock
        self._guest = self._outer if isinstance(self._outer, VirtualGuest) else None
        self._limit = inf  # the next timer of a guest's host
        self._token, self._thread = trio.lowlevel.current_trio_token(), threading.get_ident()
        self._outer_deadlines: dict[trio.CancelScope, float] = {}
        self._threads = trio.to_thread.current_default_thread_limiter()
        self._queue: list[tuple[float, int, Callable[[], object]]] = []
        self._sequence = count()
        self._idle = Wakeup()
        self._body = trio.CancelScope()
        self._failure: BaseException | None = None
        self._busy_rounds = 0

    def call_at(self, when: float, callback: Callable[[], object]) -> None:
        """Call ``callback`` at the time ``when``. Callbacks for one time keep their order."""
        heapq.heappush(self._queue, (when, next(self._sequence), callback))

    def fail(self, error: BaseException) -> None:
        """Cancel the block, which then raises ``error``. The first error counts.

        Any thread may call this.
        """
        if self._failure is None:
            self._failure = error
            if threading.get_ident() == self._thread:
                self._body.cancel()
            else:
                with suppress(trio.RunFinishedError):
                    self._token.run_sync_soon(self._body.cancel)

    # -- trio.abc.Clock

    def start_clock(self) -> None:
        """Do nothing, because the loop runs already."""

    def current_time(self) -> float:
        return self.now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Let time pass. trio calls this when no task can run, just before it would sleep."""
        runner, self._busy_rounds = self._runner, 0
        if self._guest is not None or deadline <= self.now or runner.count_callbacks():
            return 0.0
        if runner.has_idle_waiters():  # tasks in wait_all_tasks_blocked come first
            return inf
        self._expire_outer_deadlines()
        if self._threads.borrowed_tokens or (deadline == inf and not self._queue):
            # The work of a thread takes no virtual time.
            return 0.0 if runner.runnable_tasks else POLL_S
        self._idle.wake()
        return 0.0

    def before_io_wait(self, timeout: float) -> None:
        """Count the rounds of the loop, as a ``trio.abc.Instrument``."""
        self._busy_rounds += 1
        if self._busy_rounds >= SPIN_ROUNDS:
            self._expire_outer_deadlines()
            self._idle.wake()

    @trio.lowlevel.enable_ki_protection  # Ctrl-C must not end a node's step halfway
    async def _run(self, scope: trio.CancelScope) -> None:
        with scope:
            while True:
                await self._idle.wait()
                try:
                    if self._busy_rounds < SPIN_ROUNDS:
                        self._advance()
                    elif not self._threads.borrowed_tokens:
                        self._advance_by(spin_step(self._busy_rounds))
                except BaseException as error:  # time must go on, so that the nodes can stop
                    self.fail(error)

    def _advance(self) -> None:
        """Run callbacks until a task can run, or go to trio's next deadline if that is earlier."""
        queue, runner = self._queue, self._runner
        runnable, has_entries = runner.runnable_tasks, runner.count_callbacks
        next_deadline, limit = runner.next_deadline, self._limit
        host_callbacks = () if self._guest is None else self._guest.host_callbacks
        for _ in range(CALLBACKS_PER_PASS):
            if runnable or host_callbacks or has_entries():
                return
            deadline = next_deadline()
            if limit < deadline:
                deadline = limit
            if not queue or deadline < queue[0][0]:
                if self.now < deadline < inf:
                    self.now = deadline
                return
            when, _, callback = heapq.heappop(queue)
            if when > self.now:
                self.now = when
            callback()

    def _advance_by(self, seconds: float) -> None:
        """Let time pass although a task can run, at most to the next event."""
        next_callback = self._queue[0][0] if self._queue else inf
        until = min(self.now + seconds, self._runner.next_deadline(), next_callback)
        self.now = max(self.now, until)
        for _ in range(CALLBACKS_PER_PASS):
            if not self._queue or self._queue[0][0] > self.now:
                return
            heapq.heappop(self._queue)[2]()

    # -- replacing the loop's clock

    @contextmanager
    def _installed(self) -> Iterator[None]:
        """Install this as the loop's clock. Timeouts that began earlier stay on the earlier clock,
        so that a test's guard against hanging does not expire in virtual time."""
        runner, outer = self._runner, self._outer
        self._outer_deadlines = {scope: scope.deadline for scope in runner.timed_scopes()}
        for scope in self._outer_deadlines:
            scope.deadline = inf
        threshold = runner.swap_clock(self, inf)
        if self._guest is None:  # a host counts its own rounds
            trio.lowlevel.add_instrument(self)
        try:
            yield
        finally:
            with suppress(KeyError):
                trio.lowlevel.remove_instrument(self)
            if isinstance(outer, trio.testing.MockClock | VirtualGuest):
                outer.jump(self.now - START_S)
            remaining = {scope: scope.deadline - self.now for scope in runner.timed_scopes()}
            runner.swap_clock(outer, threshold)
            for scope, deadline in self._outer_deadlines.items():
                scope.deadline = deadline
            for scope, seconds in remaining.items():
                scope.deadline = outer.current_time() + seconds

    def _expire_outer_deadlines(self) -> None:
        if not self._outer_deadlines:
            return
        now = self._outer.current_time()
        if isinstance(self._outer, trio.testing.MockClock | VirtualGuest):
            now += self.now - START_S
        for scope in [scope for scope, at in self._outer_deadlines.items() if at <= now]:
            del self._outer_deadlines[scope]
            scope.cancel()


class VirtualGuest(trio.abc.Clock):
    """A trio loop in the thread of another event loop, which runs only when that host calls it.

    It is also its own clock, before and after a :class:`VirtualClock` replaces it.
    ``host_callbacks`` is the host's queue: time does not pass while that has an entry.
    """

    def __init__(self, host_callbacks: Sized, on_end: Callable[[], object]) -> None:
        if trio.lowlevel.in_trio_run():
            raise FailedPrecondition(
                "this thread already runs a trio loop, and a swarm in virtual time needs its own",
                hint="do not start a VirtualEventLoop from trio code or beside a trio fixture",
            )
        internals.require(internals.VIRTUAL_TIME)
        self.host_callbacks = host_callbacks
        self._on_end = on_end
        self._time = START_S
        self._end = trio.Event()
        self._outcomes: list[Any] = []
        self._ticks: list[Callable[[], object]] = []
        self._hooks = sys.get_asyncgen_hooks()
        with self._own_hooks():
            trio.lowlevel.start_guest_run(
                self._end.wait,
                run_sync_soon_threadsafe=self._ticks.append,
                done_callback=self._outcomes.append,
                host_uses_signal_set_wakeup_fd=True,
                clock=self,
            )
        self._runner = internals.TrioRunner()
        self._threads = trio.to_thread.current_default_thread_limiter()

    @property
    def is_running(self) -> bool:
        """Whether the loop has not ended yet."""
        return not self._outcomes

    @property
    def now(self) -> float:
        """The time on the clock that is in effect."""
        return float(self._runner.clock.current_time())

    def run_until_idle(self) -> None:
        """Run until all tasks wait and all worker threads have finished. No time passes."""
        runner = self._runner
        while self.is_running:
            has_work = runner.runnable_tasks or runner.count_callbacks()
            if has_work or runner.next_deadline() <= self.now:
                self._tick()
            elif self._threads.borrowed_tokens:
                time.sleep(THREAD_POLL_S)
            else:
                return

    def advance(self, limit: float) -> bool:
        """Let time pass until there is work, at most to ``limit``. Return False if there never
        will be any. Call this only when the guest is idle."""
        clock, deadline = self._runner.clock, min(self._runner.next_deadline(), limit)
        if deadline == inf and (clock is self or not clock._queue):
            return False
        if clock is self:
            self._time = max(self._time, deadline)
        else:
            clock._limit = limit
            clock._idle.wake()
            self._tick()
        return True

    def fail(self, error: BaseException) -> None:
        """End the block of the virtual clock with ``error``, if one is open."""
        if isinstance(clock := self._runner.clock, VirtualClock):
            clock.fail(error)

    def stop(self) -> None:
        """Cancel everything that runs in the loop. The host must go on until it has ended."""
        self._end.set()

    def _tick(self) -> None:
        with self._own_hooks():
            self._ticks.pop()()
        if self._outcomes:
            self._on_end()
            self._outcomes[0].unwrap()

    @contextmanager
    def _own_hooks(self) -> Iterator[None]:
        """Install the guest loop's async generator hooks for the duration of the block, so that the
        guest and the host each finalize their own generators."""
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(*self._hooks)
        try:
            yield
        finally:
            self._hooks = sys.get_asyncgen_hooks()
            sys.set_asyncgen_hooks(*hooks)

    # -- trio.abc.Clock

    def start_clock(self) -> None:
        """Do nothing."""

    def current_time(self) -> float:
        return self._time

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Never sleep, which trio would do in a thread."""
        return 0.0

    def jump(self, seconds: float) -> None:
        """Let ``seconds`` pass."""
        self._time += seconds


class _TaskOrder(threading.local):
    """Replaces the generator with which trio shuffles the tasks of a pass, for all threads.

    In virtual time, the order depends only on the seed and the time. A stream of random numbers
    would be shifted by unrelated tasks, such as the finalizer of an async generator.
    """

    clock: VirtualClock | None = None
    salt = 0

    def random(self) -> float:
        return random.random()

    def uniform(self, low: float, high: float) -> float:
        """Return the offset for the clock of a new trio loop."""
        return random.uniform(low, high)

    def shuffle(self, tasks: list[Any]) -> None:
        """Reorder ``tasks``, which trio has sorted by age."""
        if len(tasks) > 1:
            number = self.random() if self.clock is None else self.clock.now
            if hash((self.salt, number)) & 1024:
                tasks.reverse()


_order = _TaskOrder()
_order_patch = internals.task_order_patch(_order)


@contextmanager
def _seeded_order(clock: VirtualClock) -> Iterator[None]:
    """Let the seed decide the order of this loop's tasks."""
    _order.clock, _order.salt = clock, clock.rng.child("order").getrandbits(60)
    try:
        with _order_patch:
            yield
    finally:
        _order.clock = None


@contextmanager
def _orderly_timeouts(clock: VirtualClock) -> Iterator[None]:
    """Let a test's timeout cancel the block, which then raises it.

    pytest-timeout raises from a SIGALRM handler. In virtual time the loop is always busy, so that
    would often happen inside trio's scheduler, and no block would be left or undo its patches. If
    the cancellation has no effect, a second alarm raises wherever the test is.
    """
    is_main = threading.current_thread() is threading.main_thread()
    handler = signal.getsignal(signal.SIGALRM) if is_main and hasattr(signal, "SIGALRM") else None
    if sys.platform == "win32" or not callable(handler):
        yield
        return
    timeouts: list[BaseException] = []

    def on_alarm(number: int, frame: FrameType | None) -> None:
        try:
            handler(number, frame)
        except BaseException as error:
            if timeouts or isinstance(error, Exception):  # the application may want to catch that
                raise
            timeouts.append(error)
            clock._token.run_sync_soon(clock.fail, error)
            signal.setitimer(signal.ITIMER_REAL, TIMEOUT_GRACE_S)

    signal.signal(signal.SIGALRM, on_alarm)
    try:
        yield
    finally:
        if signal.getsignal(signal.SIGALRM) is on_alarm:
            signal.signal(signal.SIGALRM, handler)
            if timeouts:
                signal.setitimer(signal.ITIMER_REAL, 0)
    if timeouts:  # the block was already ending
        raise timeouts[0]


def _current_runner() -> internals.TrioRunner:
    internals.require(internals.VIRTUAL_TIME)
    runner = internals.TrioRunner()
    if isinstance(runner.clock, VirtualClock):
        raise FailedPrecondition(
            "this trio loop already runs a swarm in virtual time",
            hint="leave the block of that swarm before you start another",
        )
    return runner


@asynccontextmanager
async def open_virtual_clock(seed: int, epoch: float) -> AsyncIterator[VirtualClock]:
    """Run the whole loop in virtual time during the block, beginning at the Unix time ``epoch``."""
    clock = VirtualClock(seed, epoch, _current_runner())
    running = trio.CancelScope(shield=True)
    # For a guest loop, the host loop already checks for real I/O.
    checked = deterministic(clock.fail) if clock._guest is None else nullcontext()
    with (
        _orderly_timeouts(clock),
        plain_errors(),
        clock._installed(),
        _seeded_order(clock),
        checked,
    ):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(clock._run, running)
            try:
                with clock._body:
                    yield clock
            except Exception as error:
                report_wrong_loop(error)
                raise
            finally:
                running.cancel()
                if clock._failure is not None:
                    raise clock._failure

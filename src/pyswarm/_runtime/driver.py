"""The driver, which steps a machine with inputs and time, and carries out the effects.

Any thread may put inputs into the inbox. The driver takes them out in order (``gather`` may combine
several inputs into one), steps the machine, and hands each effect to ``perform``, which must not
wait. It calls ``after_batch`` before it lets other tasks run. With an empty inbox it sleeps until
the next input or the machine's next deadline. While it sleeps, :meth:`Driver.act` can step the
machine directly in the caller's task. This avoids a task switch, which often costs more than the
step itself.

The swarm may share its program's loop, and a busy loop delays heartbeats. So the driver measures
how late it wakes and reports it (``on_lag``).
"""

import threading
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from math import inf
from typing import Any

import trio

from pyswarm._base.env import Clock
from pyswarm._base.machine import Effect, Machine
from pyswarm._io.clock import simulated_clock, virtual_clock
from pyswarm._io.loops.waiter import Wakeup
from pyswarm._io.virtual.virtual_process import current_process

INPUTS_PER_BATCH = 64  # inputs that are handled before the driver yields to other tasks
BATCH_MAX_S = 0.01
"""The time after which the driver yields to other tasks, even within a batch of inputs. While the
machine does long work in slices, such as encoding a snapshot, every input also runs one slice."""

STEP_S = 1e-4
"""With a simulated clock, the minimum time until a machine is woken again. It stands for the time
that a real step takes. Without it, a deadline that stays due after a step would stop the clock
forever."""

TIMER_NEAR_S = 0.005
"""A timer that would fire too early is postponed only if it is due within this time. A more distant
timer costs one needless wakeup, which is cheaper than moving it after every step."""

INBOX_MAX = 65_536
"""With this many queued inputs, messages from peers are dropped and calls are rejected, because the
loop is seconds behind and could not answer in time. Results from the disk are always accepted."""


class Driver:
    """Runs one machine on the trio loop it is started in."""

    def __init__(
        self,
        machine: Machine[Any],
        clock: Clock,
        *,
        wake: Callable[[], Any],
        perform: Callable[[Effect], None],
        on_lag: Callable[[float], None] | None = None,
        gather: Callable[[deque[Any]], Any] = deque.popleft,
        after_batch: Callable[[], None] = lambda: None,
    ) -> None:
        self._machine = machine
        self._clock = clock
        self._wake = wake
        self._perform = perform
        self._on_lag = on_lag
        self._gather = gather
        self._after_batch = after_batch
        self._inbox: deque[Any] = deque()
        self._effects: deque[Effect] = deque()
        """The effects that a long step has not performed yet. The machine is not stepped again
        until this queue is empty."""
        self._wakeup = Wakeup()
        self._next_deadline: float | None = None
        """The machine's next deadline, as of the last step; None if there is none."""
        self._timer = trio.CancelScope()
        """Ends the driver's sleep at ``_timer_at``, which is at or before the next deadline."""
        self._timer_at = inf
        self._is_stepping = False
        self._is_postponed = False
        self._step_error: BaseException | None = None
        """The machine's exception from a step in :meth:`act`."""
        self._thread: int | None = None
        self._token: trio.lowlevel.TrioToken | None = None
        self._stopped = False
        self._is_simulated = simulated_clock() is not None
        self._process = current_process.get()  # only a LocalSwarm has one

    @property
    def waiting(self) -> int:
        """The number of queued inputs. At ``INBOX_MAX``, callers should add only inputs that must
        not be lost."""
        return len(self._inbox)

    def post(self, input: Any) -> None:
        """Put an input into the inbox. Any thread may call this; it never waits."""
        self._inbox.append(input)
        if self._thread == threading.get_ident():
            if not self._is_stepping:
                self._wakeup.notify()
        elif self._token is not None:
            try:
                self._token.run_sync_soon(self._wakeup.notify, idempotent=True)
            except trio.RunFinishedError:
                self._inbox.clear()

    def overtake(self, input: Any, is_urgent: Callable[[Any], bool]) -> None:
        """Put an input behind the urgent ones at the front of the inbox, in the driver's thread."""
        position = 0
        while position < len(self._inbox) and is_urgent(self._inbox[position]):
            position += 1
        self._inbox.insert(position, input)
        self._wakeup.notify()

    @trio.lowlevel.enable_ki_protection
    def act(self, input: Any) -> None:
        """Like :meth:`post`, but if the driver sleeps and the caller is in its thread, the machine
        handles ``input`` before this returns, with all immediate effects.

        An exception of the machine is raised by :meth:`run`, not here.
        """
        if (
            self._is_stepping
            or not self._wakeup.has_sleeper
            or self._thread != threading.get_ident()
            or (self._process is not None and self._process.pauses)
        ):
            self.post(input)
            return
        self._inbox.append(input)
        self._is_stepping = True
        try:
            self._run_batch()
        except BaseException as problem:
            self._step_error = problem
        finally:
            self._is_stepping = False
        if self._inbox or self._effects or self._step_error is not None:
            self._wakeup.notify()
        elif self._next_deadline is not None and self._next_deadline != self._timer_at:
            self._move_timer(self._next_deadline)

    def _move_timer(self, at: float) -> None:
        """Adapt the timer of the sleeping task to a new deadline, without waking the task."""
        now = self._clock.monotonic()
        if at <= now:
            self._wakeup.notify()
        elif at < self._timer_at or now < self._timer_at < now + TIMER_NEAR_S:
            self._timer_at, self._timer.deadline = at, trio.current_time() + (at - now)

    def stop(self) -> None:
        """Make :meth:`run` return after the current input."""
        self._stopped = True
        self._wakeup.notify()

    @trio.lowlevel.enable_ki_protection
    async def run(self) -> None:
        """Drive until :meth:`stop`. Cancellation leaves the machine as it is. Ctrl-C never
        interrupts a step: trio raises it in the program's own tasks."""
        self._thread = threading.get_ident()
        self._token = trio.lowlevel.current_trio_token()
        self._wakeup.is_pending = True
        self._step(self._wake(), inf)  # the first step: a machine may begin with effects
        while not self._stopped:
            # Many sleeps share one scope, because entering a scope costs as much as a short step.
            with trio.CancelScope() as self._timer:
                self._timer_at = inf
                while not self._stopped:
                    await self._sleep()
                    if self._step_error is not None:
                        raise self._step_error
                    self._run_batch()
        self._perform_until(inf)

    def _run_batch(self) -> None:
        """Handle a batch of inputs, then a deadline that is due. After a long batch, the deadline
        is postponed to the next call, but it is never postponed twice in a row."""
        until = self._clock.monotonic() + BATCH_MAX_S
        if self._effects:
            self._perform_until(until)
        for _ in range(INPUTS_PER_BATCH):
            if not self._inbox or self._stopped or self._clock.monotonic() > until:
                break
            self._step(self._gather(self._inbox), until)
        self._next_deadline = self._machine.wake_at()
        may_step = not self._stopped and not self._effects
        if (
            may_step
            and self._next_deadline is not None
            and self._next_deadline <= self._clock.monotonic()
        ):
            self._is_postponed = not self._is_postponed and self._clock.monotonic() > until
            if not self._is_postponed:
                self._step(self._wake(), until)
                self._next_deadline = self._machine.wake_at()
                if self._is_simulated and self._next_deadline is not None:
                    self._next_deadline = max(self._next_deadline, self._clock.monotonic() + STEP_S)
        self._after_batch()
        self._wakeup.is_pending = bool(self._inbox or self._effects)

    def _step(self, input: Any, until: float) -> None:
        """Step the machine, and perform as many of its effects as there is time for."""
        self._effects.extend(self._machine.step(self._clock.monotonic(), input))
        self._perform_until(until)

    def _perform_until(self, until: float) -> None:
        while self._effects and self._clock.monotonic() <= until:
            self._perform(self._effects.popleft())

    async def _sleep(self) -> None:
        """Sleep until the next input or deadline."""
        at = self._next_deadline
        if at is None:
            await self._wakeup.wait()
            return
        if at < self._timer_at:
            remaining = at - self._clock.monotonic()
            if remaining <= 0 or self._wakeup.is_pending:
                await trio.lowlevel.checkpoint()
                return
            self._timer_at, self._timer.deadline = at, trio.current_time() + remaining
        try:
            await self._wakeup.wait()
        finally:
            late = self._clock.monotonic() - max(at, self._timer_at)
            if late > 0 and self._on_lag is not None:
                self._on_lag(late)


class VirtualDriver(Driver):
    """Runs a machine in virtual time. Its steps run as callbacks of the clock instead of in a task,
    so an idle swarm needs no iteration of the event loop. Its task only waits until the driver
    stops."""

    async def run(self) -> None:
        clock = virtual_clock()
        assert clock is not None
        self._virtual = clock
        # The tasks that a step starts belong to the node's process, whoever has caused the step.
        self._process, self._context = current_process.get(), copy_context()
        self._thread = threading.get_ident()
        self._inbox.appendleft(self._wake())
        self._run_pending()
        try:
            while not self._stopped:
                await self._wakeup.wait()
        finally:
            self._stopped = True

    def post(self, input: Any) -> None:
        self._inbox.append(input)
        if self._thread is not None and not self._is_stepping:
            self._set_timer(self._virtual.now)

    def act(self, input: Any) -> None:
        self._inbox.append(input)
        if self._thread is not None and not self._is_stepping:
            self._run_pending()

    def _run_pending(self) -> None:
        if self._process is not None and self._process.pauses:
            self._process.hold_input(self._run_pending)
        else:
            self._context.run(self._run_steps)

    def _run_steps(self) -> None:
        """Handle all inputs and a deadline that is due, then set the timer for the next
        deadline."""
        clock, inbox = self._virtual, self._inbox
        self._is_stepping = True
        try:
            while inbox and not self._stopped:
                self._step_in_virtual_time(self._gather(inbox))
            at = self._machine.wake_at()
            if at is not None and at <= clock.now and not self._stopped:
                self._step_in_virtual_time(self._wake())
                at = self._machine.wake_at()
            self._after_batch()
        except Exception as error:
            self.stop()
            clock.fail(error)
            return
        finally:
            self._is_stepping = False
        if inbox:
            self._set_timer(clock.now)
        elif at is not None:
            self._set_timer(max(at, clock.now + STEP_S))

    def _set_timer(self, at: float) -> None:
        def on_timer() -> None:
            if self._timer_at == at:
                self._timer_at = inf
                self._run_pending()

        if at < self._timer_at and not self._stopped:
            self._timer_at = at
            self._virtual.call_at(at, on_timer)

    def _step_in_virtual_time(self, input: Any) -> None:
        machine, clock = self._machine, self._virtual
        for effect in machine.step(clock.now, input):
            if (answer := clock.watch(machine, effect)) is None:
                self._perform(effect)
            else:
                self._inbox.append(answer)


def driver_class() -> type[Driver]:
    """Return the driver for the current loop."""
    return Driver if virtual_clock() is None else VirtualDriver

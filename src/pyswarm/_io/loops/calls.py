"""The calls that arrive in a trio loop from other loops or threads.

A :class:`DirectCall` only hands something to a driver and waits for its answer, so it needs no
task. Any other :class:`Call` runs a coroutine in a pool of tasks. Creating and ending a task with
its cancel scope costs as much as a short call itself, so a task waits briefly for another call when
it has finished one. Each call still runs in its caller's context and can be cancelled on its own.
"""

import contextvars
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any

import trio

from pyswarm._io.failures.errorgroups import is_cancellation
from pyswarm.errors import Cancelled

STOPPED = "the node has stopped"

IDLE_S = 0.05
"""The longest time for which a task waits for another call."""


class NodeStopped(Cancelled):
    """A call was cancelled because the loop or the node that ran it has stopped."""

    def __init__(self, message: str = STOPPED, **keywords: Any) -> None:
        super().__init__(message, **keywords)


def nothing() -> None:
    """Do nothing."""


class Call:
    """One call of a coroutine function in another loop."""

    __slots__ = ("abort", "args", "context", "error", "flush", "function", "notify", "value")

    def __init__(self, function: Callable[..., Awaitable[Any]], args: tuple[Any, ...]) -> None:
        self.function: Callable[..., Awaitable[Any]] = function
        self.args: tuple[Any, ...] = args
        self.context: contextvars.Context = contextvars.copy_context()
        self.value: Any = None
        self.error: BaseException | None = None
        self.notify: Callable[[], object] = nothing  # notifies the caller, from any thread
        self.flush: Callable[[], object] = nothing  # then wakes the caller's loop, if it has one
        self.abort: Callable[[], object] = nothing  # cancels the coroutine, in its own loop

    def cancel(self) -> None:
        """Cancel the coroutine, unless it has ended. Call this in its loop."""
        self.abort()

    def refuse(self) -> None:
        """End the call because its loop has stopped."""
        self.error = NodeStopped()
        self.finish()

    def finish(self) -> None:
        """Wake the caller, from any thread."""
        self.notify()
        self.flush()

    def result(self) -> Any:
        """Return the value or raise the error, without leaving a reference cycle behind."""
        try:
            if self.error is not None:
                raise self.error
            return self.value
        finally:
            self.error = None


class DirectCall(Call):
    """Takes the place of a ``Waiter`` for a caller in another loop. ``function`` is a plain
    function here, which passes this call to whoever will answer it. ``then`` converts the answer
    before it leaves the loop."""

    __slots__ = ("_batch", "answered", "deadline", "then")

    def __init__(
        self, begin: Callable[..., Any], then: Callable[[Any], Any] | None, batch: list[DirectCall]
    ) -> None:
        super().__init__(begin, ())
        self.then: Callable[[Any], Any] | None = then
        self.answered: bool = False
        self.deadline: float = inf
        self._batch = batch

    def start(self) -> None:
        """Pass the call on. Call this in the target's loop."""
        try:
            self.function(self)  # type: ignore[unused-coroutine, unused-ignore]
        except Exception as error:
            self.answer(None, error)

    def answer(self, value: Any, error: BaseException | None = None) -> None:
        """Add the call to the batch that :func:`deliver` ends. Only the first answer counts."""
        if not self.answered:
            self.answered = True
            self.value: Any = value
            self.error: BaseException | None = error
            self._batch.append(self)

    def cancel(self) -> None:
        self.answer(None, Cancelled("the caller was cancelled"))


def deliver(batch: list[DirectCall]) -> None:
    """Return the answers of ``batch`` to their callers, and empty it. Waking a thread hands it the
    GIL, so it would otherwise take the answers one by one."""
    calls = batch.copy()
    batch.clear()
    for call in calls:
        if call.then is not None and call.error is None:
            try:
                call.value = call.context.run(call.then, call.value)
            except Exception as error:
                call.error = error
        call.notify()
    for call in calls:
        call.context.run(call.flush)  # a paused process of a LocalSwarm delays only its own calls


class _Worker:
    """A task that runs one call after another, until one of them is cancelled."""

    __slots__ = ("call", "scope", "task")

    task: trio.lowlevel.Task

    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        self.call: Call | None = None


class Workers:
    """The system tasks that run calls in one trio loop. Use it only in that loop."""

    def __init__(self) -> None:
        self._idle: dict[_Worker, None] = {}
        self._will_dismiss = False
        self._running = 0
        self._finished: list[Call] = []

    def start(self, call: Call) -> None:
        """Run ``call`` in an idle task, or in a new one."""
        if self._idle:
            worker, _ = self._idle.popitem()
            worker.task.context = call.context
            trio.lowlevel.reschedule(worker.task)
        else:
            worker = _Worker()
            try:
                worker.task = trio.lowlevel.spawn_system_task(
                    self._work, worker, context=call.context
                )
            except RuntimeError:  # the loop is ending
                call.refuse()
                return
        worker.call, call.abort = call, worker.scope.cancel
        self._running += 1

    async def _work(self, worker: _Worker) -> None:
        def abort(_: object) -> trio.lowlevel.Abort:
            del self._idle[worker]
            return trio.lowlevel.Abort.SUCCEEDED

        with worker.scope:
            while worker.call is not None:
                await self._run(worker.call, worker.scope)
                worker.call = None
                if worker.scope.cancel_called or not self._dismiss_later():
                    return
                worker.task.context = contextvars.Context()  # to release the caller's values
                self._idle[worker] = None
                await trio.lowlevel.wait_task_rescheduled(abort)

    async def _run(self, call: Call, scope: trio.CancelScope) -> None:
        try:
            call.value = await call.function(*call.args)
        except BaseException as error:  # trio would treat it as an internal error
            if not is_cancellation(error):
                call.error = error
            elif not scope.cancel_called:
                call.error = NodeStopped()
        finally:
            call.abort = nothing
            self._running -= 1
            self._finished.append(call)
            if len(self._finished) == 1:
                await self._notify_callers()

    async def _notify_callers(self) -> None:
        """Notify the callers of all calls that finish in this round of the loop, at once. Waking
        a thread hands it the GIL, so it would otherwise take the results one by one."""
        if self._running:
            await trio.lowlevel.cancel_shielded_checkpoint()
        finished, self._finished = self._finished, []
        for call in finished:
            call.notify()
        for call in finished:
            call.flush()

    def _dismiss_later(self) -> bool:
        """Make sure that idle tasks end soon; return False if the loop is ending."""
        if not self._will_dismiss:
            try:
                trio.lowlevel.spawn_system_task(self._dismiss)
            except RuntimeError:
                return False
            self._will_dismiss = True
        return True

    async def _dismiss(self) -> None:
        await trio.sleep(IDLE_S)
        self._will_dismiss = False
        while self._idle:
            trio.lowlevel.reschedule(self._idle.popitem()[0].task)

"""Calls the application's functions from a trio task, and reports those that misbehave.

:func:`call_user` chooses the loop or thread in which a function runs. A :class:`SupervisedCall`
also covers what can go wrong after its caller has been cancelled: the function may raise during its
clean-up, swallow the cancellation, or never end.
"""

import asyncio
import inspect
import threading
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from functools import partial
from math import inf
from typing import Any

import trio

from pyswarm._io.clock import simulated_clock, virtual_clock
from pyswarm._io.failures.errorgroups import is_cancellation, is_exit, plain_errors
from pyswarm._io.loops import (
    SHUTDOWN_S,
    AsyncioLoop,
    AwaitedWork,
    Loop,
    TaskCancelled,
    current_loop,
    is_unattended,
    trio_loop,
    user_loop,
)
from pyswarm._io.loops.asyncio_tasks import cancel_repeatedly
from pyswarm._io.loops.calls import Call, NodeStopped, nothing
from pyswarm._io.observe import announce_error, log_event
from pyswarm._io.virtual.determinism import report_wrong_loop
from pyswarm.errors import SwarmError, Unavailable, exception_text
from pyswarm.model.rules.limits import Limit, Observe

SLOW_S = 30.0
"""A call that should be brief is reported when it has run for this long."""

CANCEL_AGAIN_FRACTION = 0.1
"""The fraction of the grace period after which an unprotected function is cancelled again. For a
lease, the first repeat thereby comes when the next holder can begin."""

HUNG_CALLS = Limit("hanging calls of a driver", 64, "give the plug-in's client a timeout")
HUNG_PROBE_S = 15.0
"""Nothing can end a thread. Beyond that limit, each subject that has a hanging call, such as a
secret, gets only one call in this time, until the driver answers for it again."""

OUTAGE_FACTOR = 4
"""With so many times that limit among its subjects, the whole driver counts as hanging."""

_ENDINGS = (trio.Cancelled, asyncio.CancelledError, SystemExit, KeyboardInterrupt, GeneratorExit)
"""The exceptions with which a cancelled function ends without having failed."""


class InLoop(partial[Any]):
    """What a function in a thread returns to have this call continue in the application's loop.
    Unlike a coroutine, it can be dropped without a warning if the caller is cancelled first."""


def _continues(result: object) -> bool:
    return isinstance(result, InLoop) or inspect.isawaitable(result)


def is_async(function: Callable[..., object]) -> bool:
    """Return whether ``function`` is an ``async def``, or an object whose ``__call__`` is one."""
    call = type(function).__call__
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(call)


def can_use_threads() -> bool:
    """Return whether the current trio loop can run the application's blocking functions."""
    return simulated_clock() is None or trio_loop().has_virtual_threads


def _runs_in_thread(function: Callable[..., object], may_wait: bool) -> bool:
    has_threads = can_use_threads() or (may_wait and virtual_clock() is not None)
    return has_threads and not is_async(function)


async def call_user(
    function: Callable[..., Any],
    *args: Any,
    may_wait: bool = False,
    on_cancel: Callable[[], object] | None = None,
) -> Any:
    """Call a plain or async function of the application, from a trio task, and return its result.

    An async function runs in the application's own loop, or in this one for blocking code. A plain
    function runs in a worker thread, which is abandoned if the caller is cancelled.

    A simulated clock would run on while a real thread works. A blocking test has virtual threads
    instead. An async test calls a plain function in its loop, unless it ``may_wait`` for the swarm.

    ``SystemExit`` and the like end the block that the caller works for. If nobody would notice that
    (see :data:`is_unattended`), they become an ordinary error, which the caller logs and survives.

    ``on_cancel`` is only for an async function in another loop; see ``TrioLoop.run_callback``.
    """
    loop = user_loop() or trio_loop()
    try:
        if on_cancel is not None:
            return await trio_loop().run_callback(loop, Call(function, args), on_cancel)
        if _runs_in_thread(function, may_wait):
            return await call_in_thread(loop, function, *args, abandon=True)
        return await loop.run(resolve, function, *args)
    except TaskCancelled:
        # asyncio.run cancels all tasks at once when it shuts down, so the caller's block is about
        # to end. An error before that would be reported as a failure, and the function retried.
        await trio.sleep(SHUTDOWN_S)
        raise
    except BaseException as error:
        if is_exit(error) and is_unattended.get():
            raise _as_exception(error) from error
        raise


async def call_in_thread(
    loop: Loop, function: Callable[..., Any], *args: Any, abandon: bool = False
) -> Any:
    """Call a plain function in a worker thread. If it returns an awaitable, as a lambda that calls
    an async function does, await that in ``loop``."""
    # The result is wrapped, because trio would refuse a bare coroutine.
    run = trio_loop().run_in_thread if can_use_threads() else _run_in_turns
    (result,) = await run(lambda: (function(*args),), abandon=abandon)
    return await loop.run(resolve, lambda: result) if _continues(result) else result


async def _run_in_turns(function: Callable[[], Any], *, abandon: bool) -> Any:
    """Call ``function`` in a virtual thread of an async test."""
    from pyswarm._io.virtual import virtual_threads  # only tests need it

    def main() -> Any:
        virtual_threads.loop_of_virtual_thread()  # this readies the loop for blocking calls
        return function()

    return await virtual_threads.run_in_virtual_thread(main, abandon=abandon)


async def resolve(function: Callable[..., Any], *args: Any) -> Any:
    """Return ``function(*args)``, awaited if it is awaitable."""
    try:
        result = function(*args)
        result = result() if isinstance(result, InLoop) else result
        return await result if inspect.isawaitable(result) else result
    except Exception as error:
        report_wrong_loop(error)
        raise


def failure_in(error: BaseException | None) -> BaseException | None:
    """Return what is left of a function's exception without cancellations and requests to exit."""
    if isinstance(error, BaseExceptionGroup) and not isinstance(error, Exception):
        error = error.split(_ENDINGS)[1]
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]
    return None if isinstance(error, _ENDINGS) else error


def _as_exception(error: BaseException) -> Exception:
    if isinstance(error, Exception):
        return error
    wrapped = RuntimeError(f"the function raised {error!r}")
    wrapped.__cause__ = error
    return wrapped


class SupervisedCall:
    """One call of an application's function, which log events of ``node`` call ``name``.

    A cancelled caller waits for an async function to end, and logs a warning if that takes longer
    than ``grace`` seconds. Once ``unprotected`` is set, the function is cancelled again at
    intervals. A function that runs for ``slow`` seconds gets a warning too.
    """

    waits_for_work = False
    """Whether the grace period also applies to a function in a thread, and to the work that an
    asyncio function leaves behind (see :class:`AwaitedWork`). Otherwise they are abandoned."""

    def __init__(
        self,
        node: str,
        name: str,
        *,
        grace: float = SHUTDOWN_S,
        slow: float = inf,
        unprotected: trio.Event | None = None,
    ) -> None:
        self._node = node
        self._name = name
        self._grace = grace
        self._slow = slow
        self._unprotected = trio.Event() if unprotected is None else unprotected
        self._cancel_again: Callable[[], None] = nothing
        self._insist: Callable[[], None] = nothing
        self._error: BaseException | None = None  # the function's, until it has been passed on
        # The function can outlast `run` in a thread, or in an asyncio loop that has been stopped.
        self._is_running = self._has_returned = False
        self._state_lock = threading.Lock()
        self._supervised: trio.Event | None = None  # the end of the task of `_start_supervisor`
        self.uses_thread: bool = False
        self.is_overdue: bool = False
        """Whether the function has outlasted the grace period after its cancellation."""
        self.ended: trio.Event = trio.Event()
        """Set when the function has ended, which can be after :meth:`run` has."""

    async def run(self, function: Callable[..., Any], *args: Any, may_wait: bool = False) -> Any:
        """Do what :func:`call_user` does. If the caller is cancelled, an exception of the function
        goes to :meth:`on_late_error` instead."""
        self.uses_thread = _runs_in_thread(function, may_wait)
        wrapper = self._call_in_thread if self.uses_thread else self._call_in_loop
        home = trio_loop()
        call = partial(call_user, partial(wrapper, home, function, args), may_wait=may_wait)
        outcome = Call(function, args)  # the nursery would wrap an exception in a group
        if self.uses_thread or self._slow < inf or user_loop() in (None, home):
            with plain_errors():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._supervise)
                    if await self._capture(call, outcome):
                        return outcome.value
        # This task only waits for another loop, so it notices its cancellation itself.
        elif await self._capture(partial(call, on_cancel=self._start_supervisor), outcome):
            return outcome.value
        elif self._supervised is not None:
            with trio.CancelScope(shield=True):
                await self._supervised.wait()
        if outcome.error is None:
            await trio.lowlevel.checkpoint()
            raise NodeStopped()  # a shield has come between the caller and its cancellation
        return outcome.result()

    async def _capture(self, call: Callable[[], Awaitable[Any]], outcome: Call) -> bool:
        """Put the result into ``outcome``, and return whether the function has returned a value."""
        try:
            outcome.value = await call()
            return True
        except BaseException as error:
            is_cancelled = trio.current_effective_deadline() == -inf
            if is_exit(error) or not (is_cancelled or is_cancellation(error)):
                self._error, outcome.error = None, error
            return False
        finally:
            with self._state_lock:
                self._has_returned, has_ended = True, not self._is_running
            if has_ended:
                self._end()

    def is_protected(self) -> bool:
        """Return whether the function may take its time to stop. Any thread may call this."""
        return not self._unprotected.is_set()

    def on_late_error(self, error: Exception) -> None:
        """Report an exception that the function has raised after its caller was cancelled."""
        self._log("callback.failed", "error", error=exception_text(error), exc=error)

    def on_cancel_thread(self) -> None:
        """Ask a function that runs in a thread to return."""

    def on_overdue(self) -> None:
        """Note that :attr:`is_overdue` has become true."""

    def on_end(self) -> None:
        """Note that the function has ended."""

    async def _call_in_loop(
        self, home: Loop, function: Callable[..., Any], args: tuple[Any, ...]
    ) -> Any:
        loop = current_loop()
        self._cancel_again = loop.forced_canceller()
        with self._enclosing(home) as is_wanted:
            if not (is_wanted and self.waits_for_work and isinstance(loop, AsyncioLoop)):
                return await resolve(function, *args) if is_wanted else None
            with loop.tasks.following(self.is_protected) as work:
                self._insist = partial(loop.soon, work.insist)
                self._cancel_again = partial(loop.soon, partial(cancel_repeatedly, work.force))
                try:
                    result = await resolve(function, *args)
                except (Exception, BaseExceptionGroup, asyncio.CancelledError, SystemExit) as error:
                    await self._finish_work(home, work, error)
                    raise
                await self._finish_work(home, work, None)
                return result

    async def _finish_work(self, home: Loop, work: AwaitedWork, own: BaseException | None) -> None:
        def stop_threads() -> None:
            self.uses_thread = True
            home.soon(self.on_cancel_thread)

        def report(error: BaseException) -> None:
            if error is not own:
                home.soon(partial(self.on_late_error, _as_exception(error)))

        if not await work.finish(
            self._grace, has_raised=own is not None, stop_threads=stop_threads, on_error=report
        ):
            home.soon(self._note_overdue)

    def _call_in_thread(
        self, home: Loop, function: Callable[..., Any], args: tuple[Any, ...]
    ) -> Any:
        with self._enclosing(home) as is_wanted:
            result = function(*args) if is_wanted else None
        if _continues(result) and not self._has_returned:
            self.uses_thread = False
            return InLoop(self._call_in_loop, home, lambda: result, ())
        return result

    @contextmanager
    def _enclosing(self, home: Loop) -> Iterator[bool]:
        """Enclose the function, in any thread. Yields False if its caller has left already."""
        with self._state_lock:
            is_wanted = self._is_running = not self._has_returned
        try:
            yield is_wanted
        except BaseException as error:
            self._error = error
            raise
        finally:
            with self._state_lock:
                self._is_running, is_last = False, is_wanted and self._has_returned
            if is_last:
                home.soon(self._end, self._report_error)

    def _end(self) -> None:
        self._cancel_again = self._insist = nothing  # they form a reference cycle
        self._report_error()
        self.ended.set()
        self.on_end()

    def _report_error(self) -> None:
        error, self._error = self._error, None
        if (failure := failure_in(error)) is not None:
            self.on_late_error(_as_exception(failure))

    async def _supervise(self) -> None:
        try:
            if self._slow < inf and not await self._ends_within(self._slow):
                self._log("callback.slow", "warning", running_s=self._slow)
            await self.ended.wait()
        except trio.Cancelled:  # not raised again, so that it never joins the function's exception
            if not self.ended.is_set():
                with trio.CancelScope(shield=True):
                    await self._supervise_clean_up()

    def _start_supervisor(self) -> None:
        async def supervise(finished: trio.Event) -> None:
            try:
                with trio.CancelScope(shield=True):
                    await self._supervise_clean_up()
            finally:
                finished.set()

        self._supervised = trio.Event()
        trio.lowlevel.spawn_system_task(supervise, self._supervised, context=copy_context())

    async def _supervise_clean_up(self) -> None:
        if self.uses_thread:
            self.on_cancel_thread()
        await trio.lowlevel.checkpoint()  # most functions end at once
        overdue_at = trio.current_time() + self._grace
        while self._is_awaited():
            is_unprotected, now = self._unprotected.is_set(), trio.current_time()
            interval = self._grace * CANCEL_AGAIN_FRACTION
            pause = interval if self.is_overdue else min(interval, overdue_at - now)
            if await self._ends_within(max(pause, 0.0)):
                return
            if trio.current_time() >= overdue_at:
                self._note_overdue()
            if is_unprotected:
                self._cancel_again()
            elif self.is_overdue:
                self._insist()

    def _note_overdue(self) -> None:
        if not self.is_overdue:
            self.is_overdue = True
            self._log("callback.overdue", "warning", cancelled_s=self._grace)
            self.on_overdue()

    def _is_awaited(self) -> bool:
        if self.ended.is_set():
            return False
        if self.uses_thread and self.waits_for_work and not self.is_overdue:
            return True
        return not self._has_returned

    async def _ends_within(self, seconds: float) -> bool:
        with trio.move_on_after(seconds):
            await self.ended.wait()
        return self.ended.is_set()

    def _log(self, event: str, level: str, **fields: object) -> None:
        log_event(self._node, event, level, {"callback": self._name, **fields})


class _HungCalls:
    """The calls of one driver that have outlasted their callers since it last answered."""

    def __init__(self) -> None:
        self._calls: dict[str, set[SupervisedCall]] = {}  # by subject
        self._tried_at: dict[str, float] = {}  # for the subjects that have hanging calls
        self._last_tried_at = -inf

    def _has(self, count: int) -> bool:
        # Each subject counts only up to the limit, or its probes would add up to an outage.
        return sum(min(len(calls), HUNG_CALLS.maximum) for calls in self._calls.values()) >= count

    @property
    def _is_outage(self) -> bool:
        return self._has(OUTAGE_FACTOR * HUNG_CALLS.maximum)

    def admit(self, subject: str) -> bool:
        """Note a new call, or return False if it would only pile up threads."""
        now = trio.current_time()
        tried_at = self._last_tried_at if self._is_outage else self._tried_at.get(subject, -inf)
        if self._has(HUNG_CALLS.maximum) and now - tried_at < HUNG_PROBE_S:
            return False
        self._last_tried_at = now
        if subject in self._tried_at:
            self._tried_at[subject] = now
        return True

    def add(self, subject: str, call: SupervisedCall, began_at: float) -> None:
        self._calls.setdefault(subject, set()).add(call)
        self._tried_at.setdefault(subject, began_at)

    def discard(self, subject: str, call: SupervisedCall) -> None:
        (calls := self._calls.get(subject, set())).discard(call)
        if not calls:
            self._forget(subject)

    def note_answer(self, subject: str) -> None:
        """Forget the subject's calls. After an outage, the answer speaks for all subjects."""
        for forgotten in list(self._calls) if self._is_outage else (subject,):
            self._forget(forgotten)

    def _forget(self, subject: str) -> None:
        self._calls.pop(subject, None)
        self._tried_at.pop(subject, None)


_hung_calls = trio.lowlevel.RunVar[defaultdict[tuple[str, str], _HungCalls]]("hung_calls")


def _hung_calls_of(node: str, name: str) -> _HungCalls:
    try:
        drivers = _hung_calls.get()
    except LookupError:
        _hung_calls.set(drivers := defaultdict(_HungCalls))
    return drivers[node, name]


class _DriverCall(SupervisedCall):
    after_end: Callable[[], None] = staticmethod(nothing)

    def on_end(self) -> None:
        self.after_end()

    def on_late_error(self, error: Exception) -> None:
        announce_error(self._node, error)
        withheld = without_message(error)
        self._log("callback.failed", "error", error=type(error).__name__, exc=withheld)


async def call_driver(
    node: str,
    name: str,
    function: Callable[..., Any],
    request: object,
    on_late_end: Callable[[], None] = nothing,
    *,
    subject: str = "",
    observe: Observe | None = None,
) -> Any:
    """Call a driver of the application, and log an unexpected exception.

    A cancelled caller does not wait for the driver, so its timeout holds whatever the driver does.
    The log omits the exception's message, which may contain the driver's credentials.
    ``on_late_end`` is called in this loop when a call ends after its caller has left.
    Calls that hang for one ``subject`` do not keep the driver from being asked about others.
    """
    hung, began_at = _hung_calls_of(node, name), trio.current_time()
    if not hung.admit(subject):
        if observe is not None:
            HUNG_CALLS.reached(observe)
        raise Unavailable(
            "its earlier calls have not returned", hint=HUNG_CALLS.hint, details=HUNG_CALLS.details
        )
    unprotected, returned = trio.Event(), trio.Event()
    unprotected.set()
    call = _DriverCall(node, name, unprotected=unprotected)
    outcome = Call(function, (request,))
    outcome.error = NodeStopped()  # unless the driver gets to return or raise

    async def run() -> None:
        is_unattended.set(True)
        try:
            outcome.value, outcome.error = await call.run(function, request), None
        except Exception as error:
            outcome.error = error
            if not isinstance(error, SwarmError):
                call.on_late_error(error)

    def end_late() -> None:
        hung.discard(subject, call)
        on_late_end()

    cancel = trio_loop().spawn(run, on_done=returned.set)
    try:
        await returned.wait()
        hung.note_answer(subject)
    except trio.Cancelled:
        if not call.ended.is_set():
            hung.add(subject, call, began_at)
            call.after_end = end_late
        raise
    finally:
        cancel()
    return outcome.result()


def without_message(error: Exception) -> Exception:
    """Return an exception that has the traceback of ``error``, but only the name of its class."""
    withheld = Exception(f"{type(error).__name__} (the message is withheld: it may hold a secret)")
    return withheld.with_traceback(error.__traceback__)

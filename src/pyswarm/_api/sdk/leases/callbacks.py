"""Runs the function of a singleton, a partition or a controller under its lease."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.sync import to_blocking
from pyswarm._io.loops import TrioLoop, trio_loop, user_loop
from pyswarm._io.loops.calls import nothing
from pyswarm._io.loops.stop_signal import StopSignal
from pyswarm._io.loops.user_calls import InLoop, SupervisedCall, is_async, resolve
from pyswarm._io.loops.waiter import RepeatingEvent
from pyswarm.model.work import WHOLE

if TYPE_CHECKING:
    from pyswarm._api.sdk.leases.locks import Lease


class UserFunctions:
    """Gives each of the application's functions the kind of API objects that it expects."""

    def __init__(self) -> None:
        self._found_async: list[Callable[..., object]] = []

    def is_async(self, function: Callable[..., object]) -> bool:
        """Return whether ``function`` is known to run in an event loop."""
        # In blocking code, a plain wrapper may run the async function itself.
        inner = function if user_loop() is None else inspect.unwrap(function)
        return is_async(function) or is_async(inner) or function in self._found_async

    def adapt(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function that takes async objects, for a call with ``may_wait``."""
        if self.is_async(function):
            return function if is_async(function) else partial(resolve, function)
        return partial(self._call_plain, trio_loop(), function)

    def _call_plain(self, loop: TrioLoop, function: Callable[..., Any], *arguments: object) -> Any:
        result = function(*to_blocking(loop, arguments))
        if not inspect.isawaitable(result) or asyncio.isfuture(result):  # a future has begun
            return result
        # It only calls an async function, as a lambda may, and has given it the wrong objects.
        if inspect.iscoroutine(result):
            result.close()
        if function not in self._found_async:
            self._found_async.append(function)
        return InLoop(function, *arguments)


class RunningCallbacks(UserFunctions):
    """The calls of one block that have not ended, including those of leases that it has lost."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: dict[Callback, None] = {}
        self.changed: RepeatingEvent = RepeatingEvent()  # set when a call ends or is overdue
        self.on_overdue: Callable[[], object] = nothing

    def overdue(self) -> tuple[int, ...]:
        """Return the value of ``Lock.overdue``."""
        keys = {call.key for call in self.calls if call.is_overdue}
        partitions = {key if isinstance(key, int) else WHOLE for key in keys}
        return tuple(sorted(partitions)[: core.work_records.FAILURES_MAX]) if partitions else ()


class Callback(SupervisedCall):
    """One call under ``lease``, for the partition or the object's name ``key``.

    While the lease is held, the function is cancelled only once, and may finish its clean-up. A
    thread cannot be cancelled. Instead, ``stop`` is set, and the cancellation waits up to a ``ttl``
    for the thread, so that the lock is kept meanwhile. The same goes for the threads and tasks
    that an asyncio function has awaited.
    """

    waits_for_work = True

    def __init__(
        self,
        running: RunningCallbacks,
        lease: Lease,
        name: str,
        *,
        key: int | str = WHOLE,
        stop: StopSignal,
        on_late_error: Callable[[Exception], object],
    ) -> None:
        super().__init__(lease._backend.log_name, name, grace=lease.ttl, unprotected=lease._lost)
        self.lease = lease
        self.key = key
        self.late_error: Exception | None = None
        self._running = running
        self._stop = stop
        self._on_late_error = on_late_error

    async def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Return ``function(*arguments)``."""
        await trio.lowlevel.checkpoint_if_cancelled()
        self._running.calls[self] = None
        try:
            return await self.run(self._running.adapt(function), *arguments, may_wait=True)
        except trio.Cancelled:
            self._stop.set()
            raise

    async def wait_ended(self) -> None:
        """Wait for the end of a function that has outlasted its cancellation."""
        if self in self._running.calls:
            await self.ended.wait()

    def is_protected(self) -> bool:
        return not self.lease._has_expired()

    def on_late_error(self, error: Exception) -> None:
        self.late_error = error
        self._on_late_error(error)

    def on_cancel_thread(self) -> None:
        self._stop.set()

    def on_overdue(self) -> None:
        self._running.changed.set()
        self._running.on_overdue()

    def on_end(self) -> None:
        del self._running.calls[self]
        self._running.changed.set()

"""Runs the function of a singleton, a partition or a controller under its lease."""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.sync import to_blocking
from pyswarm._io.ioutil.calls import nothing
from pyswarm._io.ioutil.clock import simulated_clock
from pyswarm._io.ioutil.loops import trio_loop, user_loop
from pyswarm._io.ioutil.observe import log_event
from pyswarm._io.ioutil.stop_signal import StopSignal
from pyswarm._io.ioutil.user_calls import SupervisedCall, is_async
from pyswarm._io.ioutil.waiter import RepeatingEvent
from pyswarm.model.work import WHOLE

if TYPE_CHECKING:
    from pyswarm._api.sdk.leases.locks import Lease

BLOCKING_S = 0.25  # a longer pause of a node's loop approaches the election timeout


def arguments_for(function: Callable[..., object], *arguments: object) -> tuple[Any, ...]:
    """Return the arguments as ``function`` expects them: blocking code gets blocking objects."""
    if user_loop() is None and not is_async(function):
        return tuple(to_blocking(trio_loop(), argument) for argument in arguments)
    return arguments


class BlockingCheck:
    """Warns once if the plain function of a singleton or of partitions blocks the application's
    loop. Such a function may use that loop, so it cannot be moved to a thread."""

    def __init__(self, node: str, singleton: str) -> None:
        self._node, self._singleton = node, singleton
        self._is_decided = False

    def around(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return ``function``, with the check if it needs one."""
        if is_async(function) or user_loop() is None or simulated_clock() is not None:
            return function
        return partial(self._call, function)

    def _call(self, function: Callable[..., Any], *arguments: object) -> Any:
        if self._is_decided:
            return function(*arguments)
        # The function may never return, and the loop that it blocks may be the node's own.
        timer = threading.Timer(BLOCKING_S, self._warn, [function])
        timer.start()
        try:
            if inspect.isawaitable(result := function(*arguments)):
                self._is_decided = True  # it only calls an async function
            return result
        finally:
            timer.cancel()

    def _warn(self, function: Callable[..., Any]) -> None:
        self._is_decided = True
        function = function.func if isinstance(function, partial) else function
        fields = {
            "singleton": self._singleton,
            "callback": getattr(function, "__qualname__", type(function).__name__),
            "hint": "this plain function blocks the event loop; make it async, and move its "
            "blocking calls to a thread",
        }
        log_event(self._node, "callback.blocking", "warning", fields)


class RunningCallbacks:
    """The calls of one block that have not ended, including those of leases that it has lost."""

    def __init__(self) -> None:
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
        arguments = arguments_for(function, *arguments)
        self._running.calls[self] = None
        try:
            return await self.run(function, *arguments)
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

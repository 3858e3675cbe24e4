"""Detects anyio's cancel scopes and worker threads for a ``VirtualEventLoop``.

Starlette and httpx are built on anyio. pyswarm does not depend on it, and never imports it first.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import Context
from queue import SimpleQueue
from typing import Any

from pyswarm._io import internals
from pyswarm.errors import Unimplemented

_Submit = Callable[[Callable[..., object]], "asyncio.Future[Any]"]
_Callback = tuple[asyncio.Handle, Future[object] | None, bool]
"""A job's callback, the future for which the job then waits, and whether it has the result."""


def is_repeated_cancellation(handle: asyncio.Handle) -> bool:
    """Return whether the callback belongs to a cancel scope, which repeats its cancellation in
    every round until its tasks have ended. The scope's only other callback is its timer."""
    if (anyio := sys.modules.get("anyio")) is None or isinstance(handle, asyncio.TimerHandle):
        return False
    owner = getattr(internals.callback_of(handle), "__self__", None)
    return isinstance(owner, anyio.CancelScope)


class Workers:
    """The jobs that anyio's threads run for one loop. Their callbacks are held back until all tasks
    wait, so that the speed of a thread does not change the order of events.

    A job is identified by its future if anyio has a shared pool, and otherwise by its thread.
    ``fail`` gets the error if anyio has neither form.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, fail: Callable[[Exception], None]) -> None:
        self._loop, self._fail = loop, fail
        self._has_pool = self._has_failed = False
        self._earlier_threads = set(threading.enumerate())
        self._pool_jobs: list[object] = []
        self._submitting = threading.Lock()  # a thread may begin before its future is known
        self._this_thread = threading.local()
        self._callbacks: dict[object, SimpleQueue[_Callback]] = {}
        self._awaited: dict[object, Future[object] | None] = {}
        """The task for which each job last waited. The clock runs meanwhile."""

    def begin_round(self) -> None:
        """Watch anyio's pool as soon as it exists. ``run_sync`` yields before it submits a job."""
        if not self._has_pool and internals.has_anyio_pool():
            internals.wrap_anyio_pool(_submit)
            self._has_pool = True

    def hold(
        self, callback: Callable[..., object], args: tuple[object, ...], context: Context | None
    ) -> asyncio.Handle | None:
        """Keep a callback for :meth:`receive` and return its handle, if the caller is a job."""
        if (job := self._job_of_this_thread(args)) is None:
            return None
        handle = asyncio.Handle(callback, args, self._loop, context)
        is_result = any(argument is job for argument in args)
        queue = self._callbacks.setdefault(job, SimpleQueue())
        queue.put((handle, _awaited_future(callback), is_result))
        return handle

    def receive(self, timeout: float) -> asyncio.Handle | None:
        """Wait for the next callback of the oldest job that does not wait for a task, if there is
        such a job. Raises ``queue.Empty`` after ``timeout``."""
        for job in self._pool_jobs if self._has_pool else self._busy_threads():
            if (awaited := self._awaited.get(job)) is None or awaited.done():
                queue = self._callbacks.setdefault(job, SimpleQueue())
                handle, self._awaited[job], is_result = queue.get(timeout=timeout)
                if is_result:
                    with self._submitting:
                        self._pool_jobs.remove(job)
                    del self._callbacks[job], self._awaited[job]
                return handle
        return None

    def _submit(self, submit: _Submit, function: Callable[..., object]) -> asyncio.Future[Any]:
        def run(*args: object) -> object:
            with self._submitting:
                self._this_thread.job = job
            try:
                return function(*args)
            finally:
                self._this_thread.job = None

        with self._submitting:
            self._pool_jobs.append(job := submit(run))
        return job

    def _job_of_this_thread(self, args: tuple[object, ...]) -> object:
        if not _is_from_anyio(thread := threading.current_thread()):
            return None
        if not self._has_pool:
            return thread if self._is_busy(thread) else None
        with self._submitting:
            named = (job for job in self._pool_jobs if any(job is argument for argument in args))
            return getattr(self._this_thread, "job", None) or next(named, None)

    def _busy_threads(self) -> list[threading.Thread]:
        """Return the busy threads whose results are still wanted, the oldest first."""
        threads = filter(_is_from_anyio, threading.enumerate() if "anyio" in sys.modules else ())
        busy = filter(self._is_busy, (one for one in threads if one not in self._earlier_threads))
        return [thread for thread in busy if not internals.is_stopping_anyio_worker(thread)]

    def _is_busy(self, thread: threading.Thread) -> bool:
        try:
            return internals.is_busy_anyio_worker(thread, self._loop)
        except Unimplemented as error:  # raising it would end the loop or anyio's thread
            if not self._has_failed:  # a loop without a swarm has no block that could fail
                logging.getLogger("pyswarm").error("%s", error)
            self._has_failed = True
            self._fail(error)
            return False


def _submit(submit: _Submit, function: Callable[..., object]) -> asyncio.Future[Any]:
    """Start a job of anyio's pool, which also serves ordinary loops."""
    workers: Workers | None = getattr(asyncio.get_running_loop(), "_anyio_workers", None)
    return submit(function) if workers is None else workers._submit(submit, function)


def _is_from_anyio(thread: threading.Thread) -> bool:
    return type(thread).__module__.startswith("anyio.")


def _awaited_future(callback: Callable[..., object]) -> Future[object] | None:
    """Return the future for which this thread will wait, if it schedules ``callback`` as a part of
    ``anyio.from_thread.run``."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if (frame.f_globals.get("__name__"), frame.f_code.co_name) == ("anyio.from_thread", "run"):
            return internals.future_of_threadsafe_call(callback)
    return None

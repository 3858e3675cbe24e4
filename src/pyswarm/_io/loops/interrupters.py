"""Cancels the body of an application's ``async with`` block from outside, under trio or asyncio."""

import asyncio
from abc import ABC, abstractmethod

import trio

from pyswarm._io.loops.awaited_work import AwaitedWork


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


class TrioInterrupter(Interrupter):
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


class AsyncioInterrupter(Interrupter):
    def __init__(self) -> None:
        self._task = asyncio.current_task()
        self._earlier_requests = self._task.cancelling() if self._task is not None else 0
        self._has_cancelled = False
        self._work: AwaitedWork | None = None  # makes sure that the cancellation arrives

    @property
    def is_unwinding(self) -> bool:
        task = self._task
        return task is not None and task is not asyncio.current_task() and task.cancelling() > 0

    def interrupt(self) -> None:
        if self._task is not None and not self._has_cancelled:
            self._work = AwaitedWork(self._task, respects_shields=lambda: False)
            self._has_cancelled = self._work.cancel()

    def close(self, error: BaseException | None) -> BaseException | None:
        task, self._task = self._task, None
        if self._work is not None:
            self._work.close()
        if task is None or not self._has_cancelled:
            return error
        # asyncio merges several cancellation requests into one exception, so only their count shows
        # whether other code has cancelled the task too.
        is_own = task.uncancel() <= self._earlier_requests
        return None if is_own and isinstance(error, asyncio.CancelledError) else error

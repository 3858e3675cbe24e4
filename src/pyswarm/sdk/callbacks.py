"""Runs the application's function for a singleton or a controller, and stops it on cancellation."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import trio

from pyswarm.ioutil.loops import trio_loop, user_loop
from pyswarm.ioutil.stop_signal import StopSignal
from pyswarm.ioutil.user_calls import call_user, is_async
from pyswarm.sdk.sync import to_blocking


def needs_thread(function: Callable[..., object]) -> bool:
    """Return whether ``function`` is blocking code, which gets a thread and blocking objects."""
    return user_loop() is None and not is_async(function)


class Callback:
    """One call of a singleton's or a controller's function.

    A thread cannot be cancelled. Instead, ``stop`` is set, and the cancellation waits up to
    ``grace`` seconds for the thread, so that the lock is kept meanwhile.
    """

    def __init__(self, stop: StopSignal, grace: float) -> None:
        self._stop = stop
        self._grace = grace
        self._abandoned: trio.Event | None = None

    async def run(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Return ``function(*arguments)``."""
        try:
            if needs_thread(function):
                return await self._run_in_thread(function, arguments)
            return await call_user(function, *arguments)
        except trio.Cancelled:
            self._stop.set()
            raise

    async def wait_ended(self) -> None:
        """Wait for the end of a thread that has outlasted its cancellation."""
        if self._abandoned is not None:
            await self._abandoned.wait()

    async def _run_in_thread(self, function: Callable[..., Any], arguments: object) -> Any:
        loop, began, ended = trio_loop(), threading.Event(), trio.Event()

        def run() -> object:
            began.set()
            try:
                return None if self._stop.is_set else function(*to_blocking(loop, arguments))
            finally:
                loop.soon(ended.set)

        try:
            return await call_user(run)
        except trio.Cancelled:
            self._stop.set()
            if began.is_set():
                self._abandoned = ended
                with trio.move_on_after(self._grace, shield=True):
                    await ended.wait()
            raise

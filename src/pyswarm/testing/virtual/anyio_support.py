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

from pyswarm.errors import Unimplemented
from pyswarm.ioutil import internals


def is_repeated_cancellation(handle: asyncio.Handle) -> bool:
    """Return whether the callback belongs to a cancel scope, which repeats its cancellation in
    every round until its tasks have ended. The scope's only other callback is its timer."""
    if (anyio := sys.modules.get("anyio")) is None or isinstance(handle, asyncio.TimerHandle):
        return False
    owner = getattr(internals.callback_of(handle), "__self__", None)
    return isinstance(owner, anyio.CancelScope)


class Workers:
    """anyio's worker threads of one loop. If they cannot be inspected, ``fail`` gets the error."""

    def __init__(self, loop: asyncio.AbstractEventLoop, fail: Callable[[Exception], None]) -> None:
        self._loop, self._fail = loop, fail
        self._has_failed = False

    def is_busy(self, thread: threading.Thread) -> bool:
        """Return whether ``thread`` runs a call of ``anyio.to_thread`` whose result the loop has
        not handled yet."""
        try:
            return internals.is_busy_anyio_worker(thread, self._loop)
        except Unimplemented as error:  # raising it would end the loop or anyio's thread
            if not self._has_failed:  # a loop without a swarm has no block that could fail
                logging.getLogger("pyswarm").error("%s", error)
            self._has_failed = True
            self._fail(error)
            return False

    def awaited(self) -> list[threading.Thread]:
        """Return the busy threads whose results are still wanted, the oldest first."""
        busy = filter(self.is_busy, threading.enumerate() if "anyio" in sys.modules else ())
        return [thread for thread in busy if not internals.is_stopping_anyio_worker(thread)]


def awaited_future(callback: Callable[..., object]) -> Future[object] | None:
    """Return the future for which this thread will wait, if it schedules ``callback`` as a part of
    ``anyio.from_thread.run``."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if (frame.f_globals.get("__name__"), frame.f_code.co_name) == ("anyio.from_thread", "run"):
            return internals.future_of_threadsafe_call(callback)
    return None

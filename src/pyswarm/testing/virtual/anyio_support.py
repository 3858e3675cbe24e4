"""What a ``VirtualEventLoop`` has to know about anyio, on which Starlette and httpx are built.

anyio has no public way to show this. If a version changes its internals, its cancellation counts as
a spinning task, and its threads are refused like any others.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from concurrent.futures import Future


def is_repeated_cancellation(handle: asyncio.Handle) -> bool:
    """Return whether the callback belongs to a cancel scope, which repeats its cancellation in
    every round until its tasks have ended."""
    return getattr(getattr(handle, "_callback", None), "__name__", "") == "_deliver_cancellation"


def is_busy_worker(thread: threading.Thread, loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether ``thread`` runs a call of ``anyio.to_thread`` whose result ``loop`` has not
    handled yet."""
    return getattr(thread, "loop", None) is loop and thread not in getattr(
        thread, "idle_workers", (thread,)
    )


def busy_workers(loop: asyncio.AbstractEventLoop) -> list[threading.Thread]:
    """Return the threads of that kind whose results are still wanted, the oldest first."""
    if "anyio" not in sys.modules:
        return []
    wanted = (thread for thread in threading.enumerate() if not getattr(thread, "stopping", True))
    return [thread for thread in wanted if is_busy_worker(thread, loop)]


def awaited_future(handle: asyncio.Handle) -> Future[object] | None:
    """Return the future for which a thread waits, if the callback is from ``from_thread.run``."""
    callback = getattr(handle, "_callback", None)
    if not inspect.isfunction(callback):
        return None
    names = inspect.getclosurevars(callback).nonlocals
    is_from_anyio = getattr(names.get("coro"), "__name__", "") == "task_wrapper"
    return names.get("future") if is_from_anyio else None

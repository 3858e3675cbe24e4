"""Detects anyio's cancel scopes and worker threads for a ``VirtualEventLoop``.

Starlette and httpx are built on anyio. It has no public API for this information, so this module
inspects its internals. If those change, the loop treats anyio's repeated cancellation as a
busy-waiting task, and refuses anyio's threads like any other unknown thread.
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
    """Return anyio's busy worker threads whose results are still wanted, the oldest first."""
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

"""What a ``VirtualEventLoop`` has to know about anyio, on which Starlette and httpx are built.

anyio has no public way to show this. If a version changes its internals, its cancellation counts as
a spinning task, and its threads are refused like any others.
"""

from __future__ import annotations

import asyncio
import sys
import threading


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


def first_busy_worker(loop: asyncio.AbstractEventLoop) -> threading.Thread | None:
    """Return the oldest such thread whose result is still wanted."""
    if "anyio" not in sys.modules:
        return None
    wanted = (thread for thread in threading.enumerate() if not getattr(thread, "stopping", True))
    return next((thread for thread in wanted if is_busy_worker(thread, loop)), None)

"""Tracks the calls in progress on an object, so that closing it cancels them and waits for them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import trio


class CallsInProgress:
    """A set of calls that can be cancelled together. Use it in one trio loop only."""

    def __init__(self) -> None:
        self._calls: dict[trio.CancelScope, trio.Event] = {}
        self.is_closed: bool = False
        """Whether :meth:`aclose` was called. Callers check this before they begin."""

    @contextmanager
    def tracking(self) -> Iterator[None]:
        """Let :meth:`aclose` cancel this block, which then ends without an exception."""
        scope, ended = trio.CancelScope(), trio.Event()
        self._calls[scope] = ended
        try:
            with scope:
                yield
        finally:
            del self._calls[scope]
            ended.set()

    async def aclose(self) -> None:
        """Cancel the calls, and wait until they have ended."""
        self.is_closed = True
        calls = dict(self._calls)
        for scope in calls:
            scope.cancel()
        for ended in calls.values():
            await ended.wait()

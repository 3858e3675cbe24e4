"""A time limit for a block, which the clean-ups inside the block can ask for the time left."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from math import inf
from typing import Any, Self

import trio

from pyswarm.errors import SwarmError

CLEAN_UP_S = 0.5
"""How long a caller still waits for its clean-up once its own ``timeout`` has passed."""

_innermost: ContextVar[TimeLimit | None] = ContextVar("time limit", default=None)


class TimeLimit:
    """A block that is cancelled after ``seconds``, and then raises ``timeout_error()``. Its
    clean-ups may take ``grace`` seconds longer. Tasks that outlive the block are not limited."""

    def __init__(
        self, seconds: float, timeout_error: Callable[[], SwarmError], *, grace: float = 0.0
    ) -> None:
        self._seconds = seconds
        self._timeout_error = timeout_error
        self._grace = grace
        self.add_progress: Callable[[SwarmError], None] = lambda error: None
        """Adds to an error how far the block has come; see :func:`report_progress`."""

    def __enter__(self) -> Self:
        self._scope = trio.CancelScope(deadline=trio.current_time() + self._seconds).__enter__()
        self._ends_at = self._scope.deadline + self._grace
        self._outer = _innermost.get()
        _innermost.set(self)
        return self

    async def lift(self) -> None:
        """Let the rest of the block take any time, unless its time is over already."""
        if self._scope.cancel_called:
            await trio.lowlevel.checkpoint()
        self._scope.deadline = inf
        self._end()

    def _end(self) -> None:
        self._ends_at = inf
        if _innermost.get() is self:
            _innermost.set(self._outer)

    def __exit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        self._end()
        if self._scope.__exit__(kind, error, traceback) and self._scope.cancelled_caught:
            raise self._timeout_error() from None

    @property
    def has_expired(self) -> bool:
        """Whether the block has ended because its time was over."""
        return self._scope.cancelled_caught


def report_progress(add_progress: Callable[[SwarmError], None]) -> None:
    """Let a write of several steps say how far it has come, should the current call time out."""
    if (limit := _innermost.get()) is not None:
        limit.add_progress = add_progress


def time_left() -> float:
    """Return the seconds until the current call must have ended, including its clean-up."""
    limit, ends_at = _innermost.get(), inf
    while limit is not None:
        ends_at, limit = min(ends_at, limit._ends_at), limit._outer
    return max(ends_at - trio.current_time(), 0.0)

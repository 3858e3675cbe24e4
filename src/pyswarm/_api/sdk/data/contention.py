"""Lets transactions that want the same object take turns, so that few attempts are wasted.

Callers whose first read is the same count as contenders. After the first conflict, those of one
process go in order of arrival. Processes only back off, so they have no promise of fairness.
"""

from __future__ import annotations

from collections.abc import Hashable
from weakref import WeakValueDictionary

import attrs
import trio

from pyswarm._api.sdk.backends.protocols import Backend
from pyswarm._base.backoff import backoffs

PATIENCE_S = 30.0  # how long a transaction is repeated
PAUSE_FIRST_S, PAUSE_MAX_S = 0.01, 0.1
STREAK_S, YIELD_S = 0.05, 0.02
"""A process that has just won would always win again, so it pauses after each such streak."""


@attrs.define
class _Queue:
    turn: trio.Semaphore = attrs.Factory(lambda: trio.Semaphore(1))
    yields_at: float = 0.0


_queues: WeakValueDictionary[Hashable, _Queue] = WeakValueDictionary()


class Contender:
    """One caller of ``transact``, through all its attempts."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._deadline = trio.current_time() + PATIENCE_S
        self._pauses = backoffs(PAUSE_FIRST_S, PAUSE_MAX_S)
        self._held: _Queue | None = None
        self._has_conflicted = self._has_left = False

    async def wait_turn(self, first_read: Hashable) -> None:
        """Wait for the earlier callers with this read, if it is contended."""
        key = self._backend.loop, self._backend.node_id, first_read
        if self._held is not None or not (self._has_conflicted or key in _queues):
            return
        queue = _queues.setdefault(key, _Queue())
        with trio.move_on_at(self._deadline):
            await queue.turn.acquire()
            self._held = queue
            if self._has_left:  # a task or thread of the function has outlived its caller
                self.leave()
            elif trio.current_time() >= queue.yields_at:
                await self._sleep_up_to(YIELD_S)
                queue.yields_at = trio.current_time() + STREAK_S

    async def back_off(self) -> bool:
        """Pause after a conflict. Return False instead if no time is left."""
        if trio.current_time() >= self._deadline:
            return False
        self._has_conflicted = True
        await self._sleep_up_to(next(self._pauses))
        return True

    async def _sleep_up_to(self, seconds: float) -> None:
        await trio.sleep(seconds * self._backend.entropy(1)[0] / 255)

    def leave(self) -> None:
        """Pass the turn on."""
        held, self._held, self._has_left = self._held, None, True
        if held is not None:
            held.turn.release()

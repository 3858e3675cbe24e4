"""Lets transactions that want the same object take turns, so that few attempts are wasted.

A read is contended once a transaction that writes to its answer has had a conflict. The callers of
one process then make that read in order of arrival. Processes only back off, so they have no
promise of fairness.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from weakref import WeakValueDictionary

import attrs
import trio

from pyswarm._api.sdk.backends.protocols import Backend
from pyswarm._base.backoff import backoffs
from pyswarm.model.custom_objects.object_filter import ObjectFilter
from pyswarm.model.requests import ObjectRead

PATIENCE_S = 30.0  # how long a transaction is repeated
PAUSE_FIRST_S, PAUSE_MAX_S = 0.01, 0.1
TURN_S = 0.5  # the next caller goes ahead after this time, since a function may be slow or nested
STREAK_S, YIELD_S = 0.05, 0.02
"""A process that has just won would always win again, so it pauses after each such streak."""


@attrs.define
class _Queue:
    key: Hashable
    line: trio.StrictFIFOLock = attrs.Factory(trio.StrictFIFOLock)
    turn_ended: trio.Event | None = None
    yields_at: float = 0.0


_queues: WeakValueDictionary[Hashable, _Queue] = WeakValueDictionary()


class Contender:
    """One caller of ``transact``, through all its attempts."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._deadline = trio.current_time() + PATIENCE_S
        self._pauses = backoffs(PAUSE_FIRST_S, PAUSE_MAX_S)
        self._held: _Queue | None = None
        self._turn_ended = trio.Event()
        self._contended: _Queue | None = None  # this reference keeps it during the back-off
        self._has_left = False

    def _key(self, kind: str, where: ObjectFilter) -> Hashable:
        return self._backend.loop, self._backend.node_id, kind, repr(where)

    async def wait_turn(self, kind: str, where: ObjectFilter) -> None:
        """Wait for the earlier callers with this read, if it is contended. A caller has at most one
        turn, so that no two wait for each other."""
        queue = _queues.get(self._key(kind, where))
        if queue is None or self._held is not None:
            return
        with trio.move_on_at(self._deadline):
            async with queue.line:
                if queue.turn_ended is not None:
                    with trio.move_on_after(TURN_S):
                        await queue.turn_ended.wait()
                self._held, queue.turn_ended = queue, self._turn_ended
            if self._has_left:  # a task or thread of the function has outlived its caller
                self.leave()
            elif trio.current_time() >= queue.yields_at:
                await self._sleep_up_to(YIELD_S)
                queue.yields_at = trio.current_time() + STREAK_S

    async def back_off(self, contended: ObjectRead | None) -> bool:
        """Pause after a conflict. Return False instead if no time is left."""
        if trio.current_time() >= self._deadline:
            return False
        if contended is not None:
            key = self._key(contended.kind, contended.where)
            self._contended = _queues.setdefault(key, _Queue(key))
        await self._sleep_up_to(next(self._pauses))
        return True

    async def _sleep_up_to(self, seconds: float) -> None:
        await trio.sleep(seconds * self._backend.entropy(1)[0] / 255)

    def leave(self, overwritten: Iterable[ObjectRead] = ()) -> None:
        """Pass the turn on. If this caller has only read its object, later ones no longer join the
        queue, since a steady load of readers would keep it for ever."""
        held, self._held, self._has_left = self._held, None, True
        if held is not None:
            self._turn_ended.set()
            is_needed = any(self._key(one.kind, one.where) == held.key for one in overwritten)
            if not is_needed and _queues.get(held.key) is held:
                del _queues[held.key]

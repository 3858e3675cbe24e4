"""Decides which readers may have a log open on this node, and who waits or is refused.

A *read* ends with the log's present end. Reads take turns in a few places of their own, so they are
never refused, and followers cannot delay them. A *follower* stays, so it cannot wait for another
one. Followers get as many places as the process has files to spare. When none is left, the caller
with the most places loses one to a caller with fewer, and otherwise the newcomer is refused.

A read that lasts while others wait continues in a follower's place. If there is none, and its
reader has stalled, it ends with an error.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from math import inf

import attrs
import trio

from pyswarm._io.clock import simulated_clock
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.host import open_files
from pyswarm.model.rules.limits import Limit, Observe

SUBJECT = "the task's node"

READS = Limit("logs that a node reads at once", 32, "read logs to their end, or close them")
REMOTE_FOLLOWERS = Limit("logs that a node follows for others", 4096, "follow fewer tasks at once")
"""Each costs the reader's manager a request every few seconds, even if its task is silent."""
LOCAL_FOLLOWERS = Limit("logs that a manager follows for itself", 65_536, REMOTE_FOLLOWERS.hint)

FOLLOWERS_MIN = 32  # so many are accepted even if the rest of the process leaves no file to spare

TURN_S = 0.5  # how long a read keeps its place while others wait, if it can move to another
STALLED_S = 5.0  # how long it keeps its place without progress, if it cannot
COUNT_EVERY_S = 1.0  # how often open files are counted, and how long a follower takes to open one


@attrs.define(eq=False)
class Place:
    """The permission to have one log open. ``caller`` names the credential or the entry point."""

    caller: str
    scope: trio.CancelScope = attrs.Factory(trio.CancelScope)
    advanced_at: float = attrs.Factory(trio.current_time)
    """When the reader last took lines."""
    lost_to: Limit | None = None

    def revoke(self, limit: Limit) -> None:
        self.lost_to = limit
        self.scope.cancel()


class _SpareFiles:
    """Hands out the files that the process can spare. They are counted, because the application and
    the tasks need an unknown number, and some executors need none for a log."""

    def __init__(self) -> None:
        self._counted_at = -inf
        self._spare = 0
        self._taken = self._taken_before = 0  # since the last count, and shortly before it

    def take_nowait(self) -> bool:
        if simulated_clock() is not None:  # a history must not depend on the process's files
            return True
        if (age := trio.current_time() - self._counted_at) >= COUNT_EVERY_S:
            self._counted_at, self._spare = trio.current_time(), open_files.count_spare()
            self._taken, self._taken_before = 0, self._taken if age < 2 * COUNT_EVERY_S else 0
        has_file = self._taken + self._taken_before < self._spare
        self._taken += has_file
        return has_file

    async def take(self) -> bool:
        """Take a file, or return False once a new count has found none."""
        asked_at = trio.current_time()
        while not self.take_nowait():
            if self._spare <= 0 and self._counted_at >= asked_at:
                return False
            await trio.sleep_until(self._counted_at + COUNT_EVERY_S)
        return True


class _Followers:
    """The places of the followers that ``limit`` applies to."""

    def __init__(self, limit: Limit, files: _SpareFiles, observe: Observe) -> None:
        self._limit, self._files, self._observe = limit, files, observe
        self._by_caller: dict[str, dict[Place, None]] = {}  # the oldest comes first
        self.count = 0

    async def admit(self, place: Place) -> None:
        """Add a place, perhaps in exchange for another. Raises ``ResourceExhausted``."""
        has_file = self.count < FOLLOWERS_MIN or await self._files.take()
        limit = self._limit if has_file else open_files.shortage()
        if not has_file or self.count >= limit.maximum:
            limit.reached(self._observe)
            most = max(self._by_caller.values(), key=len, default={})
            if len(most) <= len(self._by_caller.get(place.caller, ())) + 1:
                raise limit.exhausted(SUBJECT)
            self.discard(newest := next(reversed(most)))
            newest.revoke(limit)
        self._add(place)

    def admit_nowait(self, place: Place) -> bool:
        """Add a place if one is free, and return whether one was."""
        has_room = self.count < self._limit.maximum and self._files.take_nowait()
        if has_room:
            self._add(place)
        return has_room

    def _add(self, place: Place) -> None:
        self._by_caller.setdefault(place.caller, {})[place] = None
        self.count += 1

    def discard(self, place: Place) -> None:
        if place in (places := self._by_caller.get(place.caller, {})):
            del places[place]
            self.count -= 1
            if not places:
                del self._by_caller[place.caller]


class _Reads:
    """The places of reads. Callers get the free ones in turn."""

    def __init__(self, observe: Observe) -> None:
        self._observe = observe
        self._places: set[Place] = set()
        self.waiting: dict[str, dict[Place, trio.Event]] = {}  # the caller that is next comes first
        self._prefers_newest: dict[str, bool] = {}

    async def admit(self, place: Place) -> None:
        """Wait for a place. :meth:`discard` must follow, even after a cancellation."""
        if len(self._places) < READS.maximum:
            self._places.add(place)
            return
        READS.reached(self._observe)
        is_admitted = self.waiting.setdefault(place.caller, {})[place] = trio.Event()
        await is_admitted.wait()
        place.advanced_at = trio.current_time()

    def discard(self, place: Place) -> None:
        self._stop_waiting(place)
        self._places.discard(place)
        if self.waiting and len(self._places) < READS.maximum:
            caller = next(iter(self.waiting))
            queue = self.waiting[caller] = self.waiting.pop(caller)
            # The two ends of a queue alternate, so a new read need not wait for a whole flood of
            # earlier ones with the same credential, and the oldest still gets its turn.
            takes_newest = self._prefers_newest[caller] = not self._prefers_newest.get(caller)
            successor = next(reversed(queue) if takes_newest else iter(queue))
            queue[successor].set()
            self._stop_waiting(successor)
            self._places.add(successor)

    def _stop_waiting(self, place: Place) -> None:
        if (queue := self.waiting.get(place.caller)) is not None:
            queue.pop(place, None)
            if not queue:
                del self.waiting[place.caller]
                self._prefers_newest.pop(place.caller, None)


class LogPlaces:
    """All places of one node."""

    def __init__(self, observe: Observe) -> None:
        files = _SpareFiles()
        self._reads = _Reads(observe)
        self._local = _Followers(LOCAL_FOLLOWERS, files, observe)
        self._remote = _Followers(REMOTE_FOLLOWERS, files, observe)

    @property
    def remote_followers(self) -> int:
        """How many places the followers on other nodes have."""
        return self._remote.count

    @asynccontextmanager
    async def holding(self, place: Place, *, follows: bool, is_remote: bool) -> AsyncIterator[None]:
        """Run the block in a place. Raises ``ResourceExhausted`` if a follower gets none, or if the
        place is lost."""
        followers = self._remote if is_remote else self._local
        try:
            with place.scope:
                if follows:
                    await followers.admit(place)
                    yield
                else:
                    await self._reads.admit(place)
                    async with run_alongside(partial(self._make_way, place, followers)):
                        yield
        finally:
            self._reads.discard(place)
            followers.discard(place)
        if place.lost_to is not None:
            raise place.lost_to.exhausted(SUBJECT)

    async def _make_way(self, place: Place, followers: _Followers) -> None:
        """Free the place of a lasting read for those that wait."""
        while True:
            await trio.sleep(TURN_S)
            if not self._reads.waiting:
                continue
            if followers.admit_nowait(place):
                self._reads.discard(place)
                return
            if trio.current_time() - place.advanced_at >= STALLED_S:
                place.revoke(READS)

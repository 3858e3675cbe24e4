"""Places for the work of DNS clients that needs a socket of its own: everything over TCP.

Each client has a share of places of its own. Beyond it, the clients of a node compete for a pool.
A client that finds no place waits for its own work, and never for that of another client. Its
claims are served in order. While one of them waits, its oldest holder keeps its place for one turn.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf

import attrs
import trio

from pyswarm._io.host import open_files
from pyswarm.model.rules.limits import Limit, Observe

FORWARDED = Limit(
    "DNS queries that a node forwards at once", 1024, "check that the upstream DNS servers answer"
)
TURN_S = 2.5  # longer than a slow answer, and half of a resolver's usual timeout
SHARES = 16  # a client's own share is one of so many parts of the limit


@attrs.define(eq=False)
class Pool:
    """Counts the places that all clients of a node hold."""

    limit: Limit
    observe: Observe
    taken: int = 0
    clients: int = 0  # those that hold places

    @property
    def size(self) -> int:
        """The number of places, which is lower in a process with few files."""
        return min(self.limit.maximum, open_files.reserve())

    def report_full(self) -> None:
        """Count and log that the limit was reached."""
        attrs.evolve(self.limit, maximum=self.size).reached(self.observe)

    @property
    def share(self) -> int:
        """The places that a client gets even if the pool is full. When the upstream servers fail,
        all clients use theirs, so the shares together must also fit into the reserve of files."""
        affordable = open_files.reserve() // max(self.clients, 1)
        return max(min(self.limit.maximum // SHARES, affordable), 1)


@attrs.define(eq=False)
class Place:
    """A claim to a place. ``scope`` is cancelled if it loses the place."""

    scope: trio.CancelScope = attrs.Factory(trio.CancelScope)
    granted: trio.Event = attrs.Factory(trio.Event)


class Places:
    """One client's part of a pool."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._holders: OrderedDict[Place, float] = OrderedDict()  # since when; the oldest first
        self._waiters: OrderedDict[Place, None] = OrderedDict()

    @contextmanager
    def claim(self) -> Iterator[Place]:
        """Claim a place for the block, which must first wait until it is granted."""
        pool, place = self._pool, Place()
        self._waiters[place] = None
        try:
            self._hand_out()
            if self._waiters:
                pool.report_full()
            with place.scope:
                yield place
        finally:
            self._waiters.pop(place, None)
            if self._holders.pop(place, None) is not None:
                pool.taken -= 1
                pool.clients -= not self._holders
            self._hand_out()

    def renew(self, place: Place) -> None:
        """Note that a holder has made progress."""
        place.scope.deadline = inf
        self._holders[place] = trio.current_time()
        self._holders.move_to_end(place)
        self._hand_out()

    def _hand_out(self) -> None:
        while self._waiters and self._has_room():
            place, _ = self._waiters.popitem(last=False)
            self._pool.clients += not self._holders
            self._holders[place] = trio.current_time()
            self._pool.taken += 1
            place.granted.set()
        if self._holders:
            oldest, since = next(iter(self._holders.items()))
            oldest.scope.deadline = since + TURN_S if self._waiters else inf

    def _has_room(self) -> bool:
        return self._pool.taken < self._pool.size or len(self._holders) < self._pool.share

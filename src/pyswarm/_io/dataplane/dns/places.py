"""Places for the work of DNS clients that takes a socket: forwarded queries and TCP connections.

Each client has a share of places of its own. Beyond it, the clients of a node compete for a pool.
A client that finds no place waits for its own work, and never for that of another client.

Unanswered queries must not keep good ones out. So while some of a client's work waits, its oldest
holder loses its place after a second. The newest waiter comes first, because resolvers give up
after a few seconds. The displaced work may only have been slow, so it can try once more, in a place
that nothing else waits for.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf

import attrs
import trio

from pyswarm._io.ioutil.host import open_files
from pyswarm.model.limits import Limit, Observe

TURN_S = 1.0  # how long a holder keeps its place while others wait
SECOND_TRY_S = 5.0  # how long displaced work waits for a free place: a resolver's usual timeout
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

    @property
    def share(self) -> int:
        """The places that a client gets even if the pool is full. When the upstream servers fail,
        all clients use theirs, so the shares together must also fit into the reserve of files."""
        affordable = open_files.reserve() // max(self.clients, 1)
        return max(min(self.limit.maximum // SHARES, affordable), 1)


@attrs.define(eq=False)
class Place:
    """A claim to a place. ``scope`` is cancelled if it loses the place, or its turn."""

    scope: trio.CancelScope = attrs.Factory(trio.CancelScope)
    granted: trio.Event = attrs.Factory(trio.Event)


class Places:
    """One client's part of a pool. As many of its claims may wait as the limit has places."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._holders: OrderedDict[Place, float] = OrderedDict()  # since when; the oldest first
        self._waiters: OrderedDict[Place, None] = OrderedDict()
        self._second_tries: OrderedDict[Place, None] = OrderedDict()  # they displace no holder

    @contextmanager
    def claim(self, *, is_second_try: bool = False) -> Iterator[Place]:
        """Claim a place for the block, which must first wait until it is granted."""
        pool, place = self._pool, Place()
        queue = self._second_tries if is_second_try else self._waiters
        queue[place] = None
        if is_second_try:
            place.scope.deadline = trio.current_time() + SECOND_TRY_S
        try:
            self._hand_out()
            if queue:
                attrs.evolve(pool.limit, maximum=pool.size).reached(pool.observe)
            if len(queue) > pool.limit.maximum:
                queue.popitem(last=False)[0].scope.cancel()
            with place.scope:
                yield place
        finally:
            queue.pop(place, None)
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
        while (queue := self._waiters or self._second_tries) and self._has_room():
            place, _ = queue.popitem()
            place.scope.deadline = inf
            self._pool.clients += not self._holders
            self._holders[place] = trio.current_time()
            self._pool.taken += 1
            place.granted.set()
        if self._holders:
            oldest, since = next(iter(self._holders.items()))
            oldest.scope.deadline = since + TURN_S if self._waiters else inf

    def _has_room(self) -> bool:
        return self._pool.taken < self._pool.size or len(self._holders) < self._pool.share

"""Streams the commits installed on this node, for clients that follow events.

A client's stream stays open while the node joins and leaves swarms; outside a swarm there are no
commits.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Self

import trio

from pyswarm._api.sdk import Member
from pyswarm._base.env import Clock
from pyswarm._core.docker_api.operations import FollowCommits
from pyswarm._core.store import Commit, Store, Watch
from pyswarm.errors import Compacted, HostRefusal

NO_SWARM_PAUSE_S = 1.0
"""How soon a stream that was opened outside a swarm notices that the node is now in a swarm."""


class CommitFeed:
    """An asynchronous iterator over commits. Raises ``Compacted`` for a reader that is too slow,
    and after a snapshot replaced the store."""

    def __init__(
        self, member: Callable[[], Member], operation: FollowCommits, clock: Clock
    ) -> None:
        self._member = member
        self._operation = operation
        self._clock = clock
        self._since = operation.since
        self._opened_at = clock.realtime()
        self._until = math.inf if operation.until is None else operation.until
        self._store: Store | None = None
        self._watch: Watch | None = None
        self._ready: deque[Commit] = deque()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Commit:
        while not self._ready:
            member = self._current_manager()
            if member is not None:
                self._take(member)
            if self._ready:
                break
            left = self._until - self._clock.realtime()
            if left <= 0:
                raise StopAsyncIteration
            with trio.move_on_after(left):
                if member is None:
                    await trio.sleep(NO_SWARM_PAUSE_S)
                else:
                    await member.node.wait_changed()
        commit = self._ready.popleft()
        if commit.stamp > self._until:
            raise StopAsyncIteration
        return commit

    async def aclose(self) -> None:
        """End the watch."""
        self._close_watch()

    def _close_watch(self) -> None:
        if self._watch is not None:
            self._watch.close()
        self._watch = self._store = None

    def _current_manager(self) -> Member | None:
        """Return the running node if it is a manager."""
        try:
            member = self._member()
        except HostRefusal:
            member = None
        if member is None or member.node.halted is not None:
            self._close_watch()
            return None
        return member

    def _take(self, member: Member) -> None:
        store = member.node.store
        if self._watch is None:
            if self._since is None and member.is_catching_up:
                # The node is about to replay old commits, which must not appear as new events.
                self._since = self._opened_at
            after = store.version if self._since is None else store.compacted
            self._store, self._watch = store, store.watch(after, self._operation.kinds)
        elif store is not self._store:
            raise Compacted(
                "a snapshot replaced the store", hint="list the objects and start a new watch"
            )
        earliest = self._since or 0.0
        self._ready.extend(commit for commit in self._watch.take() if commit.stamp >= earliest)

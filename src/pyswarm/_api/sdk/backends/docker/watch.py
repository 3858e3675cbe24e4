"""Keeps the mirror of a Docker swarm up to date, by the engine's events and regular full reads.

Engines send events for services, nodes, networks, secrets and configs, but not for tasks. So after
an event, its object and that object's tasks are read again. While a caller waits for any change,
the whole swarm is polled, at an interval that grows with its size. A broken event stream is
reopened.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import trio

from pyswarm._base.env import Clock, system_entropy
from pyswarm._core.docker_api.client import EVERYTHING, Mirror, SwarmPart
from pyswarm._io.docker_client.engine import EngineClient
from pyswarm._io.observe import log_event
from pyswarm.errors import SwarmError, Unavailable

POLL_S = 30.0  # the interval between full reads without watchers: an event may be lost
WATCH_S = 0.5  # the interval between full reads while there are watchers
WATCH_SHARE = 5  # the interval is at least this many times the duration of a read
# How long the engine may be unreachable before a watching caller gets an error.
UNREACHABLE_S = 30.0
RETRY_PAUSE_S = 1.0  # the pause before a retry
DEBOUNCE_S = 0.05  # events within this time cause one read
KINDS = ("service", "node", "network", "secret", "config")


class ChangeWatcher:
    """Wakes callers that wait for changes of the swarm."""

    def __init__(
        self,
        client: EngineClient,
        clock: Clock,
        mirror: Mirror,
        fetch: Callable[[Iterable[SwarmPart]], Awaitable[None]],
    ) -> None:
        self._client = client
        self._clock = clock
        self._mirror = mirror
        self._fetch = fetch
        self.epoch: int = int.from_bytes(system_entropy(6), "big")
        """Identifies this connection. Versions are counted per connection, so a version from
        another connection is meaningless here."""
        self.changed: trio.Event = trio.Event()
        """Set as soon as the engine reports a change, and then replaced by a new event."""
        self._watchers = 0
        self._refresh_requested = trio.Event()
        self._dirty: dict[SwarmPart, None] = {}
        self._error: SwarmError | None = None
        self._answered_at = clock.monotonic()
        self._next_full_read_at = self._answered_at + POLL_S

    async def wait_changed(self) -> None:
        """Wait until the mirror has changed. Raises ``Unavailable`` once the engine has not
        answered for some time."""
        version = self._mirror.store.version
        self._watchers += 1
        self._refresh_requested.set()
        try:
            while self._mirror.store.version == version:
                silence_s = self._clock.monotonic() - self._answered_at
                if self._error is not None and silence_s > UNREACHABLE_S:
                    raise self._error
                with trio.move_on_after(RETRY_PAUSE_S):
                    await self.changed.wait()
        finally:
            self._watchers -= 1

    async def run(self) -> None:
        """Follow the swarm until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_events)
            pause = POLL_S
            while True:
                with trio.move_on_after(pause):
                    await self._refresh_requested.wait()
                    await trio.sleep(DEBOUNCE_S)
                pause = await self._refresh()

    async def _refresh(self) -> float:
        """Read what may have changed; return the seconds to wait before the next read."""
        clock = self._clock
        began = clock.monotonic()
        self._refresh_requested = trio.Event()
        is_full = bool(self._watchers) or began >= self._next_full_read_at
        parts, self._dirty = (EVERYTHING if is_full else tuple(self._dirty)), {}
        version = self._mirror.store.version
        try:
            await self._fetch(parts)
        except SwarmError as error:
            self._error = error
            return RETRY_PAUSE_S
        self._error, self._answered_at = None, clock.monotonic()
        if self._mirror.store.version != version:
            self._wake()
        elapsed = self._answered_at - began
        if is_full:
            self._next_full_read_at = self._answered_at + max(POLL_S, elapsed * WATCH_SHARE)
        if self._watchers:
            return max(WATCH_S, elapsed * WATCH_SHARE)
        return max(0.0, self._next_full_read_at - self._answered_at)

    def _wake(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    async def _follow_events(self) -> None:
        query = {"filters": {"type": list(KINDS)}}
        while True:
            try:
                async with self._client.open("GET", "/events", query) as reply:
                    async for event in reply.values():
                        self._handle_event(event)
                problem: SwarmError = Unavailable("the stream of events ended")
            except SwarmError as error:
                problem = error
            log_event("docker", "events.lost", "debug", {"reason": str(problem)})
            await trio.sleep(RETRY_PAUSE_S)
            self._dirty.update(dict.fromkeys(EVERYTHING))  # events may have been missed meanwhile
            self._refresh_requested.set()

    def _handle_event(self, event: Any) -> None:
        kind, id = event.get("Type"), (event.get("Actor") or {}).get("ID", "")
        if kind not in KINDS or event.get("scope") == "local":
            return
        self._dirty[SwarmPart(kind) if kind == "network" else SwarmPart(kind, "id", id)] = None
        if kind in ("service", "node"):
            self._dirty[SwarmPart("task", kind, id)] = None
        self._refresh_requested.set()
        self._wake()

"""Watches an engine's events with one stream for all tasks.

An event is only a hint to ask the engine for the current state. So an event that is missed while
the stream is down costs nothing: after a reconnect, every waiting task inspects its container
again.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

import trio

from pyswarm._base.backoff import backoffs
from pyswarm._io.docker_client.engine import HANG_HINT, EngineClient, EngineRefusal, fields
from pyswarm._io.failures.errorgroups import first_error, run_alongside
from pyswarm._io.loops.waiter import RepeatingEvent
from pyswarm.errors import SwarmError, Unavailable
from pyswarm.executors.container.leftovers import Leftovers

logger: logging.Logger = logging.getLogger("pyswarm.executor")

RETRY_FIRST_S, RETRY_MAX_S = 0.1, 2.0
"""Pause before the stream is opened again: an engine that restarts takes a few seconds."""

# The interval between two pings of the engine while its stream of events is open.
PING_INTERVAL_S = 5.0
# How often the engine's version and resources are read again, which is expensive for Podman.
REFRESH_S = 60.0
# The interval and the timeout of a request that reaches containerd and runc, unlike a ping.
RUNTIME_CHECK_S = 30.0

RECHECK_DELAYS_S = (1.0, 2.0, 4.0, 8.0, 16.0)
"""Delays after which all tasks inspect their containers again once the stream is open. An engine
responds to the request before it subscribes, so events in between are lost."""

STATE_EVENTS = ("start", "die", "died", "oom", "destroy", "remove", "cleanup", "health_status")
"""Events that may change a container's state. Engines send many others, such as each health
check."""

LIVE_RESTORE_HINT = (
    'Docker stops its containers when it exits, unless its daemon.json has {"live-restore": true}'
)


class EngineWatch:
    """The stream of events. The first waiting task opens it, and :meth:`close` ends it. New
    containers are reported to ``leftovers``. ``refresh`` reads the engine's version, resources and
    plug-ins again."""

    def __init__(
        self, client: EngineClient, leftovers: Leftovers, refresh: Callable[[], Awaitable[None]]
    ) -> None:
        self.outage: str = ""  # why the stream cannot be opened
        self.disconnects: int = 0  # how often the stream has ended or failed to open
        self._refresh = refresh
        self._client = client
        self._leftovers = leftovers
        self._notifiers: dict[str, list[RepeatingEvent]] = {}
        self._scope: trio.CancelScope | None = None
        self._is_open = trio.Event()

    @property
    def stops_containers(self) -> bool:
        """Whether the engine stops its containers when it exits."""
        return not self._client.is_podman and "LiveRestoreEnabled" in self._client.lacks

    @contextmanager
    def of(self, container_id: str) -> Iterator[RepeatingEvent]:
        """Yield an event that is set for each event of the container, or of the engine."""
        notifier = RepeatingEvent()
        notifiers = self._notifiers.setdefault(container_id, [])
        notifiers.append(notifier)
        try:
            yield notifier
        finally:
            notifiers.remove(notifier)
            if not notifiers:
                self._notifiers.pop(container_id, None)

    def begin(self) -> None:
        """Open the stream, and reopen it whenever it breaks."""
        if self._scope is None:
            self._scope = trio.CancelScope()
            trio.lowlevel.spawn_system_task(self._run, self._scope)

    async def wait_open(self) -> None:
        """Wait until the stream is open."""
        self.begin()
        await self._is_open.wait()

    def close(self) -> None:
        if self._scope is not None:
            self._scope.cancel()

    def notify(self, container_id: str) -> None:
        """Wake tasks for a change that no event reports."""
        for notifier in self._notifiers.get(container_id, ()):
            notifier.set()

    def _notify_all(self) -> None:
        for container_id in self._notifiers:
            self.notify(container_id)

    async def _run(self, scope: trio.CancelScope) -> None:
        pauses = backoffs(RETRY_FIRST_S, RETRY_MAX_S)
        with scope:
            while True:
                began_at = trio.current_time()
                try:
                    with first_error():
                        async with run_alongside(self._ping_loop):
                            await self._listen()
                    if trio.current_time() - began_at > RETRY_MAX_S:  # a proxy may cut it at once
                        pauses = backoffs(RETRY_FIRST_S, RETRY_MAX_S)
                except SwarmError as error:
                    self._record_outage(error)
                except Exception:
                    logger.exception("the engine's events cannot be read")
                self.disconnects += 1
                # Do not replace an unset trio.Event, because tasks may be waiting on it.
                if self._is_open.is_set():
                    self._is_open = trio.Event()
                self._notify_all()
                self._client.forget_version()  # the engine may come back with a different version
                await trio.sleep(next(pauses))

    async def _ping_loop(self) -> None:
        """Check an engine whose stream is silent: it may hang."""
        while True:
            await trio.sleep(PING_INTERVAL_S)
            await self._client.ping()

    async def _runtime_loop(self) -> None:
        while True:
            await trio.sleep(RUNTIME_CHECK_S)
            await self._check_runtime()

    async def _check_runtime(self) -> None:
        """Raise ``Unavailable`` if dockerd can neither start containers nor notice their ends."""
        if self._client.is_podman:
            return
        # A socket proxy may forbid the route.
        with trio.move_on_after(RUNTIME_CHECK_S) as scope, suppress(EngineRefusal):
            await self._client.ask("GET", "/version")
        if scope.cancelled_caught:
            message = f"containerd or runc hangs behind the engine at {self._client.address}"
            raise Unavailable(message, hint=HANG_HINT)

    async def _refresh_loop(self) -> None:
        """Notice that the engine was upgraded, or that its host was resized."""
        if not self.disconnects:
            await trio.sleep(REFRESH_S)
        while True:
            with suppress(SwarmError):
                await self._refresh()
            await trio.sleep(REFRESH_S)

    async def _notify_again(self) -> None:
        for pause in RECHECK_DELAYS_S:
            await trio.sleep(pause)
            self._notify_all()

    def _record_outage(self, error: SwarmError) -> None:
        """Record the latest reason for the outage. Only the first one is logged."""
        is_new, self.outage = not self.outage, error.message
        if is_new:
            logger.warning("this node takes no tasks until its engine is back: %s", error)
            if self.stops_containers and error.hint != HANG_HINT:
                logger.warning(LIVE_RESTORE_HINT)

    async def _listen(self) -> None:
        await self._client.version()
        if self.disconnects:  # a proxy may cut every stream before the periodic check
            await self._check_runtime()
        types = ["container"] if self._client.is_podman else ["container", "plugin"]
        query: Mapping[str, Any] = {"filters": {"type": types}}
        async with (
            self._client.open("GET", "/events", query) as reply,
            run_alongside(self._notify_again),
            run_alongside(self._refresh_loop),
            run_alongside(self._runtime_loop),
        ):
            if self.outage:
                logger.warning("the engine at %s answers again", self._client.address)
            if self.disconnects:  # a container may have been created while nobody listened
                await self._leftovers.remove()
            self.outage = ""
            self._is_open.set()
            self._notify_all()
            # A proxy cuts idle streams, so the end of a stream is not an outage by itself.
            with suppress(Unavailable):
                async for event in reply.values():
                    action = str(event.get("Action") or event.get("status") or "")
                    container_id = str(fields(event, "Actor").get("ID") or event.get("id"))
                    if event.get("Type") == "plugin":
                        with suppress(SwarmError):  # the next periodic refresh tries again
                            await self._refresh()
                    elif action == "create":
                        self._leftovers.remove_if_abandoned(
                            container_id, fields(event, "Actor", "Attributes")
                        )
                    elif action.partition(":")[0] in STATE_EVENTS:
                        self.notify(container_id)
        # Ask at once, because an engine that has died may accept connections again within moments.
        await self._client.ping()

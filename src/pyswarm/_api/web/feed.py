"""Sends a swarm's state and changes to the browsers that have the dashboard open.

One task lists the objects, reads their events and puts them into an :class:`Overview`. A few times
a second it sends what changed to every viewer. It starts with the first viewer and ends some
seconds after the last one.

Without a leader, the feed sends this manager's own copy of the state. Every two seconds, viewers
get a status message that says how long this copy may have been outdated. A viewer that gets no
status treats its state as outdated too.
"""

from __future__ import annotations

import json
import logging
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

import trio

from pyswarm._api.sdk.admin.health import Health
from pyswarm._api.sdk.admin.status import Status
from pyswarm._api.sdk.events import Event
from pyswarm._api.web.overview import KINDS, Overview
from pyswarm._base import steps
from pyswarm._core.docker_api.errors import BUG
from pyswarm._core.orchestrator.diagnosis import specific_reason
from pyswarm._core.store import Change
from pyswarm._core.store.sizes import retained_size
from pyswarm._io.clock import SystemClock
from pyswarm._io.failures.errorgroups import leaves
from pyswarm.errors import Compacted, SwarmError, Unavailable
from pyswarm.model import Node, Service, Task
from pyswarm.model.rules.problems import kind_of

if TYPE_CHECKING:
    from pyswarm import Cluster
    from pyswarm.scheduler import Explanation

logger: logging.Logger = logging.getLogger("pyswarm.api")


FindCluster = Callable[[], "Cluster"]
"""A function that returns the cluster to show, or raises an error that says why there is none."""


FLUSH_INTERVAL_S = 0.1  # changes within this interval are sent in one message
STATUS_S = 2.0  # the polling interval for data without events: the leader, and reachability
EXPLAIN_S = 5.0  # how often the reason for a pending task is computed again
SLEEP_FACTOR = 20
"""After computing summaries or explanations, the feed sleeps this many times as long as the work
took, so that a large swarm does not slow down the node that serves the dashboard."""
RETRY_S = 1.0
LINGER_S = 5.0  # how long the feed outlives its last viewer, so that a reload finds it running
KEEPALIVE_S = 15.0
"""The longest pause between two messages, so that proxies keep the connection open."""

HEARTBEAT = b"retry: 1000\n\n"  # it also tells browsers to reconnect after a second
STOPPED = "The node that serves this dashboard has stopped. Open the dashboard of another manager."
VIEWERS_MAX = 64
PROBLEMS_MAX = 100  # a swarm in which everything fails must not flood the viewers
QUEUED_MAX = 100
"""The number of messages that may be queued for a slow viewer (10 s of changes). Beyond that, the
viewer is disconnected, and its browser reconnects."""
HISTORY_MAX = 2_000  # events kept for the details of a task or service
# The limit for the size of the replaced and removed objects that these events keep in memory.
HISTORY_BYTES_MAX = 16 * 1024 * 1024


def message(kind: str, content: Any) -> bytes:
    """Encode a server-sent event."""
    text = json.dumps(content, separators=(",", ":"), ensure_ascii=False)
    return f"event: {kind}\ndata: {text}\n\n".encode()


class Feed:
    """The feed of one dashboard. :meth:`run` follows the swarm; :meth:`watch` is one viewer's
    stream."""

    def __init__(self, find: FindCluster) -> None:
        self._find_cluster = find
        self._clock = SystemClock()
        self._viewers: set[trio.MemorySendChannel[bytes]] = set()
        self._viewer_arrived = trio.Event()
        self._overview = Overview()
        self._status: dict[str, Any] = {}
        self._health = Health(False)
        self._health_due = 0.0
        self._problem = ""
        self._is_loaded = False
        self.history: deque[Event] = deque()  # the latest events, oldest first
        self._history_sizes: deque[int] = deque()
        self._history_bytes = 0

    @property
    def is_stale(self) -> bool:
        """Whether the swarm had no leader at the last poll, so that only stale reads succeed."""
        return self._is_loaded and not self._status["leader"]

    # -- viewers

    async def watch(self) -> AsyncGenerator[bytes]:
        """Yield all rows, then their changes, as server-sent events; or only a refusal if too many
        viewers are connected."""
        if len(self._viewers) >= VIEWERS_MAX:
            # After an HTTP error, a browser would neither see the reason nor try again.
            text = f"{VIEWERS_MAX} dashboards are open, which is the limit. Close one of them."
            yield message("refused", {"text": text})
            return
        sending, receiving = trio.open_memory_channel[bytes](QUEUED_MAX)
        if self._is_loaded:
            self._flush()  # only existing viewers need the changes; the new one gets all rows
            sending.send_nowait(self._snapshot_message())
        elif self._problem:
            sending.send_nowait(self._error_message())
        self._viewers.add(sending)
        self._viewer_arrived.set()
        # Not `async with`: other tasks would run, and send to the closed channel, before the viewer
        # is removed.
        with sending, receiving:
            try:
                yield HEARTBEAT
                while True:
                    data = HEARTBEAT
                    with trio.move_on_after(KEEPALIVE_S):
                        data = await receiving.receive()
                    yield data
            except trio.EndOfChannel:
                pass  # the viewer was too slow
            finally:
                self._viewers.discard(sending)

    def _send(self, data: bytes) -> None:
        for viewer in tuple(self._viewers):
            try:
                viewer.send_nowait(data)
            except trio.WouldBlock:
                self._viewers.discard(viewer)
                viewer.close()

    def _snapshot_message(self) -> bytes:
        rows = self._overview.full()
        return message("all", {**rows, "status": self._status, "now": self._clock.realtime()})

    def _error_message(self) -> bytes:
        return message("trouble", {"text": self._problem})

    def _flush(self) -> None:
        if changes := self._overview.take():
            self._send(message("change", changes))

    # -- the swarm

    async def run(self) -> None:
        """Follow the swarm whenever there are viewers, until cancelled."""
        while True:
            self._viewer_arrived = trio.Event()
            if not self._viewers:
                await self._viewer_arrived.wait()
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._cancel_without_viewers, nursery.cancel_scope)
                    await self._follow(self._find_cluster())
                    nursery.cancel_scope.cancel()
            except* Compacted:
                pass  # the feed was too slow, or a snapshot replaced the store: list again
            except* SwarmError as group:
                await self._report_and_pause(str(next(leaves(group))))
            except* Exception:  # a fault of the dashboard must not end the node that serves it
                logger.exception("the dashboard's feed failed and starts again")
                await self._report_and_pause(BUG)

    async def _report_and_pause(self, problem: str) -> None:
        self._is_loaded, self._problem = False, problem
        self._send(self._error_message())
        await trio.sleep(RETRY_S)

    async def _cancel_without_viewers(self, scope: trio.CancelScope) -> None:
        idle_s = 0.0
        while idle_s < LINGER_S:
            await trio.sleep(1.0)
            idle_s = 0.0 if self._viewers else idle_s + 1.0
        self._is_loaded = False
        scope.cancel()

    async def _follow(self, cluster: Cluster) -> None:
        status = await _status_of(cluster)
        if not status.leader_id:  # a stream of events cannot be opened without a leader
            await self._load(cluster, stale=True)
            while self.is_stale:
                await self._poll_status(cluster)
            return
        async with cluster.events(await _oldest_version(cluster), kinds=KINDS) as events:
            await self._load(cluster, stale=False)
            self._trim_history(0)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._flush_loop)
                nursery.start_soon(self._summarize_loop, cluster)
                nursery.start_soon(self._explain_loop, cluster)
                nursery.start_soon(self._poll_loop, cluster)
                while (batch := await events.take(steps.STEP_OBJECTS)) is not None:
                    for event in batch:
                        self._handle_event(event, is_new=event.version > status.version)
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()

    async def _load(self, cluster: Cluster, *, stale: bool) -> None:
        """List the objects and send all rows."""
        handles: list[Any] = [
            *await cluster.nodes.list(stale=stale),
            *await cluster.services.list(stale=stale),
            *await cluster.tasks.list(stale=stale),
        ]
        self._health_due = 0.0
        await self._read_status(cluster)
        now = self._status["stale_since"] or self._status["at"]
        overview = Overview()
        await cluster._backend.run_steps(overview.load([handle.value for handle in handles], now))
        self._overview = overview
        self._is_loaded, self._problem = True, ""
        self._send(self._snapshot_message())

    def _trim_history(self, count_max: int) -> None:
        while len(self.history) > count_max or self._history_bytes > HISTORY_BYTES_MAX:
            self.history.popleft()
            self._history_bytes -= self._history_sizes.popleft()

    def _handle_event(self, event: Event, *, is_new: bool) -> None:
        size = retained_size([Change(event.kind, event.old, event.new, event.because)])
        self.history.append(event)
        self._history_sizes.append(size)
        self._history_bytes += size
        self._trim_history(HISTORY_MAX)
        if not is_new:
            return  # the initial list already includes this change
        if isinstance(event.new, Node | Service | Task):
            self._overview.put(event.new)
        elif isinstance(event.old, Node | Service | Task):
            self._overview.remove(event.old)

    async def _flush_loop(self) -> None:
        while True:
            await trio.sleep(FLUSH_INTERVAL_S)
            self._flush()

    async def _summarize_loop(self, cluster: Cluster) -> None:
        while True:
            began = time.process_time()  # a large service is summarized in another thread
            # Without a leader, failures are not recorded, so old failures must not expire.
            now = self._status["stale_since"] or self._clock.realtime()
            await cluster._backend.run_steps(self._overview.summarize(now))
            await trio.sleep(max(FLUSH_INTERVAL_S, SLEEP_FACTOR * (time.process_time() - began)))

    async def _explain_loop(self, cluster: Cluster) -> None:
        """Keep the reasons of pending tasks up to date, starting with the task whose reason is
        oldest."""
        due: dict[str, float] = {}
        while True:
            pending, began = self._overview.pending_tasks(), trio.current_time()
            due = {id: due.get(id, 0.0) for id in pending}
            id = min(due, key=due.__getitem__, default="")
            if not id or due[id] > began or self.is_stale:
                await trio.sleep(FLUSH_INTERVAL_S)
                continue
            due[id] = began + EXPLAIN_S
            with suppress(SwarmError):  # the task was removed, or there is no leader
                explanation = cast("Explanation", await cluster.explain(pending[id]))
                self._overview.set_reason(id, specific_reason(explanation))
            await trio.sleep(min(SLEEP_FACTOR * (trio.current_time() - began), EXPLAIN_S))

    async def _poll_loop(self, cluster: Cluster) -> None:
        while True:
            await self._poll_status(cluster)

    async def _poll_status(self, cluster: Cluster) -> None:
        await trio.sleep(STATUS_S)
        await self._read_status(cluster)
        self._send(message("status", self._status))

    async def _read_status(self, cluster: Cluster) -> None:
        status = await _status_of(cluster)
        began = time.monotonic()
        if began >= self._health_due or status.leader_id != self._status["leader"]:
            self._health = await cluster.health()
            self._health_due = began + SLEEP_FACTOR * (time.monotonic() - began)
        self._status = status_row(status, self._health, self._clock.realtime())


async def _status_of(cluster: Cluster) -> Status:
    status = await cluster.status()
    if cluster._backend.has_stopped:  # it knows no leader, but the swarm may have one
        raise Unavailable(STOPPED)
    return status


async def _oldest_version(cluster: Cluster) -> int:
    """Return the version at which the history of events begins."""
    try:
        async with cluster.events(0, kinds=KINDS) as events:
            await events.take(1)
    except Compacted as error:
        return int(error.details["compacted"])
    return 0


def status_row(status: Status, health: Health, now: float) -> dict[str, Any]:
    """Return the part of the dashboard's content that must be polled, because no events report
    it."""
    # Those that the banner, a node or a service shows must not crowd out the others.
    problems = [one for one in health.problems if not kind_of(one.code).is_shown_elsewhere]
    return {
        "at": now,
        "stale_since": status.stale_since,
        "swarm": status.swarm_id,
        "node": status.node_id,
        "leader": status.leader_id,
        "reach": {manager.node_id: manager.reachability for manager in status.managers},
        "problems": [problem.to_dict() for problem in problems[:PROBLEMS_MAX]],
        "more_problems": len(problems[PROBLEMS_MAX:]),
    }

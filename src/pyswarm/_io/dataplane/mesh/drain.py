"""Connection draining: waits for a task's connections to become idle before the task is stopped.

By then the leader has told every node to send new clients elsewhere. A short delay covers nodes
that learn this late. After it, only connections on which data flows delay the stop.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pyswarm._io.dataplane.mesh.loop import PollLoop
from pyswarm._io.dataplane.mesh.relay import Relay

NOTICE_S = 0.3  # how long other nodes may take to learn that a task stops
QUIET_S = 0.5  # a connection without a byte for this long counts as idle
POLL_S = 0.05  # the interval between two checks


def drain(
    loop: PollLoop, relays: Callable[[], Iterable[Relay]], limit: float, done: Callable[[], None]
) -> None:
    """Call ``done`` once none of ``relays`` is busy, after ``limit`` seconds at the latest."""
    noticed_at, deadline = loop.now + min(NOTICE_S, limit), loop.now + limit

    def poll() -> None:
        is_busy = any(loop.now - relay.last_active_at < QUIET_S for relay in relays())
        if loop.now >= deadline or (loop.now >= noticed_at and not is_busy):
            done()
        else:
            loop.call_later(POLL_S, poll)

    poll()

"""Decides when a silent connection to a manager is probed, and when it is replaced.

A NAT gateway or a firewall that loses its table drops the packets of open connections without an
error, while new connections work. A node that has sent a message and then receives nothing first
sends a probe, which the manager's transport answers at once. If that stays unanswered too, the node
opens a second connection. It moves there only if the first one is still silent when the second one
works, so a manager that was merely busy keeps its connection.

Connections to workers are not watched, because a worker notices the silence at its next heartbeat.
"""

from enum import Enum, auto
from math import inf

from pyswarm.model.session import Heartbeat

PROBE_AFTER_S = 0.5
"""The silence after which a probe is sent, and the usual timeout of that probe. Together they are
about one election timeout."""

SILENT_S = 12.0  # any connection ends after this silence, because its peer is considered gone
CHECK_EVERY_S = 0.25  # how often a driver calls `poll` while an answer is expected

HEARTBEAT_GRACE_S = 2.0
"""Additional time for the answer to an agent's heartbeat, so that thousands of idle workers do not
connect again whenever their manager pauses."""

PROBE_TIMEOUT_MAX_S = 8.0
"""The limit of a probe's timeout, which doubles while new connections do not help. It exceeds the
period of keepalives, so that even the slowest link finally keeps its connection."""

RELAPSE_S = 2.0  # a new connection has not helped if the next silence begins within this time
CALM_S = 30.0  # a longer timeout ends when no probe has been late for this long


class Remedy(Enum):
    """What the driver must do about a silence."""

    PROBE = auto()
    RECONNECT = auto()


class SilenceDetector:
    """Watches the connections to one manager, one after another."""

    def __init__(self) -> None:
        self.waiting_since: float = inf
        """When the first message after the last received data was sent."""
        self._probed_at = inf
        self._timeout_s = PROBE_AFTER_S
        self._late_at = self._late_since = self._reconnected_at = -inf

    @property
    def is_suspect(self) -> bool:
        """Whether a probe is unanswered."""
        return self._probed_at != inf

    def on_sent(self, now: float, message: object) -> None:
        grace_s = HEARTBEAT_GRACE_S if type(message) is Heartbeat else 0.0
        self.waiting_since = min(self.waiting_since, now + grace_s)

    def on_received(self) -> None:
        self.waiting_since = self._probed_at = inf

    def on_reconnected(self, now: float) -> None:
        """Record that a second connection has worked, whether or not it was still needed."""
        is_relapse = self._late_since - self._reconnected_at < RELAPSE_S
        if is_relapse:
            self._timeout_s = min(2 * self._timeout_s, PROBE_TIMEOUT_MAX_S)
        self._reconnected_at = now

    def poll(self, now: float) -> Remedy | None:
        """Return what is due. ``RECONNECT`` is repeated until data arrives."""
        if not self.is_suspect:
            if now - self.waiting_since < PROBE_AFTER_S:
                return None
            if now - self._late_at > CALM_S:
                self._timeout_s = PROBE_AFTER_S
            self._probed_at = now
            return Remedy.PROBE
        if now - self._probed_at >= PROBE_AFTER_S:
            self._late_at, self._late_since = now, self.waiting_since
        return Remedy.RECONNECT if now - self._probed_at >= self._timeout_s else None

"""Warns when an agent has had no session with the leader for a long time.

Without a session, the tasks of a worker keep running, but the swarm does not count it as ready, and
only the worker may know why. It therefore warns after half a minute, and again after pauses that
double up to an hour. The check runs after each round of attempts to reach the managers, so it needs
no timer. While a connection is waiting to be reopened, requests on it fail without a reason, and
the warning gives the reason for the previous failure.
"""

from pyswarm._base.backoff import backoff
from pyswarm._core.agent.events import SessionMissing

WARN_AFTER_SECONDS = 30.0  # longer than an election, and than the restart of a manager
PAUSE_MAX_SECONDS = 3600.0
LOST = "connection lost"


class Outage:
    """Measures the time without a session, and decides when to warn."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget the outage: there is a session, or none is wanted any more."""
        self.warning: SessionMissing | None = None  # the last warning, while there is no session
        self._since: float | None = None
        self._warn_at, self._warning_count = 0.0, 0
        self._asked: dict[str, None] = {}
        self._problems: dict[str, tuple[str, bool, bool]] = {}
        self._last_failed_addr = ""
        self._unreachable: dict[str, None] = {}

    def on_requested(self, now: float, addr: str) -> None:
        """Note a request for a session to the manager at ``addr``."""
        self._asked[addr] = None
        if self._since is None:
            self._since = now
            self._warn_at = now + WARN_AFTER_SECONDS

    def on_failed(
        self, addr: str, reason: str, untrusted: bool = False, *, is_cloned: bool = False
    ) -> None:
        """Note that a request failed. An empty ``reason`` means the same one as before.
        ``untrusted`` means that one end does not trust the other's certificate."""
        if self._since is None:
            return
        if reason or addr not in self._problems:
            self._problems[addr] = (reason or LOST, untrusted, is_cloned)
        self._last_failed_addr = addr

    def on_unreachable(self, addr: str) -> None:
        """Note that the connection to ``addr`` has failed."""
        if self._since is not None:
            self._unreachable[addr] = None

    def on_answered(self, addr: str) -> None:
        """Note that the manager at ``addr`` has answered."""
        self._unreachable.pop(addr, None)

    def is_unreachable(self, addr: str) -> bool:
        """Return whether a connection to ``addr`` has failed since its last answer."""
        return addr in self._unreachable

    def reason_at(self, addr: str) -> str:
        """Return why the last request to ``addr`` has failed."""
        return self._problems[addr][0] if addr in self._problems else LOST

    def warning_due(self, now: float) -> SessionMissing | None:
        """Return the warning to give now; None if there is none."""
        if self._since is None or now < self._warn_at or not self._last_failed_addr:
            return None
        self._warning_count += 1
        self._warn_at = now + backoff(WARN_AFTER_SECONDS, PAUSE_MAX_SECONDS, self._warning_count)
        trust_errors = [problem for problem in self._problems.values() if problem[1]]
        problem = trust_errors[-1] if trust_errors else self._problems[self._last_failed_addr]
        self.warning = SessionMissing(now - self._since, tuple(self._asked), *problem)
        return self.warning

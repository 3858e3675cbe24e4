"""What was started under a lease and ends with it: blocks, services and jobs."""

from __future__ import annotations

from typing import Any

from pyswarm._io.loops.startable import StartedBlocks
from pyswarm._io.observe import log_event
from pyswarm.errors import FailedPrecondition, LeaseLost, SwarmError

SERVICES_MAX = 16_384
"""How many services and unfinished jobs a lease remembers. It forgets the oldest, whose tasks have
most likely ended."""

INNER_HINT = "release it first, or start it through the cluster itself if it must outlive the lease"


class Dependents(StartedBlocks):
    """The dependents of one lease on the lock ``name``."""

    def __init__(self, node: str, name: str) -> None:
        super().__init__()
        self._node, self._name = node, name
        self._ended_early: str | None = None  # the first inner lock or held object that was open
        self.services: dict[str, str] = {}
        """The id of each service's owner, by the service's name. The store cannot tell that a task
        belonged to the lease once its service has been removed."""

    def note_service(self, name: str, owner_id: str) -> None:
        """Remember a service or job that may have tasks. Any thread may call this."""
        self.services[name] = owner_id
        if len(self.services) > SERVICES_MAX:
            self.services.pop(next(iter(self.services.copy())), None)

    def on_lost(self, inner: Any) -> SwarmError:
        self._ended_early = self._ended_early or inner.name
        log_event(self._node, "lock.lost", "warning", {"lock": inner.name, "outer": self._name})
        return LeaseLost(
            f"{inner.name} is no longer held: it was started through a lease on the lock "
            f"{self._name}, which has ended",
            hint=INNER_HINT,
            details={"lock": self._name},
        )

    def check_none_was_open(self) -> None:
        """Raise ``FailedPrecondition``, once, if the release has ended an inner lock or hold."""
        inner, self._ended_early = self._ended_early, None
        if inner is not None:
            raise FailedPrecondition(
                f"lock {self._name} was released while {inner}, which was started through its "
                "lease, was still held; that has ended too",
                hint=INNER_HINT,
            )

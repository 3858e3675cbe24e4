"""The configuration of a node.

The runtime generates all secrets and other values that need real randomness (keys, root
certificate, tokens, ids), and passes them here or in a request. The node itself uses only seeded
random numbers.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from pyswarm._core.agent import SavedTask
from pyswarm._core.node.base.admission import AdmissionFunction
from pyswarm.errors import Unavailable
from pyswarm.model import Identity, NodeDescription, Swarm
from pyswarm.model.requests import RenewLock
from pyswarm.model.rules.limits import Limit
from pyswarm.model.session import ManagerAddress
from pyswarm.model.states import Availability
from pyswarm.raft import Entry, HardState, RaftConfig, Snapshot
from pyswarm.raft.snapshot import BeginSnapshot
from pyswarm.scheduler import Scheduler
from pyswarm.scheduler.policy import MakeScheduler

TICK_S = 0.05
"""Seconds between two Raft ticks; :class:`~pyswarm.raft.RaftConfig` has the timeouts in ticks."""

FORWARD_TIMEOUT_S = 5.0  # how long a follower waits for the leader's answer to a forwarded request

QUEUED = Limit("requests that wait for the leader", 10_000, "send fewer writes at the same time")
FORWARDED = Limit("requests that a follower has forwarded", QUEUED.maximum, QUEUED.hint)
"""These bound memory. The node of a further request repeats it until its timeout."""


def overload_error(limit: Limit, waiting: int, body: object) -> Unavailable | None:
    """Return the error if a request may not join those that are ``waiting``. Renewals of leases
    have as many places again, so that one caller's flood of writes costs nobody a lock."""
    if waiting < limit.maximum * (2 if isinstance(body, RenewLock) else 1):
        return None
    return Unavailable(limit.exhausted("a manager").message, hint=limit.hint, details=limit.details)


@attrs.frozen
class RecoveredLog:
    """The contents of a manager's disk. ``member_id`` is 0 if this node was never a manager."""

    member_id: int
    hard_state: HardState = HardState()
    snapshot: Snapshot | None = None
    entries: tuple[Entry, ...] = ()


@attrs.frozen(kw_only=True)
class NodeConfig:
    """The configuration of one node.

    ``bootstrap`` is the Swarm object of a new swarm, given only to its first node. ``managers`` are
    the last known managers, and ``saved_tasks`` are the tasks that the agent had saved.
    """

    identity: Identity
    addr: str
    description: NodeDescription
    seed: int
    incarnation: int = 0
    bootstrap: Swarm | None = attrs.field(default=None, repr=False)
    availability: Availability = Availability.ACTIVE
    managers: tuple[ManagerAddress, ...] = ()
    log: RecoveredLog | None = None
    begin_snapshot: BeginSnapshot | None = attrs.field(default=None, repr=False, eq=False)
    saved_tasks: Mapping[str, SavedTask] = attrs.field(factory=dict, repr=False)
    tick_s: float = TICK_S
    raft: RaftConfig | None = None
    """The Raft timings to use. The ``id`` field is replaced by the id of this member."""
    make_scheduler: MakeScheduler = Scheduler
    """Creates the scheduler that places tasks while this node leads, and that explains
    placements."""
    admission: tuple[AdmissionFunction, ...] = ()
    plugins: tuple[str, ...] = ()
    """The names of all of this node's plug-ins; see :mod:`pyswarm._core.node.base.plugins`."""

"""What the sans-I/O coroutines of a replica ask of their driver.

The driver sends each result into the generator, or throws a ``SwarmError`` into it.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from math import inf
from typing import Any, Protocol, TypeAlias, TypeVar

import attrs

from pyswarm._core.backups.requests import Pause as Pause
from pyswarm._core.node import RecoveredLog
from pyswarm._core.node.formation import NoAnswer, PeerState

T = TypeVar("T")


class Environment(Protocol):
    """What a driver provides without waiting."""

    def now(self) -> float:
        """Return the monotonic time."""

    def entropy(self, size: int) -> bytes:
        """Return random bytes."""

    def observe(self, event: str, level: str, **fields: object) -> None:
        """Log an event."""


@attrs.frozen
class Listing:
    """What ``peers`` resolves to. This replica listens at the addresses in ``own``."""

    addrs: Sequence[str]
    own: Sequence[str] = ()
    unresolved: Mapping[str, NoAnswer] = attrs.field(factory=dict)


@attrs.frozen
class Resolve:
    """Look up ``peers``, or only its first entry. The result is a :class:`Listing`. A name keeps
    its last addresses if the lookup takes longer than ``wait_s``, by default a moment."""

    wait_s: float | None = None
    only_first: bool = False


@attrs.frozen
class Ask:
    """Ask these replicas for their states, and tell them ``own``. The result is a ``Survey``. After
    ``timeout_s``, it may be empty."""

    addrs: Sequence[str]
    own: PeerState
    timeout_s: float = inf


@attrs.frozen
class Listen:
    """Answer the peers with ``Startup.own`` until the coroutine ends. With ``is_restart``, the
    default is the address at which the disk's node has listened."""

    is_restart: bool = False


@attrs.frozen
class Replay:
    """Return the store that a log describes. That can take seconds."""

    log: RecoveredLog


@attrs.frozen
class StoreRefusal:
    """Write to the disk that its log must never be used again."""

    reason: str


@attrs.frozen
class ForceNewCluster:
    """Make the disk's node the only member, in this epoch. The result is the new log."""

    epoch: int


@attrs.frozen
class ClaimBackup:
    """Make one attempt of a :class:`~pyswarm._core.backups.founding.Founder`, and return its
    result. With ``may_found``, an empty location is claimed for the swarm that this replica would
    found."""

    addr: str
    may_found: bool


@attrs.frozen
class RequestPromotion:
    """Ask the leader at ``addr`` to promote a node. The result is its state, or a ``NoAnswer``."""

    addr: str
    node_id: str
    managers: int


@attrs.frozen
class RequestRecovery:
    """Ask the replica at ``addr`` to recover the swarm of ``epoch`` from its disk. The result is
    its state, or a ``NoAnswer``."""

    addr: str
    epoch: int


@attrs.frozen
class ConfirmLeader:
    """Make a linearizable read. The result says whether it has succeeded in time."""

    timeout_s: float


PeerRequest: TypeAlias = Resolve | Ask | RequestPromotion | RequestRecovery | ConfirmLeader | Pause
"""The requests that a coroutine may make while the node runs."""
Request: TypeAlias = PeerRequest | Listen | Replay | StoreRefusal | ForceNewCluster | ClaimBackup
SansIOCoroutine: TypeAlias = Generator[Request, Any, T]

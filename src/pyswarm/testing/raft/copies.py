"""A fault of :mod:`~pyswarm.testing.raft.sim`: a host's disk is replaced by an older copy.

Copies are made like backups, while a host is stopped. At most once in a history, a host starts from
a copy, while all other hosts run, are reachable and know of its last start. Those hosts must detect
the copy (see :mod:`pyswarm.raft.starts`), and the host stops permanently. Otherwise its vote could
help to form a majority that lacks entries which the host had acknowledged.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from pyswarm._base.env import Rng
from pyswarm.raft import MemberID
from pyswarm.raft.storedlog import StoredLog
from pyswarm.testing.raft.host import RaftHost

COPIES_MAX = 8  # the most copies of one host; the oldest are dropped
STEADY_MS = 1_000  # how long other faults pause: longer than the shortest election timeout


class OldCopies:
    """The copies of all disks, and the host that was started from one."""

    def __init__(self) -> None:
        self.steady_until: int = 0
        self.returned: RaftHost | None = None
        self._copies: dict[MemberID, list[StoredLog]] = {}

    def keep(self, host: RaftHost) -> None:
        """Keep a copy of the disk of ``host``, which is stopped."""
        copies = self._copies.setdefault(host.id, [])
        copies.append(host.disk.stored.copy())
        del copies[:-COPIES_MAX]

    def draw(self, hosts: Sequence[RaftHost], rng: Rng) -> tuple[RaftHost, StoredLog] | None:
        """Choose a member and an older copy of its disk. Return None if there is no copy that the
        other members are certain to detect as stale, or if they need the member for a quorum."""
        members = settled_members(hosts)
        if self.returned is not None or members is None:
            return None
        candidates = [
            (host, copy)
            for host in members
            for copy in self._copies.get(host.id, ())
            if copy.hard_state.starts.own < host.disk.hard_state.starts.own
            and knows_start(members, host)
        ]
        return rng.choice(candidates) if candidates else None

    def put_back(self, host: RaftHost, copy: StoredLog, now: int) -> None:
        """Replace the disk of ``host`` by a copy, and suspend other faults for a while."""
        self.returned, host.disk.stored = host, copy
        self.steady_until = now + STEADY_MS


def settled_members(hosts: Sequence[RaftHost]) -> list[RaftHost] | None:
    """Return the hosts of all members, if all run, agree on the membership, and keep a quorum
    without one voter."""
    replicas = [host.replica for host in hosts if host.replica is not None]
    if not replicas:
        return None
    configuration = max(replicas, key=lambda replica: replica.commit_index).committed_configuration
    members = [host for host in hosts if host.id in configuration]
    agreed = all(
        host.replica is not None
        and host.replica.configuration == host.replica.committed_configuration == configuration
        for host in members
    )
    return members if agreed and len(configuration.voters) > 2 else None


def knows_start(members: Iterable[RaftHost], host: RaftHost) -> bool:
    """Return whether all others have the last start of ``host`` on disk."""
    start = (host.id, host.disk.hard_state.starts.own)
    return all(
        other is host or start in [start[:2] for start in other.disk.hard_state.starts.known]
        for other in members
    )

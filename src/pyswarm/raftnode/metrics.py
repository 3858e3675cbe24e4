"""The metrics of a :class:`~pyswarm.raftnode.RaftNode`, for dashboards."""

from __future__ import annotations

import attrs

from pyswarm.durations import Histogram as Histogram
from pyswarm.raft.status import Status


@attrs.frozen
class RaftMetrics:
    """One member at one moment. Counts begin with the member's start."""

    status: Status
    """The member's term, role, commit and applied index and number of elections, and on a leader
    each follower's lag."""
    syncs: Histogram | None
    """How long the disk took for each group of writes, its sync included; None without a disk."""
    proposals: int
    """The number of proposals that were made on this member and applied."""
    snapshots_taken: int
    snapshots_installed: int
    """The number of snapshots received from a leader."""

"""Raft: one member of a replicated log, for any state machine. Nothing here depends on swarms.

Read in this order: ``entry``, ``configuration``, ``snapshot``, ``message``, ``ready`` (the data
types), ``config`` (times and limits), ``role``, ``log``, ``progress``, ``state``, then what a
member does: ``election``, ``leadership``, ``replication``, ``follower``, ``membership``, ``reads``,
``early_commit``, ``starts``, ``dispatch`` (which handler a message goes to), and ``replica``, the
public interface. ``pipeline`` is shared by all drivers, ``wire`` encodes messages, ``disaster``
makes a new cluster from one member's disk.

Section and figure numbers in this package, such as (4.2.1), refer to Diego Ongaro's dissertation
"Consensus: Bridging Theory and Practice" (2014). A *Ready* is one batch of work that a replica
hands to its driver; see ``ready``.
"""

from pyswarm._base.env import Rng
from pyswarm._base.exports import export_classes
from pyswarm.errors import DiskLost
from pyswarm.raft.entry import Start, Starts

from .config import TICK_SECONDS, RaftConfig
from .configuration import (
    AddMember,
    Configuration,
    DemoteMember,
    Member,
    MembershipChange,
    PromoteMember,
    RemoveMember,
    UpdateMember,
)
from .disaster import ForcedCluster, force_new_cluster, latest_configuration, new_epoch
from .entry import Entry, EntryKind, HardState, MemberID
from .membership import Probe
from .message import Message
from .pipeline import Pipeline
from .progress import ProgressState, Reachability
from .ready import Ready
from .replica import Replica
from .role import Role
from .snapshot import SNAPSHOT_CHUNK_BYTES_MAX, Snapshot, split_chunks
from .status import FollowerStatus, Status
from .wire import decode, encode

# fmt: off
__all__ = [
    "SNAPSHOT_CHUNK_BYTES_MAX", "TICK_SECONDS", "AddMember", "Configuration", "DemoteMember",
    "DiskLost", "Entry", "EntryKind", "FollowerStatus", "ForcedCluster", "HardState", "Member",
    "MemberID", "MembershipChange", "Message", "Pipeline", "Probe", "ProgressState",
    "PromoteMember", "RaftConfig", "Reachability", "Ready", "RemoveMember", "Replica", "Rng",
    "Role", "Snapshot", "Start", "Starts", "Status", "UpdateMember", "decode", "encode",
    "force_new_cluster", "latest_configuration", "new_epoch", "split_chunks",
]

export_classes(globals())
# fmt: on

"""A replicated state machine for any application; see :class:`~.node.RaftNode`.

Read in this order: ``statemachine`` (what an application provides), ``node`` (a member, and how it
is run) and ``bootstrap`` (how it starts); then ``handshake``, ``peers`` and ``addresses`` (the
other members), with ``transport`` below them; and finally ``forwarder``, ``snapshots`` and
``clock``.
"""

from pyswarm._base.exports import export_classes
from pyswarm.raft import DiskLost
from pyswarm.raft.pipeline import RETRY_SECONDS as DISK_RETRY_SECONDS
from pyswarm.raftnode.node import (
    PROPOSE_SECONDS,
    RETRY_SECONDS,
    SNAPSHOT_ENTRIES,
    RaftMetrics,
    RaftNode,
    run_raft,
)
from pyswarm.raftnode.statemachine import SlicedStateMachine, StateMachine
from pyswarm.raftnode.transport import MemoryTransport, RaftTransport, TcpTransport

__all__ = [
    "DISK_RETRY_SECONDS", "PROPOSE_SECONDS", "RETRY_SECONDS", "SNAPSHOT_ENTRIES", "DiskLost",
    "MemoryTransport", "RaftMetrics", "RaftNode", "RaftTransport", "SlicedStateMachine",
    "StateMachine", "TcpTransport", "run_raft",
]  # fmt: skip

export_classes(globals())

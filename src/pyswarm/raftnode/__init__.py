"""A replicated state machine for any application; see :class:`~.node.RaftNode`.

Read in this order: ``statemachine`` (what an application provides), ``node`` (a member),
``applier``, ``running`` and ``bootstrap``; then ``handshake``, ``peers`` and ``addresses`` (the
other members), with ``transport`` below them; then ``forwarder``, ``changes``, ``snapshots`` and
``clock``. A state on disk adds ``diskmachine``, ``diskstate``, ``fetcher``, ``supplier`` and
``copies``.
"""

from pyswarm._base.exports import export_classes
from pyswarm.raft import DiskLost
from pyswarm.raftnode.diskmachine import DiskMachine
from pyswarm.raftnode.node import PROPOSE_SECONDS, Leadership, RaftMetrics, RaftNode
from pyswarm.raftnode.running import run_raft
from pyswarm.raftnode.snapshots import SNAPSHOT_ENTRIES
from pyswarm.raftnode.statemachine import SlicedStateMachine, StateMachine
from pyswarm.raftnode.tls import tls_contexts
from pyswarm.raftnode.transport import MemoryTransport, RaftTransport, TcpTransport

__all__ = [
    "PROPOSE_SECONDS", "SNAPSHOT_ENTRIES", "DiskLost", "DiskMachine", "Leadership",
    "MemoryTransport", "RaftMetrics", "RaftNode", "RaftTransport", "SlicedStateMachine",
    "StateMachine", "TcpTransport", "run_raft", "tls_contexts",
]  # fmt: skip

export_classes(globals())

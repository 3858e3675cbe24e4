"""Internal: a node as a sans-IO state machine. It makes all decisions of a swarm member, without
clocks or sockets.

Read ``machine`` (the wiring), then ``manager`` (a member of the Raft group), ``leadership`` (what
only the leader has), ``turn`` (how the leader decides) and ``control`` (what each request does).
``inputs``, ``effects``, ``messages`` and ``config`` are the values that go in and out.
"""

from .calls import Barrier as Barrier
from .config import NodeConfig as NodeConfig, RecoveredLog as RecoveredLog
from .effects import (
    DropLog as DropLog,
    Halted as Halted,
    Observed as Observed,
    PersistLog as PersistLog,
    Published as Published,
    Reply as Reply,
    SaveBlob as SaveBlob,
    SaveSnapshot as SaveSnapshot,
    SendTo as SendTo,
    WrapKeys as WrapKeys,
)
from .inputs import (
    Call as Call,
    FromExecutor as FromExecutor,
    FromPeer as FromPeer,
    KeysWrapped as KeysWrapped,
    NodeInput as NodeInput,
    Persisted as Persisted,
    SessionBroken as SessionBroken,
    SnapshotSaved as SnapshotSaved,
    Stop as Stop,
    Wake as Wake,
)
from .machine import NodeMachine as NodeMachine
from .record import NodeRecord as NodeRecord

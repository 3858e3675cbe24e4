"""Internal: a node as a sans-IO state machine. It makes all decisions of a swarm member, without
clocks or sockets.

Read ``machine`` (the wiring), then ``manager`` (a member of the Raft group), ``leadership`` (the
state that only the leader has), ``turn`` (how the leader decides) and ``control`` (what each
request does). ``inputs``, ``effects``, ``messages`` and ``config`` are the machine's input and
output values.

The main modules, by subject:

- Requests and commits: ``calls``, ``batch``, ``access``, ``admission``, ``outbox``, ``listeners``,
  ``snapshots``.
- Request handlers: ``services``, ``nodes``, ``networks``, ``payloads``, ``volumes``, ``objects``,
  ``locks``, ``stacks``, ``settings``.
- Reconcilers and previews: ``reconcilers``, ``supervisor``, ``preview``, ``whatif``, ``explain``,
  ``rebalancing``.
- Queries and waits: ``lookup``, ``object_search``, ``object_watch``, ``convergence``, ``waiting``,
  ``work_report``.
- Membership: ``join``, ``membership``, ``formation``, ``voters``, ``succession``, ``shutdown``,
  ``upgrade``, ``rights``.
- Old disks and second swarms: ``history``, ``forks``, ``divergence``, ``peer_watch``,
  ``replacement``, ``rescue``.
- Time: ``clock``, ``timekeeping``, ``checks``.
"""

from typing import TYPE_CHECKING

from pyswarm._base.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm._core.node.calls import Barrier as Barrier
    from pyswarm._core.node.config import NodeConfig as NodeConfig, RecoveredLog as RecoveredLog
    from pyswarm._core.node.effects import (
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
    from pyswarm._core.node.inputs import (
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
    from pyswarm._core.node.machine import NodeMachine as NodeMachine
    from pyswarm._core.node.record import NodeRecord as NodeRecord
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm._core.node.calls": "Barrier",
            "pyswarm._core.node.config": "NodeConfig RecoveredLog",
            "pyswarm._core.node.effects": """
                DropLog Halted Observed PersistLog Published Reply SaveBlob SaveSnapshot SendTo
                WrapKeys
            """,
            "pyswarm._core.node.inputs": """
                Call FromExecutor FromPeer KeysWrapped NodeInput Persisted SessionBroken
                SnapshotSaved Stop Wake
            """,
            "pyswarm._core.node.machine": "NodeMachine",
            "pyswarm._core.node.record": "NodeRecord",
        },
    )

"""Maps each type of effect to the invariant checkers that observe it."""

from collections.abc import Callable, Mapping
from typing import Any

from pyswarm._core.agent import Perform
from pyswarm._core.invariants.disks import AcknowledgedStateIsDurable, FullDisksDoNotLead
from pyswarm._core.invariants.sickness import SickNodesComeLast
from pyswarm._core.invariants.state import Checker, ForwardOnly, OneLeaderPerTerm, SameCommits
from pyswarm._core.invariants.tasks import (
    SecretsReachOnlyTheirNodes,
    TasksStartOnce,
    UpdatesRespectSettings,
)
from pyswarm._core.invariants.versions import OldVersionsCanRead
from pyswarm._core.node import Observed, Published
from pyswarm._core.node.base.messages import ForwardBatch, ForwardRequest
from pyswarm.model.session import Assignments
from pyswarm.raft.message import AppendReply, LeaderSynced, VoteReply


def checkers_by_effect(host_at: Callable[[str], Any]) -> Mapping[type, tuple[Checker, ...]]:
    """Return new checkers, keyed by the type of effect that they observe. For an effect that sends
    a message, the key is the type of the message. ``host_at`` returns the host with a given
    address."""
    promises, can_read = AcknowledgedStateIsDurable(), OldVersionsCanRead(host_at)
    commits = SameCommits(), ForwardOnly(), UpdatesRespectSettings(), FullDisksDoNotLead()
    return {
        Observed: (OneLeaderPerTerm(),),
        Published: (*commits, SickNodesComeLast(), can_read),
        Perform: (TasksStartOnce(),),
        AppendReply: (promises,),
        VoteReply: (promises,),
        LeaderSynced: (promises, can_read),
        Assignments: (SecretsReachOnlyTheirNodes(), can_read),
        ForwardRequest: (can_read,),
        ForwardBatch: (can_read,),
    }

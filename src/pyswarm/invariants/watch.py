"""Which checkers watch which effects of a history."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pyswarm.agent import Perform
from pyswarm.invariants.disks import FullDisksDoNotLead, PromisesAreOnDisk
from pyswarm.invariants.state import Checker, ForwardOnly, OneLeaderPerTerm, SameCommits
from pyswarm.invariants.tasks import SecretsStayHome, TasksStartOnce, UpdatesTakeTheirTime
from pyswarm.invariants.versions import OldOnesCanRead
from pyswarm.model.session import Assignments
from pyswarm.node import Observed, Published
from pyswarm.node.messages import ForwardRequest
from pyswarm.raft.message import AppendReply, VoteReply


def checkers_by_effect(host_at: Callable[[str], Any]) -> Mapping[type, tuple[Checker, ...]]:
    """Return new checkers by the type of the effect, or of the message if it sends one.
    ``host_at`` finds the host with an address."""
    promises, can_read = PromisesAreOnDisk(), OldOnesCanRead(host_at)
    commits = SameCommits(), ForwardOnly(), UpdatesTakeTheirTime(), FullDisksDoNotLead()
    return {
        Observed: (OneLeaderPerTerm(),),
        Published: (*commits, can_read),
        Perform: (TasksStartOnce(),),
        AppendReply: (promises,),
        VoteReply: (promises,),
        Assignments: (SecretsStayHome(), can_read),
        ForwardRequest: (can_read,),
    }

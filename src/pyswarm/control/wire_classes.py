"""The classes whose values may cross the control socket, by their names on it.

Nothing else is decoded, so a client can only call constructors that check values. A name never
changes, even if its class moves or is renamed. A new field comes last, has a default, and is
declared with ``metadata=since(FORMAT)``, so that it is not sent to older clients.
"""

from __future__ import annotations

from enum import Enum

import attrs

from pyswarm.compose.stack import ExportedStack, External, Stack
from pyswarm.docker.api.host_operations import HostState, HostStatus, RemoteManager
from pyswarm.durations import Histogram
from pyswarm.invariants.state import Violation
from pyswarm.machine import Caller, Reason
from pyswarm.model import container, objects, progress, resources, specs, states, trust
from pyswarm.model.differences import Difference
from pyswarm.model.requests import Fence, RequestScope
from pyswarm.node import whatif
from pyswarm.node.convergence import Blocked, Converged, Failed, Progress
from pyswarm.node.stack_diff import StackChange, StackDiff
from pyswarm.node.stacks import DeployedStack
from pyswarm.runtime.backup import Backup
from pyswarm.runtime.usage import TaskUsage
from pyswarm.scheduler.explain import Candidate, Explanation, Rejected
from pyswarm.scheduler.rebalance import Move
from pyswarm.scheduler.shape import Level, Needs, PluginNeed, TunnelNeed
from pyswarm.sdk.authority import RotationProgress
from pyswarm.sdk.events import Event, Position
from pyswarm.sdk.logs import TaskLine
from pyswarm.sdk.raft_status import Follower, LogStatus
from pyswarm.sdk.rebalancing import Rebalanced
from pyswarm.sdk.resolution import Resolved
from pyswarm.sdk.stacks import StackOutcome
from pyswarm.sdk.status import ManagerState, Status
from pyswarm.sdk.update_status import SlotStep, UpdateStep

_RENAMED: dict[type, str] = {Reason: "Because"}

_VALUES: tuple[type, ...] = (
    *(HostState, HostStatus, RemoteManager),
    *(Status, ManagerState, LogStatus, Follower, Histogram, Violation, Backup, RotationProgress),
    *(Event, Position, Reason, Caller, TaskLine, TaskUsage, Resolved),
    *(RequestScope, Fence),
    *(Converged, Failed, Blocked, Progress, SlotStep, UpdateStep),
    *(Stack, External, DeployedStack, ExportedStack, StackOutcome),
    *(StackDiff, StackChange, Difference),
    *(Explanation, Candidate, Rejected, Level, Needs, PluginNeed, TunnelNeed, Rebalanced, Move),
    *(whatif.WhatIf, whatif.AddService, whatif.ChangeService, whatif.Scale, whatif.Remove),
    *(whatif.Drain, whatif.Lose, whatif.Rebalance),
)

VALUES: dict[str, type] = {_RENAMED.get(cls, cls.__name__): cls for cls in _VALUES}
"""Classes that are sent field by field."""

MODEL: dict[str, type] = {
    cls.__name__: cls
    for module in (container, objects, progress, resources, specs, states, trust)
    for cls in vars(module).values()
    if isinstance(cls, type) and (issubclass(cls, Enum) or attrs.has(cls)) and cls not in _VALUES
}
"""Classes that are sent in the form of the Raft log."""

NAMES: dict[type, str] = {cls: name for name, cls in (MODEL | VALUES).items()}

"""Internal: the public API behind :class:`pyswarm.Cluster`.

Start with ``startup`` (how a node starts), ``member`` (access to the running node) and ``handles``.
The other modules each implement one collection (``services``, ``tasks`` …) or one group of
``Cluster`` methods.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm.agent import Executor as Executor
from pyswarm.ioutil.asyncio_host import run_in_asyncio as run_in_asyncio
from pyswarm.ioutil.observe import Observer as Observer
from pyswarm.ipam import IpamDriver as IpamDriver
from pyswarm.node.admission import AdmissionFunction as AdmissionFunction
from pyswarm.node.whatif import (
    AddService as AddService,
    ChangeService as ChangeService,
    Drain as Drain,
    Hypothesis as Hypothesis,
    Lose as Lose,
    Rebalance as Rebalance,
    Remove as Remove,
    Scale as Scale,
    WhatIf as WhatIf,
    hypotheses as hypotheses,
)
from pyswarm.raft import RaftConfig as RaftConfig
from pyswarm.runtime.bootstrap import (
    OPTIONS as OPTIONS,
    Prepare as Prepare,
    Settings as Settings,
    StateDir as StateDir,
    checked_token as checked_token,
    init_swarm as init_swarm,
    join as join,
    new_swarm as new_swarm,
    remotes as remotes,
    reopen as reopen,
    reopen_or_found as reopen_or_found,
    settings as settings,
)
from pyswarm.runtime.network import Network as Network
from pyswarm.runtime.node_options import JoinOptions as JoinOptions, NodeOptions as NodeOptions
from pyswarm.runtime.recovery import resuming as resuming
from pyswarm.runtime.tls import TlsNetwork as TlsNetwork
from pyswarm.sdk import (
    authority as authority,
    controllers as controllers,
    jobs as jobs,
    locks as locks,
    resolution as resolution,
    scaling as scaling,
    singletons as singletons,
)
from pyswarm.sdk.addresses import address as address
from pyswarm.sdk.autolock import rotate_unlock_key as rotate_unlock_key, unlock_key as unlock_key
from pyswarm.sdk.backup import Backup as Backup, backup as backup
from pyswarm.sdk.convergence import (
    Blocked as Blocked,
    Converged as Converged,
    Failed as Failed,
    Outcome as Outcome,
    Progress as Progress,
)
from pyswarm.sdk.departure import leave as leave
from pyswarm.sdk.events import (
    After as After,
    Event as Event,
    EventKind as EventKind,
    Position as Position,
    events as events,
)
from pyswarm.sdk.forming import Replica as Replica
from pyswarm.sdk.jobs import CompletedRun as CompletedRun, FunctionCaller as FunctionCaller
from pyswarm.sdk.locks import Lease as Lease, Locks as Locks
from pyswarm.sdk.logs import TaskLine as TaskLine
from pyswarm.sdk.member import Member as Member
from pyswarm.sdk.networks import NetworkHandle as NetworkHandle, Networks as Networks
from pyswarm.sdk.nodes import NodeHandle as NodeHandle, Nodes as Nodes
from pyswarm.sdk.objects import ObjectHandle as ObjectHandle, Objects as Objects
from pyswarm.sdk.options import SwarmSettings as SwarmSettings
from pyswarm.sdk.payloads import (
    ConfigHandle as ConfigHandle,
    Configs as Configs,
    SecretHandle as SecretHandle,
    Secrets as Secrets,
)
from pyswarm.sdk.rebalancing import Rebalanced as Rebalanced, rebalanced as rebalanced
from pyswarm.sdk.services import ServiceHandle as ServiceHandle, Services as Services
from pyswarm.sdk.singletons import Singleton as Singleton
from pyswarm.sdk.stacks import Stacks as Stacks
from pyswarm.sdk.startup import (
    Wait as Wait,
    at_once as at_once,
    entered as entered,
    running as running,
    until_joined as until_joined,
    until_ready as until_ready,
)
from pyswarm.sdk.status import ManagerState as ManagerState, Status as Status, status as status
from pyswarm.sdk.streams import Stream as Stream
from pyswarm.sdk.swarm import (
    check as check,
    explain as explain,
    join_token as join_token,
    own_node as own_node,
    plan as plan,
    remove_plugin as remove_plugin,
    reschedule as reschedule,
    rotate_join_token as rotate_join_token,
    swarm_object as swarm_object,
    update as update,
    wait_ready as wait_ready,
)
from pyswarm.sdk.tasks import TaskHandle as TaskHandle, Tasks as Tasks
from pyswarm.sdk.transactions import (
    ClusterTransaction as ClusterTransaction,
    transaction as transaction,
)
from pyswarm.storage import Storage as Storage

if TYPE_CHECKING:
    from pyswarm.invariants.state import Violation as Violation

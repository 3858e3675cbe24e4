"""Internal: the public API behind :class:`pyswarm.Cluster`.

Start with ``backends`` (the ways to reach a swarm), ``operations`` (how a call gets there) and
``handles``. The other modules each implement one collection (``services``, ``tasks`` …) or one
group of ``Cluster`` methods. The names below are those that ``Cluster`` needs. Each is imported on
first use, so that a program loads only the parts that it uses.

The main modules, by subject:

- Calls and handles: ``operations``, ``handles``, ``streams``, ``sync``, ``options``.
- Services and jobs: ``services``, ``tasks``, ``jobs``, ``convergence``, ``update_status``,
  ``scaling``, ``logs``, ``addresses``.
- Stacks, secrets and configs: ``stacks``, ``deployment``, ``sources``, ``payloads``, ``rotation``.
- Objects: ``objects``, ``object_requests``, ``object_cache``, ``object_files``, ``holds``,
  ``transactions``.
- Work under a lease: ``locks``, ``singletons``, ``partitions``, ``controllers``, ``callbacks``,
  ``leased_command``.
- Nodes and the swarm: ``swarm``, ``nodes``, ``rebalancing``, ``networks``, ``authority``,
  ``autolock``, ``credentials``, ``rescue``.
- Observation: ``status``, ``health``, ``health_checks``, ``events``, ``dashboard``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm._util.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm.agent import Executor as Executor
    from pyswarm.backups.policy import BackupPolicy as BackupPolicy
    from pyswarm.invariants.state import Violation as Violation
    from pyswarm.ioutil.asyncio_host import run_in_asyncio as run_in_asyncio
    from pyswarm.ioutil.observe import Observer as Observer
    from pyswarm.ipam import IpamDriver as IpamDriver
    from pyswarm.model import (
        Availability as Availability,
        Role as Role,
        Service as Service,
        ServiceOptions as ServiceOptions,
        Swarm as Swarm,
        Task as Task,
    )
    from pyswarm.node.admission import AdmissionFunction as AdmissionFunction
    from pyswarm.node.convergence_results import (
        Blocked as Blocked,
        Converged as Converged,
        Failed as Failed,
        Outcome as Outcome,
        Progress as Progress,
    )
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
    from pyswarm.orchestrator.autoscale import Rule as Rule
    from pyswarm.raft import RaftConfig as RaftConfig
    from pyswarm.runtime.backup_info import Backup as Backup
    from pyswarm.runtime.bootstrap import (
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
    from pyswarm.runtime.recovery import resuming as resuming
    from pyswarm.runtime.tls import TlsNetwork as TlsNetwork
    from pyswarm.scheduler import (
        Explanation as Explanation,
        Filter as Filter,
        FilterFunction as FilterFunction,
        Strategy as Strategy,
    )
    from pyswarm.sdk import (
        authority as authority,
        controllers as controllers,
        events as events,
        health_checks as health_checks,
        holds as holds,
        jobs as jobs,
        locks as locks,
        partitions as partitions,
        resolution as resolution,
        scaling as scaling,
        singletons as singletons,
        swarm as swarm,
    )
    from pyswarm.sdk.addresses import address as address
    from pyswarm.sdk.autolock import (
        rotate_unlock_key as rotate_unlock_key,
        unlock_key as unlock_key,
    )
    from pyswarm.sdk.backends.child.supervisor import ProcessSupervisor as ProcessSupervisor
    from pyswarm.sdk.backends.local import constructors as constructors
    from pyswarm.sdk.backends.local.forming import ReplicaStartup as ReplicaStartup
    from pyswarm.sdk.backends.local.member import Member as Member
    from pyswarm.sdk.backends.local.startup import (
        Wait as Wait,
        at_once as at_once,
        entered as entered,
        running as running,
        until_joined as until_joined,
        until_ready as until_ready,
    )
    from pyswarm.sdk.credentials import Credentials as Credentials
    from pyswarm.sdk.dashboard import Dashboard as Dashboard
    from pyswarm.sdk.events import (
        After as After,
        Event as Event,
        EventKind as EventKind,
        Position as Position,
    )
    from pyswarm.sdk.health import Health as Health, Problem as Problem
    from pyswarm.sdk.jobs import CompletedRun as CompletedRun, FunctionCaller as FunctionCaller
    from pyswarm.sdk.locks import Lease as Lease, Locks as Locks
    from pyswarm.sdk.logs import TaskLine as TaskLine
    from pyswarm.sdk.networks import NetworkHandle as NetworkHandle, Networks as Networks
    from pyswarm.sdk.node_options import (
        OPTIONS as OPTIONS,
        JoinOptions as JoinOptions,
        NodeOptions as NodeOptions,
    )
    from pyswarm.sdk.nodes import NodeHandle as NodeHandle, Nodes as Nodes
    from pyswarm.sdk.object_requests import ObjectRequests as ObjectRequests
    from pyswarm.sdk.objects import ObjectHandle as ObjectHandle, Objects as Objects
    from pyswarm.sdk.options import SwarmSettings as SwarmSettings
    from pyswarm.sdk.partitions import Partitions as Partitions
    from pyswarm.sdk.payloads import (
        ConfigHandle as ConfigHandle,
        Configs as Configs,
        SecretHandle as SecretHandle,
        Secrets as Secrets,
    )
    from pyswarm.sdk.rebalancing import Rebalanced as Rebalanced, rebalance as rebalance
    from pyswarm.sdk.recovery_plan import Recovery as Recovery
    from pyswarm.sdk.rescue import recover as recover
    from pyswarm.sdk.services import ServiceHandle as ServiceHandle, Services as Services
    from pyswarm.sdk.singletons import Singleton as Singleton
    from pyswarm.sdk.stacks import Stacks as Stacks
    from pyswarm.sdk.status import ManagerState as ManagerState, Status as Status
    from pyswarm.sdk.streams import Stream as Stream
    from pyswarm.sdk.swarm import (
        check as check,
        explain as explain,
        join_token as join_token,
        leave as leave,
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
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm.agent": "Executor",
            "pyswarm.invariants.state": "Violation",
            "pyswarm.ioutil.asyncio_host": "run_in_asyncio",
            "pyswarm.ioutil.observe": "Observer",
            "pyswarm.ipam": "IpamDriver",
            "pyswarm.model": "Availability Role Service ServiceOptions Swarm Task",
            "pyswarm.node.admission": "AdmissionFunction",
            "pyswarm.node.convergence_results": "Blocked Converged Failed Outcome Progress",
            "pyswarm.node.whatif": """
                AddService ChangeService Drain Hypothesis Lose Rebalance Remove Scale WhatIf
                hypotheses
            """,
            "pyswarm.orchestrator.autoscale": "Rule",
            "pyswarm.raft": "RaftConfig",
            "pyswarm.backups.policy": "BackupPolicy",
            "pyswarm.runtime.backup_info": "Backup",
            "pyswarm.runtime.bootstrap": """
                Prepare Settings StateDir checked_token init_swarm join new_swarm remotes reopen
                reopen_or_found settings
            """,
            "pyswarm.runtime.network": "Network",
            "pyswarm.runtime.recovery": "resuming",
            "pyswarm.runtime.tls": "TlsNetwork",
            "pyswarm.scheduler": "Explanation Filter FilterFunction Strategy",
            "pyswarm.sdk": """
                authority controllers events health_checks holds jobs locks partitions resolution
                scaling singletons swarm
            """,
            "pyswarm.sdk.addresses": "address",
            "pyswarm.sdk.autolock": "rotate_unlock_key unlock_key",
            "pyswarm.sdk.backends.child.supervisor": "ProcessSupervisor",
            "pyswarm.sdk.backends.local": "constructors",
            "pyswarm.sdk.backends.local.forming": "ReplicaStartup",
            "pyswarm.sdk.backends.local.member": "Member",
            "pyswarm.sdk.backends.local.startup": """
                Wait at_once entered running until_joined until_ready
            """,
            "pyswarm.sdk.credentials": "Credentials",
            "pyswarm.sdk.dashboard": "Dashboard",
            "pyswarm.sdk.events": "After Event EventKind Position",
            "pyswarm.sdk.health": "Health Problem",
            "pyswarm.sdk.jobs": "CompletedRun FunctionCaller",
            "pyswarm.sdk.locks": "Lease Locks",
            "pyswarm.sdk.logs": "TaskLine",
            "pyswarm.sdk.networks": "NetworkHandle Networks",
            "pyswarm.sdk.node_options": "JoinOptions NodeOptions OPTIONS",
            "pyswarm.sdk.nodes": "NodeHandle Nodes",
            "pyswarm.sdk.object_requests": "ObjectRequests",
            "pyswarm.sdk.objects": "ObjectHandle Objects",
            "pyswarm.sdk.options": "SwarmSettings",
            "pyswarm.sdk.partitions": "Partitions",
            "pyswarm.sdk.payloads": "ConfigHandle Configs SecretHandle Secrets",
            "pyswarm.sdk.rebalancing": "Rebalanced rebalance",
            "pyswarm.sdk.recovery_plan": "Recovery",
            "pyswarm.sdk.rescue": "recover",
            "pyswarm.sdk.services": "ServiceHandle Services",
            "pyswarm.sdk.singletons": "Singleton",
            "pyswarm.sdk.stacks": "Stacks",
            "pyswarm.sdk.status": "ManagerState Status",
            "pyswarm.sdk.streams": "Stream",
            "pyswarm.sdk.swarm": """
                check explain join_token leave own_node plan remove_plugin reschedule
                rotate_join_token swarm_object update wait_ready
            """,
            "pyswarm.sdk.tasks": "TaskHandle Tasks",
            "pyswarm.sdk.transactions": "ClusterTransaction transaction",
            "pyswarm.storage": "Storage",
        },
    )

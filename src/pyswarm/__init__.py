"""Docker Swarm mode as a Python library.

Start with :class:`Cluster`. Each name is imported on first use, so ``import pyswarm`` is fast and a
program loads only the parts that it needs.
"""

# To add a name, put it in the table and in the imports for type checkers. A class that no other
# public package exports also gets ``@exported_by("pyswarm")``.

from __future__ import annotations

from pyswarm import moved
from pyswarm._util.exports import on_first_use

TYPE_CHECKING = False  # importing ``typing`` would slow down every ``cluster.call``
if TYPE_CHECKING:
    from pyswarm._util.durations import Histogram as Histogram
    from pyswarm.backups.policy import BackupPolicy as BackupPolicy
    from pyswarm.cluster import Cluster as Cluster, run_in_asyncio as run_in_asyncio
    from pyswarm.daemon_client import Daemon as Daemon
    from pyswarm.docker.api.host_operations import (
        HostState as HostState,
        HostStatus as HostStatus,
        RemoteManager as RemoteManager,
    )
    from pyswarm.docker.registry.client import RegistryClient as RegistryClient
    from pyswarm.docker.registry.resolver import (
        ImageResolver as ImageResolver,
        ResolvedImage as ResolvedImage,
    )
    from pyswarm.errors import (
        AlreadyExists as AlreadyExists,
        Cancelled as Cancelled,
        Compacted as Compacted,
        DeadlineExceeded as DeadlineExceeded,
        DuplicateIdentity as DuplicateIdentity,
        FailedPrecondition as FailedPrecondition,
        ForeignPeer as ForeignPeer,
        Internal as Internal,
        InvalidArgument as InvalidArgument,
        LeaseLost as LeaseLost,
        Locked as Locked,
        NotFound as NotFound,
        NotStarted as NotStarted,
        OutOfSequence as OutOfSequence,
        PeerUnreachable as PeerUnreachable,
        PermissionDenied as PermissionDenied,
        RemoteError as RemoteError,
        ResourceExhausted as ResourceExhausted,
        SwarmError as SwarmError,
        TaskLost as TaskLost,
        Unauthenticated as Unauthenticated,
        Unavailable as Unavailable,
        UndecodableObject as UndecodableObject,
        Unimplemented as Unimplemented,
        UnknownKeyword as UnknownKeyword,
        WrongSecret as WrongSecret,
    )
    from pyswarm.executors import (
        CallableExecutor as CallableExecutor,
        Executor as Executor,
        ProcessExecutor as ProcessExecutor,
        TaskContext as TaskContext,
    )
    from pyswarm.executors.container import ContainerExecutor as ContainerExecutor
    from pyswarm.invariants.state import Violation as Violation
    from pyswarm.ioutil.observe import JsonFormatter as JsonFormatter, Observer as Observer
    from pyswarm.ioutil.startable import Startable as Startable
    from pyswarm.machine import Caller as Caller, Reason as Reason
    from pyswarm.model import (
        Availability as Availability,
        Config as Config,
        ConfigReference as ConfigReference,
        ConfigSpec as ConfigSpec,
        ContainerSpec as ContainerSpec,
        EndpointSpec as EndpointSpec,
        FailureAction as FailureAction,
        Global as Global,
        GlobalJob as GlobalJob,
        Grants as Grants,
        Healthcheck as Healthcheck,
        Limits as Limits,
        Mount as Mount,
        MountType as MountType,
        Network as Network,
        NetworkAttachmentConfig as NetworkAttachmentConfig,
        NetworkSpec as NetworkSpec,
        Node as Node,
        NodeSpec as NodeSpec,
        NodeState as NodeState,
        Placement as Placement,
        PortConfig as PortConfig,
        Preference as Preference,
        PublishMode as PublishMode,
        Replicated as Replicated,
        ReplicatedJob as ReplicatedJob,
        ResourceRequirements as ResourceRequirements,
        Resources as Resources,
        RestartCondition as RestartCondition,
        RestartPolicy as RestartPolicy,
        Role as Role,
        Secret as Secret,
        SecretReference as SecretReference,
        SecretSpec as SecretSpec,
        Service as Service,
        ServiceChanges as ServiceChanges,
        ServiceOptions as ServiceOptions,
        ServiceSpec as ServiceSpec,
        Swarm as Swarm,
        SwarmSpec as SwarmSpec,
        Task as Task,
        TaskSpec as TaskSpec,
        TaskState as TaskState,
        UpdateConfig as UpdateConfig,
        UpdateOrder as UpdateOrder,
        UpdateState as UpdateState,
        service_spec as service_spec,
    )
    from pyswarm.model.differences import Difference as Difference
    from pyswarm.model.kinds import kind as kind
    from pyswarm.node.admission import (
        AdmissionFunction as AdmissionFunction,
        AdmissionRequest as AdmissionRequest,
        SwarmView as SwarmView,
        admit as admit,
    )
    from pyswarm.node.convergence_results import (
        Blocked as Blocked,
        Converged as Converged,
        Failed as Failed,
        Outcome as Outcome,
        Progress as Progress,
    )
    from pyswarm.node.inputs import SessionBroken as SessionBroken
    from pyswarm.node.stack_diff import StackChange as StackChange, StackDiff as StackDiff
    from pyswarm.node.stacks import DeployedStack as DeployedStack
    from pyswarm.node.whatif import (
        AddService as AddService,
        ChangeService as ChangeService,
        Drain as Drain,
        Lose as Lose,
        Rebalance as Rebalance,
        Remove as Remove,
        Scale as Scale,
        WhatIf as WhatIf,
    )
    from pyswarm.orchestrator.autoscale import Load as Load, by_cpu as by_cpu
    from pyswarm.raft import RaftConfig as RaftConfig
    from pyswarm.raftnode.statemachine import StateMachine as StateMachine
    from pyswarm.runtime.backup_info import Backup as Backup
    from pyswarm.runtime.codec import (
        decode_message as decode_message,
        encode_message as encode_message,
    )
    from pyswarm.runtime.network import (
        MemoryNetwork as MemoryNetwork,
        Transport as Transport,
        TransportEndpoint as TransportEndpoint,
    )
    from pyswarm.runtime.secret_drivers import (
        DriverFunction as DriverFunction,
        DriverRequest as DriverRequest,
    )
    from pyswarm.runtime.task_usage import TaskUsage as TaskUsage
    from pyswarm.runtime.tls.external import (
        SigningFunction as SigningFunction,
        SigningRequest as SigningRequest,
    )
    from pyswarm.runtime.tls.forming import new_secret as new_secret
    from pyswarm.runtime.tls.network import TlsNetwork as TlsNetwork
    from pyswarm.scheduler import (
        BinPack as BinPack,
        Explanation as Explanation,
        Filter as Filter,
        Plan as Plan,
        Spread as Spread,
        Strategy as Strategy,
        plan as plan,
    )
    from pyswarm.sdk.authority import Rotation as Rotation, RotationProgress as RotationProgress
    from pyswarm.sdk.backends.local.restoring import restore as restore
    from pyswarm.sdk.controllers import (
        Controller as Controller,
        ControllerMetrics as ControllerMetrics,
        Requeue as Requeue,
    )
    from pyswarm.sdk.convergence import Chained as Chained
    from pyswarm.sdk.credentials import Credential as Credential, Credentials as Credentials
    from pyswarm.sdk.dashboard import Dashboard as Dashboard
    from pyswarm.sdk.events import Event as Event, Position as Position
    from pyswarm.sdk.handles import Collection as Collection, Handle as Handle
    from pyswarm.sdk.health import Health as Health, Problem as Problem
    from pyswarm.sdk.jobs import CompletedRun as CompletedRun, FunctionCaller as FunctionCaller
    from pyswarm.sdk.locks import Lease as Lease, Locks as Locks
    from pyswarm.sdk.logs import LogOptions as LogOptions, TaskLine as TaskLine
    from pyswarm.sdk.networks import NetworkHandle as NetworkHandle, Networks as Networks
    from pyswarm.sdk.node_options import JoinOptions as JoinOptions, NodeOptions as NodeOptions
    from pyswarm.sdk.nodes import NodeHandle as NodeHandle, Nodes as Nodes
    from pyswarm.sdk.object_cache import ObjectCache as ObjectCache
    from pyswarm.sdk.objects import (
        HeldObject as HeldObject,
        ObjectChange as ObjectChange,
        ObjectHandle as ObjectHandle,
        Objects as Objects,
    )
    from pyswarm.sdk.options import (
        ListFilters as ListFilters,
        NetworkFilters as NetworkFilters,
        NetworkOptions as NetworkOptions,
        NodeChanges as NodeChanges,
        NodeFilters as NodeFilters,
        ServiceFilters as ServiceFilters,
        SwarmSettings as SwarmSettings,
        TaskFilters as TaskFilters,
    )
    from pyswarm.sdk.partitions import Partitions as Partitions
    from pyswarm.sdk.payloads import (
        ConfigHandle as ConfigHandle,
        Configs as Configs,
        SecretHandle as SecretHandle,
        Secrets as Secrets,
    )
    from pyswarm.sdk.raft_status import Follower as Follower, LogStatus as LogStatus
    from pyswarm.sdk.rebalancing import Rebalanced as Rebalanced
    from pyswarm.sdk.recovery_plan import Recovery as Recovery
    from pyswarm.sdk.resolution import Resolved as Resolved
    from pyswarm.sdk.scaling import Autoscaler as Autoscaler
    from pyswarm.sdk.services import ServiceHandle as ServiceHandle, Services as Services
    from pyswarm.sdk.singletons import Singleton as Singleton
    from pyswarm.sdk.sources import PayloadReader as PayloadReader
    from pyswarm.sdk.stacks import (
        StackHandle as StackHandle,
        StackOutcome as StackOutcome,
        Stacks as Stacks,
    )
    from pyswarm.sdk.status import ManagerState as ManagerState, Status as Status
    from pyswarm.sdk.streams import Stream as Stream
    from pyswarm.sdk.tasks import TaskHandle as TaskHandle, Tasks as Tasks
    from pyswarm.sdk.transactions import (
        ClusterTransaction as ClusterTransaction,
        NetworkWrites as NetworkWrites,
        ObjectWrites as ObjectWrites,
        PayloadWrites as PayloadWrites,
        ServiceWrites as ServiceWrites,
    )
    from pyswarm.sdk.update_status import SlotStep as SlotStep, UpdateStep as UpdateStep
    from pyswarm.store.change import Change as Change
    from pyswarm.testing import LocalSwarm as LocalSwarm

_NAMES_BY_MODULE = {
    "pyswarm.cluster": "Cluster run_in_asyncio",
    "pyswarm.daemon_client": "Daemon",
    "pyswarm.docker.api.host_operations": "HostState HostStatus RemoteManager",
    "pyswarm.docker.registry.client": "RegistryClient",
    "pyswarm.docker.registry.resolver": "ImageResolver ResolvedImage",
    "pyswarm._util.durations": "Histogram",
    "pyswarm.errors": """
        AlreadyExists Cancelled Compacted DeadlineExceeded DuplicateIdentity FailedPrecondition
        ForeignPeer Internal InvalidArgument LeaseLost Locked NotFound NotStarted OutOfSequence
        PeerUnreachable PermissionDenied ResourceExhausted SwarmError Unauthenticated Unavailable
        UndecodableObject Unimplemented UnknownKeyword WrongSecret RemoteError TaskLost
    """,
    "pyswarm.executors": "CallableExecutor Executor ProcessExecutor TaskContext",
    "pyswarm.executors.container": "ContainerExecutor",
    "pyswarm.invariants.state": "Violation",
    "pyswarm.ioutil.observe": "JsonFormatter Observer",
    "pyswarm.ioutil.startable": "Startable",
    "pyswarm.machine": "Caller Reason",
    "pyswarm.model": """
        Availability Config ConfigReference ConfigSpec ContainerSpec EndpointSpec FailureAction
        Global GlobalJob Grants Healthcheck Limits Mount MountType Network NetworkAttachmentConfig
        NetworkSpec Node NodeSpec NodeState Placement PortConfig Preference PublishMode Replicated
        ReplicatedJob ResourceRequirements Resources RestartCondition RestartPolicy Role Secret
        SecretReference SecretSpec Service ServiceChanges ServiceOptions ServiceSpec Swarm SwarmSpec
        Task TaskSpec TaskState UpdateConfig UpdateOrder UpdateState service_spec
    """,
    "pyswarm.model.differences": "Difference",
    "pyswarm.model.kinds": "kind",
    "pyswarm.node.admission": "AdmissionFunction AdmissionRequest SwarmView admit",
    "pyswarm.node.convergence_results": "Blocked Converged Failed Outcome Progress",
    "pyswarm.node.inputs": "SessionBroken",
    "pyswarm.node.stack_diff": "StackChange StackDiff",
    "pyswarm.node.stacks": "DeployedStack",
    "pyswarm.node.whatif": "AddService ChangeService Drain Lose Rebalance Remove Scale WhatIf",
    "pyswarm.orchestrator.autoscale": "Load by_cpu",
    "pyswarm.raft": "RaftConfig",
    "pyswarm.raftnode.statemachine": "StateMachine",
    "pyswarm.backups.policy": "BackupPolicy",
    "pyswarm.sdk.backends.local.restoring": "restore",
    "pyswarm.runtime.backup_info": "Backup",
    "pyswarm.runtime.codec": "decode_message encode_message",
    "pyswarm.runtime.network": "MemoryNetwork Transport TransportEndpoint",
    "pyswarm.sdk.node_options": "JoinOptions NodeOptions",
    "pyswarm.runtime.secret_drivers": "DriverFunction DriverRequest",
    "pyswarm.runtime.tls.external": "SigningFunction SigningRequest",
    "pyswarm.runtime.tls.forming": "new_secret",
    "pyswarm.runtime.tls.network": "TlsNetwork",
    "pyswarm.runtime.task_usage": "TaskUsage",
    "pyswarm.scheduler": "BinPack Explanation Filter Plan Spread Strategy plan",
    "pyswarm.sdk.authority": "Rotation RotationProgress",
    "pyswarm.sdk.controllers": "Controller ControllerMetrics Requeue",
    "pyswarm.sdk.convergence": "Chained",
    "pyswarm.sdk.credentials": "Credential Credentials",
    "pyswarm.sdk.dashboard": "Dashboard",
    "pyswarm.sdk.events": "Event Position",
    "pyswarm.sdk.handles": "Collection Handle",
    "pyswarm.sdk.health": "Health Problem",
    "pyswarm.sdk.jobs": "CompletedRun FunctionCaller",
    "pyswarm.sdk.locks": "Lease Locks",
    "pyswarm.sdk.logs": "LogOptions TaskLine",
    "pyswarm.sdk.networks": "NetworkHandle Networks",
    "pyswarm.sdk.nodes": "NodeHandle Nodes",
    "pyswarm.sdk.object_cache": "ObjectCache",
    "pyswarm.sdk.objects": "HeldObject ObjectChange ObjectHandle Objects",
    "pyswarm.sdk.options": """
        ListFilters NetworkFilters NetworkOptions NodeChanges NodeFilters ServiceFilters
        SwarmSettings TaskFilters
    """,
    "pyswarm.sdk.payloads": "ConfigHandle Configs SecretHandle Secrets",
    "pyswarm.sdk.raft_status": "Follower LogStatus",
    "pyswarm.sdk.rebalancing": "Rebalanced",
    "pyswarm.sdk.recovery_plan": "Recovery",
    "pyswarm.sdk.resolution": "Resolved",
    "pyswarm.sdk.scaling": "Autoscaler",
    "pyswarm.sdk.services": "ServiceHandle Services",
    "pyswarm.sdk.sources": "PayloadReader",
    "pyswarm.sdk.partitions": "Partitions",
    "pyswarm.sdk.singletons": "Singleton",
    "pyswarm.sdk.stacks": "StackHandle StackOutcome Stacks",
    "pyswarm.sdk.status": "ManagerState Status",
    "pyswarm.sdk.streams": "Stream",
    "pyswarm.sdk.tasks": "TaskHandle Tasks",
    "pyswarm.sdk.transactions": """
        ClusterTransaction NetworkWrites ObjectWrites PayloadWrites ServiceWrites
    """,
    "pyswarm.sdk.update_status": "SlotStep UpdateStep",
    "pyswarm.store.change": "Change",
    "pyswarm.testing": "LocalSwarm",
}
moved.install()

__all__ = sorted([*" ".join(_NAMES_BY_MODULE.values()).split(), "__version__"])

if TYPE_CHECKING:
    __version__: str
else:
    # Hidden from type checkers: they would accept every misspelt name because of __getattr__.
    __getattr__ = on_first_use(__name__, {**_NAMES_BY_MODULE, "pyswarm.version": "__version__"})

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})

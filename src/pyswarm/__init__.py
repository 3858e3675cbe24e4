"""Docker Swarm mode as a Python library.

This module lists the public names and the module of each. Nothing is imported before it is used
(PEP 562), so ``import pyswarm`` is quick, and a program loads only the parts that it uses. To add a
name, put it into the table and into the imports that type checkers read.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm import moved

if TYPE_CHECKING:
    from pyswarm.agent import TaskContext as TaskContext
    from pyswarm.cluster import (
        AddService as AddService,
        Blocked as Blocked,
        ChangeService as ChangeService,
        Cluster as Cluster,
        Converged as Converged,
        Daemon as Daemon,
        Drain as Drain,
        Event as Event,
        Failed as Failed,
        Lose as Lose,
        Rebalance as Rebalance,
        Remove as Remove,
        Scale as Scale,
        Status as Status,
        WhatIf as WhatIf,
        by_cpu as by_cpu,
        run_in_asyncio as run_in_asyncio,
    )
    from pyswarm.errors import (
        AlreadyExists as AlreadyExists,
        Cancelled as Cancelled,
        Compacted as Compacted,
        DeadlineExceeded as DeadlineExceeded,
        FailedPrecondition as FailedPrecondition,
        Internal as Internal,
        InvalidArgument as InvalidArgument,
        Locked as Locked,
        NotFound as NotFound,
        OutOfSequence as OutOfSequence,
        PermissionDenied as PermissionDenied,
        ResourceExhausted as ResourceExhausted,
        SwarmError as SwarmError,
        Unauthenticated as Unauthenticated,
        Unavailable as Unavailable,
        Unimplemented as Unimplemented,
    )
    from pyswarm.executors import (
        CallableExecutor as CallableExecutor,
        ProcessExecutor as ProcessExecutor,
    )
    from pyswarm.executors.container import ContainerExecutor as ContainerExecutor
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
    from pyswarm.raft import RaftConfig as RaftConfig
    from pyswarm.runtime import MemoryNetwork as MemoryNetwork, TlsNetwork as TlsNetwork
    from pyswarm.scheduler import (
        BinPack as BinPack,
        Filter as Filter,
        Plan as Plan,
        Spread as Spread,
        Strategy as Strategy,
        plan as plan,
    )
    from pyswarm.testing import LocalSwarm as LocalSwarm

_NAMES_BY_MODULE = {
    "pyswarm.errors": """
        AlreadyExists Cancelled Compacted DeadlineExceeded FailedPrecondition Internal Locked
        InvalidArgument NotFound OutOfSequence PermissionDenied ResourceExhausted SwarmError
        Unauthenticated Unavailable Unimplemented
    """,
    "pyswarm.model": """
        Availability Config ConfigReference ConfigSpec ContainerSpec EndpointSpec
        FailureAction Global GlobalJob Healthcheck Limits Mount MountType Network
        NetworkAttachmentConfig NetworkSpec Node NodeSpec NodeState Placement PortConfig
        Preference PublishMode Replicated ReplicatedJob ResourceRequirements Resources
        RestartCondition RestartPolicy Role Secret SecretReference SecretSpec Service ServiceSpec
        Swarm SwarmSpec Task TaskSpec TaskState UpdateConfig UpdateOrder UpdateState service_spec
    """,
    "pyswarm.scheduler": "BinPack Filter Plan Spread Strategy plan",
    "pyswarm.runtime": "MemoryNetwork TlsNetwork",
    "pyswarm.executors.container": "ContainerExecutor",
    "pyswarm.executors": "CallableExecutor ProcessExecutor",
    "pyswarm.agent": "TaskContext",
    "pyswarm.raft": "RaftConfig",
    "pyswarm.cluster": """
        AddService Blocked ChangeService Cluster Converged Daemon Drain Event Failed Lose
        Rebalance Remove Scale Status WhatIf by_cpu run_in_asyncio
    """,
    "pyswarm.testing": "LocalSwarm",
}
moved.install()
_HOME = {name: module for module, names in _NAMES_BY_MODULE.items() for name in names.split()}

__all__ = sorted([*_HOME, "__version__"])

if TYPE_CHECKING:
    __version__: str
else:
    # Hidden from type checkers: they would accept every misspelt name because of __getattr__.

    def __getattr__(name: str) -> object:
        """Import the module of ``name`` on first use."""
        if name == "__version__":
            from pyswarm.version import version

            value: object = version()
        elif name in _HOME:
            from importlib import import_module

            value = getattr(import_module(_HOME[name]), name)
        else:
            return moved.released_names(__name__)(name)
        globals()[name] = value
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})

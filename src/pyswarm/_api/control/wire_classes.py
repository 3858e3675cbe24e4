"""The allowlist of classes that may be sent over the control socket, with their wire names.

Nothing else is decoded, so a client can only call constructors that check values. A name never
changes, even if its class moves or is renamed. A new field comes last, has a default, and is
declared with ``metadata=since(FORMAT)``, so that it is not sent to older clients.
"""

from enum import Enum
from functools import cache
from importlib import import_module

import attrs

from pyswarm.model import container, objects, resources, specs, states, trust, work

_VALUES_BY_MODULE = {
    "pyswarm.compose.stack": "ExportedStack External Stack",
    "pyswarm._core.docker_api.host_operations": "HostState HostStatus RemoteManager",
    "pyswarm._base.durations": "Histogram",
    "pyswarm._core.invariants.state": "Violation",
    "pyswarm._base.machine": "Caller Reason",
    "pyswarm.model.rules.differences": "Difference",
    "pyswarm.model.custom_objects.object_filter": "ObjectFilter",
    "pyswarm.model.requests": "Fence ObjectRead RequestScope",
    "pyswarm._core.node.queries.convergence_results": "Blocked Converged Failed Progress",
    "pyswarm._core.node.queries.stack_diff": "StackChange StackDiff",
    "pyswarm._core.node.handlers.stacks": "DeployedStack",
    "pyswarm._core.node.queries.whatif": """
        WhatIf AddService ChangeService Scale Remove Drain Lose Rebalance
    """,
    "pyswarm._runtime.backups.backup_info": "Backup",
    "pyswarm._runtime.task_usage": "TaskUsage",
    "pyswarm.scheduler.explain": "Candidate Explanation Rejected",
    "pyswarm.scheduler.rebalance": "Move",
    "pyswarm.scheduler.matching.shape": "GrantsNeed Level Needs PluginNeed TunnelNeed",
    "pyswarm._api.sdk.admin.authority": "RotationProgress",
    "pyswarm._api.sdk.admin.credentials": "Credential",
    "pyswarm._api.sdk.events": "Event Position",
    "pyswarm._api.sdk.admin.health": "Health Problem",
    "pyswarm._api.sdk.workloads.logs": "TaskLine",
    "pyswarm._api.sdk.admin.raft_status": "Follower LogStatus",
    "pyswarm._api.sdk.workloads.rebalancing": "Rebalanced",
    "pyswarm._api.sdk.admin.recovery_plan": "Recovery",
    "pyswarm._api.sdk.workloads.resolution": "Resolved",
    "pyswarm._api.sdk.workloads.stacks": "StackOutcome",
    "pyswarm._api.sdk.admin.status": "ManagerState Status",
    "pyswarm._api.sdk.workloads.update_status": "SlotStep UpdateStep",
}
"""Classes that are sent field by field. A client imports only the ones that it encounters."""

_MODULES = {name: module for module, names in _VALUES_BY_MODULE.items() for name in names.split()}
_RENAMED = {"Reason": "Because"}  # from the name of the class to its name on the socket
_VALUES = {_RENAMED.get(name, name): name for name in _MODULES}

MODEL: dict[str, type] = {
    cls.__name__: cls
    for module in (container, objects, resources, specs, states, trust, work)
    for cls in vars(module).values()
    if isinstance(cls, type) and (issubclass(cls, Enum) or attrs.has(cls))
    if cls.__name__ not in _MODULES
}
"""Classes that are sent in the form of the Raft log."""


@cache
def value_class(name: str) -> type:
    """Return the class that is sent field by field under ``name``. Raises ``KeyError``."""
    cls: type = getattr(import_module(_MODULES[_VALUES[name]]), _VALUES[name])
    return cls


def name_of(cls: type) -> str | None:
    """Return the name of a class on the socket, or None if it is not listed."""
    name = _RENAMED.get(cls.__name__, cls.__name__)
    is_listed = MODEL.get(name) is cls or (name in _VALUES and value_class(name) is cls)
    return name if is_listed else None

"""The typed keywords of the SDK: filters of ``list``, and the fields that methods can change.

Type checkers read them through ``**keywords: Unpack[…]``, and any other keyword is rejected at run
time. The keywords of services are in :mod:`pyswarm.model.keywords.build`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import TypeAlias, TypedDict, TypeVar

from pyswarm._base.exports import exported_by
from pyswarm.model import (
    Availability,
    IPAMOptions,
    LogDriver,
    Membership,
    NodeState,
    Role,
    TaskState,
)

T = TypeVar("T")

OneOf: TypeAlias = T | Iterable[T] | None
"""The value of a filter: one value, several alternatives, or None for no restriction."""


@exported_by("pyswarm")
class ListFilters(TypedDict, total=False):
    """The filters that every ``list`` method accepts. An object must match all of them."""

    id: OneOf[str]
    """A prefix of the id."""
    name: OneOf[str]
    """A prefix of the name."""
    label: OneOf[str] | Mapping[str, str]
    """``"KEY"``, ``"KEY=VALUE"``, a list of such alternatives, or a mapping of labels that must all
    be present with exactly these values. For a task these are its container labels, and for a node
    its engine labels. An empty list or mapping selects nothing."""


@exported_by("pyswarm")
class ServiceFilters(ListFilters, total=False):
    """The filters of ``services.list``."""

    mode: OneOf[str]
    """``"replicated"``, ``"global"``, ``"replicated-job"`` or ``"global-job"``."""


@exported_by("pyswarm")
class TaskFilters(ListFilters, total=False):
    """The filters of ``tasks.list``, ``service.tasks`` and ``node.tasks``."""

    service: OneOf[str]
    """The name or id of the task's service."""
    node: OneOf[str]
    """The name or id of the task's node, or ``"self"``."""
    slot: OneOf[int | str]
    """The number of the replica."""
    state: OneOf[TaskState | str]
    """The observed state, such as ``"running"`` or ``"failed"``."""
    desired_state: OneOf[TaskState | str]
    """``"running"`` or ``"accepted"`` for tasks that should run, ``"shutdown"`` for all other
    tasks."""


@exported_by("pyswarm")
class NodeFilters(ListFilters, total=False):
    """The filters of ``nodes.list``."""

    role: OneOf[Role | str]
    """``"manager"`` or ``"worker"``."""
    membership: OneOf[Membership | str]
    """``"accepted"`` or ``"pending"``."""
    availability: OneOf[Availability | str]
    """``"active"``, ``"pause"`` or ``"drain"``."""
    state: OneOf[NodeState | str]
    """``"ready"``, ``"down"``, ``"disconnected"`` or ``"unknown"``."""
    node_label: OneOf[str] | Mapping[str, str]
    """Like ``label``, for the labels that ``node.label`` sets."""


@exported_by("pyswarm")
class NetworkFilters(ListFilters, total=False):
    """The filters of ``networks.list``."""

    driver: OneOf[str]
    """The name of the network driver."""


@exported_by("pyswarm")
class NodeChanges(TypedDict, total=False):
    """The keywords of ``node.update``: the fields of ``NodeSpec``, and edits of its labels."""

    name: str
    """A free-form name. Listings of nodes show the host name instead."""
    labels: Mapping[str, str]
    """Replaces the labels, except for settings such as taints, whose keys begin with ``pyswarm.``.
    ``node.label`` sets and removes single labels, including those."""
    label_add: Mapping[str, str] | Sequence[str] | str
    """Labels to set: a mapping, or ``KEY=VALUE``."""
    label_rm: Mapping[str, str] | Sequence[str] | str
    """Labels to remove: ``KEY``, or ``KEY=VALUE``. A missing one raises ``NotFound``."""
    desired_role: Role | str
    """``"manager"`` or ``"worker"``."""
    membership: Membership | str
    """``"accepted"`` or ``"pending"``."""
    availability: Availability | str
    """``"active"``, ``"pause"`` or ``"drain"``."""


@exported_by("pyswarm")
class NetworkOptions(TypedDict, total=False):
    """The keywords of ``networks.create``: the fields of ``NetworkSpec``."""

    labels: Mapping[str, str]
    """Labels of the network."""
    driver: str
    """The network driver. The default is ``"overlay"``."""
    driver_options: Mapping[str, str]
    """Options of the driver, such as ``{"encrypted": ""}``."""
    ipv6: bool
    """Whether the network has IPv6 addresses."""
    internal: bool
    """Whether tasks are cut off from addresses outside the network."""
    attachable: bool
    """Whether stand-alone containers may attach to the network."""
    ingress: bool
    """Whether this is the network that carries published ports."""
    ipam: IPAMOptions
    """The subnets, if ``subnet``, ``gateway`` and ``ip_range`` are not enough."""
    config_from: str
    """The name of a network whose configuration is used."""


@exported_by("pyswarm")
class SwarmSettings(TypedDict, total=False):
    """The keywords of ``cluster.update``."""

    labels: Mapping[str, str]
    """Replaces the labels of the swarm."""
    task_history_retention_limit: int
    """How many tasks of each replica are kept. A negative number keeps all."""
    heartbeat_period: float | str | timedelta
    """The seconds between two heartbeats of a node, from 0.01 to 86,400 (a day). 0 selects the
    default of 5."""
    default_log_driver: LogDriver | None
    """The log driver of services that name none."""
    node_cert_expiry: float | str | timedelta
    """The seconds for which a node's certificate is valid."""
    autolock: bool
    """Whether a manager needs the unlock key to restart."""
    snapshot_interval: int
    """The number of log entries between two snapshots."""
    keep_old_snapshots: int
    """How many snapshots are kept beside the newest one."""
    log_entries_for_slow_followers: int
    """How many log entries are kept after a snapshot."""
    state_quota: int | str
    """The size beyond which the state cannot grow, in bytes or like ``"1GiB"``. It is at least
    1 MiB, and 512 MiB in a new swarm. See docs/reference/limits.md."""

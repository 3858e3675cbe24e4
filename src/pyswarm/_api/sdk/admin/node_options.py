"""The keyword arguments that all ways to start a node have in common."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import TypedDict

from pyswarm._api.sdk import core
from pyswarm._base.exports import exported_by


class SharedOptions(TypedDict, total=False):
    """The keywords of a node that ``LocalSwarm`` also accepts, for all of its nodes."""

    listen_addr: str | None
    """The address that a ``TlsNetwork`` listens on, by default port 2377 of all interfaces."""
    data_path_addr: str | None
    """The address for the traffic of overlay networks and the routing mesh, if it differs from
    the advertised address."""
    availability: core.Availability | str | None
    """Whether a new node takes tasks: ``"active"`` (the default), ``"pause"`` or ``"drain"``."""
    own_thread: bool
    """Run the node in a thread of its own under trio too. Under asyncio, the node always runs in
    its own thread."""
    tune_gc: bool | None
    """By default, the node raises the garbage collector's threshold while it runs, unless the
    program has chosen one. False leaves the collector alone. True, the default in a node's own
    process, also freezes long-lived objects, which shortens the pauses in large swarms."""
    observer: core.Observer | None
    """Receives the node's log events and measurements."""
    raft: core.RaftConfig | None
    """Overrides the timing of Raft."""
    strategy: core.Strategy | str | None
    """Ranks nodes for a task while this node leads: ``"spread"``, ``"binpack"``,
    ``"least-fragmentation"`` or an object."""
    filters: Sequence[core.Filter | core.FilterFunction] | None
    """Custom filters that exclude nodes for a task while this node leads."""
    admission: Sequence[core.AdmissionFunction] | None
    """Functions that validate or change each service spec, in order, while this node leads."""
    ipam: Mapping[str, core.IpamDriver] | None
    """Custom IPAM drivers, by the name that networks use for them."""
    secret_drivers: Mapping[str, core.DriverFunction] | None
    """Functions that supply the payloads of secrets and configs while this node leads, by the
    name that those give as their ``driver``."""


@exported_by("pyswarm")
class NodeOptions(SharedOptions, total=False):
    """The keywords of ``Cluster.init``, ``join``, ``open`` and ``open_or_init``.

    None always selects the default.
    """

    own_process: bool
    """Run the node in a child process, so that a busy application cannot delay it. The node gets
    a copy of each other option, so functions and classes in them must be importable."""
    python: str | os.PathLike[str] | None
    """The interpreter for ``own_process`` and for the default executor. The default is the one of
    this process, which a frozen application does not have."""
    network: core.Transport | None
    """Connects the nodes: a ``MemoryNetwork`` within one process, or a ``TlsNetwork`` between
    hosts. The default is a ``TlsNetwork`` if there is a ``listen_addr`` or an
    ``advertise_addr``."""
    executor: core.Executor | None
    """Runs the node's tasks. The default runs processes on Linux and macOS. Elsewhere, pass a
    ``CallableExecutor`` with the functions to run."""
    storage: core.Storage | None
    """A key-value store for the node's state, in place of a ``state_dir``."""
    backup: core.BackupPolicy | str | os.PathLike[str] | None
    """The location to which this node continuously backs up the swarm while it is the leader. If
    the node has no state, ``Cluster.form`` and ``open_or_init`` restore that backup. See
    docs/how-to/backups.md."""
    advertise_addr: str | None
    """The address at which other nodes reach this one. Without a ``listen_addr``, the node listens
    there if this host has the address."""
    publish_addr: str | None
    """The only address, or the interface, at which this node opens published ports. The host must
    have it. The node keeps it across restarts, until ``"0.0.0.0"`` restores the default."""
    name: str | None
    """The node's host name in the swarm."""
    labels: Mapping[str, str] | None
    """Labels that constraints see as ``engine.labels.*``."""


@exported_by("pyswarm")
class JoinOptions(NodeOptions, total=False):
    """The keywords of ``Cluster.join``."""

    state_dir: core.StateDir | None
    """The directory for the node's state. By default the state is kept in memory."""


OPTIONS: tuple[str, ...] = tuple(JoinOptions.__annotations__)
"""The names of these keywords."""

"""The operations that a handler can request from the runtime, by yielding one of these values.

The runtime answers with the value described here, or raises an error at the ``yield``. Operations
of the swarm raise a ``HostRefusal`` of :mod:`pyswarm._core.docker_api.host_operations` if the node
is in no swarm, a worker, or locked. An error of the managers that the handler does not catch gets
the prefix ``rpc error: …``; one raised by the handler, or by the query of a :class:`Read`, does
not.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, TypeAlias

import attrs

from pyswarm._base.machine import frozen
from pyswarm._base.steps import Steps
from pyswarm._core.docker_api.host_operations import InitSwarm, JoinSwarm, LeaveSwarm, UnlockSwarm
from pyswarm._core.docker_api.local import ContainerLogOptions
from pyswarm._core.docker_api.rendering import RenderCache
from pyswarm._core.store import Reader
from pyswarm.model import Service, ServiceSpec, SwarmSpec, Task
from pyswarm.model.engine import Command


def _by_version(service: Service) -> Callable[[Task, Reader], bool]:
    return lambda task, _: task.spec_version != service.spec_version


@frozen
class LiveState:
    """The state that is in memory only, not in the store; every query gets it."""

    node_id: str
    """This node."""
    leader_id: str = ""
    """The node id of the leader; "" without one."""
    no_leader: str = ""
    """Why there is no leader, in Docker's wording."""
    reachability: Mapping[str, str] = attrs.field(factory=dict)
    """``reachable``, ``unreachable`` or ``unknown``, by the manager's node id."""
    outdated: Callable[[Service], Callable[[Task, Reader], bool]] = _by_version
    """``outdated(service)(task, reader)``: whether a task differs from its service's current spec,
    by the orchestrator's rules. The number of replicas does not count."""
    rendered: RenderCache = attrs.field(factory=RenderCache, repr=False, eq=False)
    """A cache of objects' JSON."""


Query: TypeAlias = Callable[[Reader, LiveState], Any]
SteppedQuery: TypeAlias = Callable[[Reader, LiveState], Steps[Any]]


# -- operations of the swarm


@frozen
class Read:
    """Query the committed store: returns ``query(store, live)``.

    The read is linearizable, unless ``stale`` allows this manager's own state.
    """

    query: Query
    stale: bool = False


@frozen
class ReadInSteps:
    """Like :class:`Read`, for a query whose cost grows with the swarm. It returns
    :mod:`~pyswarm._base.steps`, which see one version of the store."""

    query: SteppedQuery
    stale: bool = False


@frozen
class Submit:
    """Apply a request of :mod:`pyswarm.model.requests`; returns its result."""

    body: Any


@frozen
class SealPayload:
    """Encrypt a payload for a request; returns a ``Sealed``."""

    data: bytes = attrs.field(repr=False)


@frozen
class OpenSealed:
    """Decrypt the payload of a config; returns bytes."""

    sealed: Any


@frozen
class CheckDriver:
    """Check that this manager has the secret driver of this name. Raises ``NotFound``."""

    name: str


@frozen
class PrepareSpec:
    """Encrypt the registry credentials of a service's spec. Returns the new spec."""

    spec: ServiceSpec
    current: ServiceSpec | None = None
    auth: str = attrs.field(default="", repr=False)
    """The X-Registry-Auth header; "" for none."""


@frozen
class ListWarnings:
    """Return the warnings about the settings of a service that will not have their effect."""

    spec: ServiceSpec


@frozen
class ChangeSwarm:
    """Change settings and rotate the named keys. Returns the swarm object when this is done."""

    version: int
    spec: SwarmSpec
    rotate_worker_token: bool = False
    rotate_manager_token: bool = False
    rotate_unlock_key: bool = False


@frozen
class ShowUnlockKey:
    """Returns the unlock key as a string; "" without autolock."""


@frozen
class FollowCommits:
    """A stream of the store's ``Commit`` values, as the source of a ``Streamed``.

    It begins with the commits since ``since`` (cluster time; None: only new ones), as far as the
    history has them, and ends after ``until`` (None: never). On a worker it is empty.
    """

    kinds: Collection[str]
    since: float | None = None
    until: float | None = None


@frozen(kw_only=True)
class ReadLogs:
    """The log lines of tasks on any node, as the source of a ``Streamed``: lists of values with
    ``stream``, ``time``, ``data``, ``task_id``, ``service_id`` and ``node_id``.

    It raises nothing. If some lines could not be read, the stream ends with a :class:`LogsMissing`.
    """

    tasks: Callable[[Reader], Iterable[Task]]
    """Returns the tasks to read; called again while following, until it raises ``NotFound``."""
    task_id: str = ""
    """The id of the task, if there is only one."""
    options: ContainerLogOptions


@frozen
class LogsMissing:
    """The end of a log stream from which some lines are missing."""

    reason: str


# -- operations of this node, in a swarm or not


@frozen
class ListContainers:
    """Returns the ``Containers`` of this node."""


@frozen
class ListAttachedNetworks:
    """Returns the ``AttachedNetworks`` of this node."""


@frozen
class SignalTask:
    """Send a task the signal of this name, or kill it if the name is empty."""

    task_id: str
    signal: str


@frozen
class StopTask:
    """Stop a task, and kill it after ``seconds`` (None: its own grace period)."""

    task_id: str
    seconds: float | None


@frozen
class RemoveContainer:
    """Kill a task if it runs, and stop listing it as a container."""

    task_id: str


@frozen
class ListProcesses:
    """Returns the ``ProcessListing`` of a task."""

    task_id: str
    ps_arguments: str


@frozen
class ListImages:
    """Returns the executor's ``Image`` values by name."""


@frozen
class ListLocalVolumes:
    """Returns the executor's ``Volume`` values."""


@frozen
class CreateLocalVolume:
    """Create a volume, with a random name if ``name`` is empty; returns the ``Volume``."""

    name: str
    labels: Mapping[str, str]
    driver_options: Mapping[str, str]


@frozen
class RemoveLocalVolume:
    """Remove a volume of the executor."""

    name: str


@frozen
class CreateExec:
    """Create a command within a task; returns the id of its ``Exec``."""

    task_id: str
    container_id: str
    command: Command


@frozen
class ShowExec:
    """Returns the ``Exec`` with this id, or None."""

    exec_id: str


@frozen
class StartExec:
    """Start a command without a stream; returns once it has begun."""

    exec_id: str


@frozen
class ResizeExec:
    """Change the size of a command's terminal."""

    exec_id: str
    rows: int
    columns: int


LocalOperation: TypeAlias = (
    ListContainers
    | ListAttachedNetworks
    | SignalTask
    | StopTask
    | RemoveContainer
    | ListProcesses
    | ListImages
    | ListLocalVolumes
    | CreateLocalVolume
    | RemoveLocalVolume
    | CreateExec
    | ShowExec
    | StartExec
    | ResizeExec
)
"""An operation of this node's executor, with the values of :mod:`.local`."""


@frozen
class ReadLocalLogs:
    """The log lines of one task on this node, as the source of a ``Streamed``."""

    task_id: str
    options: ContainerLogOptions


@frozen
class WatchUsage:
    """The resource usage of a task on this node until its end, as the source of a ``Streamed``:
    pairs of the previous ``UsageSample``, taken a second before, and the current one."""

    task_id: str
    once: bool = False
    """Return only one pair."""
    is_primed: bool = False
    """Take a sample before the first pair, which takes a second. Otherwise the first has None."""


@frozen
class RunExec:
    """Run a command that was created within a task on this node, as the source of a ``Streamed``:
    values with ``stream`` and ``data``. It starts with the stream, and reads what the client sends.
    If it cannot start, the reason appears as its output."""

    exec_id: str
    size: tuple[int, int] = (0, 0)
    """Rows and columns of its terminal, which replace the size that the command was created
    with."""


@frozen
class WaitForExit:
    """The exit code of a task on this node, as the source of a ``Streamed``, when it has ended."""

    task_id: str


# -- operations of the host


@frozen
class ResolveImage:
    """Look an image up in its registry; returns a ``ResolvedImage``."""

    image: str
    auth: str = attrs.field(default="", repr=False)


@frozen
class LogIn:
    """Check credentials at a registry; returns an identity token, or ""."""

    server: str
    """Host and port of the registry; "" for Docker Hub."""
    auth: str = attrs.field(repr=False)
    """In the form of the X-Registry-Auth header."""


@frozen
class ShowHostStatus:
    """Returns the ``HostStatus``."""


@frozen
class ShowHostInfo:
    """Returns the ``HostInfo``."""


HostOperation: TypeAlias = (
    InitSwarm | JoinSwarm | LeaveSwarm | UnlockSwarm | ShowHostStatus | ShowHostInfo
)
"""An operation of this host, in a swarm or not."""

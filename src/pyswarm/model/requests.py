"""The requests that change the swarm, as values: one class for each command.

A request contains everything that it needs from outside (a sealed payload, new tokens and keys, a
resolved digest), so that deciding it never waits. Missing ids are drawn by the leader. ``version``
is the version of the object that the caller has read; if the object has changed since, the request
is refused as out of sequence.

Requests of the second half come from the managers themselves, not from users.
"""

from __future__ import annotations

import attrs

from pyswarm.model.identity import Identity
from pyswarm.model.labels import Labels, no_labels
from pyswarm.model.objects import Certificate, NodeDescription, RootCAState, Sealed, TaskStatus
from pyswarm.model.specs import (
    ConfigSpec,
    ExtensionSpec,
    NetworkSpec,
    NodeSpec,
    ResourceSpec,
    SecretSpec,
    ServiceSpec,
    SwarmSpec,
    VolumeSpec,
)
from pyswarm.model.states import Availability, NodeState
from pyswarm.model.value import since, value


@value
@attrs.frozen(weakref_slot=False)
class CreateService:
    """Create a service. Its first tasks wait for ``after``: (name of a service, condition)."""

    spec: ServiceSpec
    id: str = ""
    after: tuple[tuple[str, str], ...] = attrs.field(default=(), metadata=since(2))


@value
@attrs.frozen(weakref_slot=False)
class UpdateService:
    """Change a service. ``rollback`` returns to the previous spec, ``resume`` lets a paused update
    continue; both ignore ``spec``."""

    service_id: str
    version: int
    spec: ServiceSpec | None = None
    rollback: bool = False
    resume: bool = attrs.field(default=False, metadata=since(2))
    reason: str = attrs.field(default="", metadata=since(2))
    """The reason of a program that changes only the number of replicas. Such a change does not
    disturb an update, and a rollback does not undo it."""


@value
@attrs.frozen(weakref_slot=False)
class RemoveService:
    service_id: str


@value
@attrs.frozen(weakref_slot=False)
class CreateNetwork:
    spec: NetworkSpec
    id: str = ""


@value
@attrs.frozen(weakref_slot=False)
class RemoveNetwork:
    id: str


@value
@attrs.frozen(weakref_slot=False)
class CreateSecret:
    """Create a secret. The size of ``payload`` must be checked before it is sealed; it is None with
    a secret driver."""

    spec: SecretSpec
    payload: Sealed | None = None
    id: str = ""
    version_of: str = attrs.field(default="", metadata=since(2))
    """The name that stack files use for the secret, if another version of it has that name."""


@value
@attrs.frozen(weakref_slot=False)
class UpdateSecret:
    """Change a secret's labels. Its name can only become its ``version_of``; a secret that has this
    name gets the old one in exchange."""

    id: str
    version: int
    labels: Labels = no_labels
    name: str = attrs.field(default="", metadata=since(2))
    """The new name; "" keeps the present one."""


@value
@attrs.frozen(weakref_slot=False)
class RemoveSecret:
    id: str


@value
@attrs.frozen(weakref_slot=False)
class CreateConfig:
    spec: ConfigSpec
    payload: Sealed | None = None
    id: str = ""
    version_of: str = attrs.field(default="", metadata=since(2))


@value
@attrs.frozen(weakref_slot=False)
class UpdateConfig_:
    """As :class:`UpdateSecret`. (``UpdateConfig`` has the settings of rolling updates.)"""

    id: str
    version: int
    labels: Labels = no_labels
    name: str = attrs.field(default="", metadata=since(2))


@value
@attrs.frozen(weakref_slot=False)
class RemoveConfig:
    id: str


@value
@attrs.frozen(weakref_slot=False)
class CreateVolume:
    spec: VolumeSpec
    id: str = ""


@value
@attrs.frozen(weakref_slot=False)
class UpdateVolume:
    id: str
    version: int
    spec: VolumeSpec


@value
@attrs.frozen(weakref_slot=False)
class RemoveVolume:
    id: str
    force: bool = False


@value
@attrs.frozen(weakref_slot=False)
class CreateExtension:
    spec: ExtensionSpec
    id: str = ""


@value
@attrs.frozen(weakref_slot=False)
class RemoveExtension:
    id: str


@value
@attrs.frozen(weakref_slot=False)
class CreateResource:
    spec: ResourceSpec
    id: str = ""


@value
@attrs.frozen(weakref_slot=False)
class UpdateResource:
    id: str
    version: int
    spec: ResourceSpec


@value
@attrs.frozen(weakref_slot=False)
class RemoveResource:
    id: str


@value
@attrs.frozen(weakref_slot=False)
class CreateObject:
    """Create an object of an application's own kind; ``payload`` is its spec as JSON."""

    kind: str = attrs.field(default="", metadata=since(3))
    name: str = attrs.field(default="", metadata=since(3))
    payload: bytes = attrs.field(default=b"", repr=False, metadata=since(3))
    labels: Labels = attrs.field(default=no_labels, metadata=since(3))


@value
@attrs.frozen(weakref_slot=False)
class UpdateObject:
    """Replace the spec and labels of an object, if it still has this ``generation``."""

    id: str = attrs.field(default="", metadata=since(3))
    generation: int = attrs.field(default=0, metadata=since(3))
    payload: bytes = attrs.field(default=b"", repr=False, metadata=since(3))
    labels: Labels = attrs.field(default=no_labels, metadata=since(3))


@value
@attrs.frozen(weakref_slot=False)
class RemoveObject:
    """Remove an object that has this ``generation`` (0: any). ``force`` skips its finalizer."""

    id: str = attrs.field(default="", metadata=since(3))
    generation: int = attrs.field(default=0, metadata=since(3))
    force: bool = attrs.field(default=False, metadata=since(3))


@value
@attrs.frozen(weakref_slot=False)
class SetFinalizer:
    """Set whether removed objects of a kind wait for their controller."""

    kind: str = attrs.field(default="", metadata=since(3))
    enabled: bool = attrs.field(default=False, metadata=since(3))


@value
@attrs.frozen(weakref_slot=False)
class RecordOutcomes:
    """Store the results of a controller's calls, as (id, observed generation, status, error)."""

    outcomes: tuple[tuple[str, int, bytes, str], ...] = attrs.field(default=(), metadata=since(3))


@value
@attrs.frozen(weakref_slot=False)
class UpdateNode:
    node_id: str
    version: int
    spec: NodeSpec


@value
@attrs.frozen(weakref_slot=False)
class RemoveNode:
    """``force`` removes a node even if it is not down."""

    node_id: str
    force: bool = False


@value
@attrs.frozen(weakref_slot=False)
class UpdateSwarm:
    """New settings, and new tokens and keys to rotate to ("" or None keeps the current one)."""

    version: int
    spec: SwarmSpec
    rotate_worker_token: str = attrs.field(default="", repr=False)
    rotate_manager_token: str = attrs.field(default="", repr=False)
    rotate_unlock_key: bytes | None = attrs.field(default=None, repr=False)
    root_ca: RootCAState | None = attrs.field(default=None, repr=False)
    reschedule: bool = attrs.field(default=False, metadata=since(3))


@value
@attrs.frozen(weakref_slot=False)
class RemoveTask:
    task_id: str


@value
@attrs.frozen(weakref_slot=False)
class MoveTasks:
    """Move tasks, as (task id, node id). Those that can no longer move are left out."""

    moves: tuple[tuple[str, str], ...] = attrs.field(default=(), metadata=since(2))


@value
@attrs.frozen(weakref_slot=False)
class JoinNode:
    """Add a node to the swarm; its join token decides the role."""

    token: str = attrs.field(repr=False)
    node_id: str = ""
    addr: str = ""
    description: NodeDescription | None = None
    availability: Availability = Availability.ACTIVE
    certificate: Certificate | None = None


@value
@attrs.frozen(weakref_slot=False)
class LeaveNode:
    """Remove the calling node from the swarm. For a manager this needs ``force``."""

    node_id: str
    force: bool = False


@value
@attrs.frozen(weakref_slot=False)
class AcquireLock:
    """Take the lock ``name``. If it is held, join its queue, or fail unless ``wait`` is set.

    The caller draws ``id``, so that it can withdraw even if it never gets an answer.
    """

    id: str = attrs.field(default="", metadata=since(3))
    name: str = attrs.field(default="", metadata=since(3))
    ttl: float = attrs.field(default=0.0, metadata=since(3))
    node_id: str = attrs.field(default="", metadata=since(3))
    pid: int = attrs.field(default=0, metadata=since(3))
    wait: bool = attrs.field(default=True, metadata=since(3))


@value
@attrs.frozen(weakref_slot=False)
class RenewLock:
    id: str = attrs.field(default="", metadata=since(3))


@value
@attrs.frozen(weakref_slot=False)
class ReleaseLock:
    """Release a lock, or leave its queue. ``error`` is the exception that ended a singleton."""

    id: str = attrs.field(default="", metadata=since(3))
    error: str = attrs.field(default="", metadata=since(3))


Step = (
    CreateNetwork
    | RemoveNetwork
    | CreateSecret
    | UpdateSecret
    | RemoveSecret
    | CreateConfig
    | UpdateConfig_
    | RemoveConfig
    | CreateService
    | UpdateService
    | RemoveService
    | CreateObject
    | UpdateObject
    | RemoveObject
)


@value
@attrs.frozen(weakref_slot=False)
class Together:
    """Several requests that are applied in order, in one turn: all of them, or none.

    A service may refer to secrets and configs that an earlier step creates: a reference without an
    id is resolved by name.
    """

    steps: tuple[Step, ...] = attrs.field(default=(), metadata=since(2))
    stack: str = attrs.field(default="", metadata=since(2))
    """If set, the steps are a deployment of this stack, and those in ``back`` undo them."""
    back: tuple[Step, ...] = attrs.field(default=(), metadata=since(2))
    expect: tuple[tuple[str, str, int], ...] = attrs.field(default=(), metadata=since(3))
    """Objects that must be unchanged before the first step, as (kind, id, version)."""


# -- requests of the managers themselves


@value
@attrs.frozen(weakref_slot=False)
class RegisterNode:
    """An agent opened a session: its description and address."""

    node_id: str
    description: NodeDescription
    addr: str = ""
    session: str = ""


@value
@attrs.frozen(weakref_slot=False)
class RecordStatuses:
    """Task statuses reported by an agent, as (task id, status), the latest of each task."""

    node_id: str
    statuses: tuple[tuple[str, TaskStatus], ...] = ()
    applied_by: str = ""


@value
@attrs.frozen(weakref_slot=False)
class SetNodeStates:
    """Node states that the leader observed, as (node id, state, message)."""

    states: tuple[tuple[str, NodeState, str], ...] = ()


UserBody = (
    CreateService
    | UpdateService
    | RemoveService
    | CreateNetwork
    | RemoveNetwork
    | CreateSecret
    | UpdateSecret
    | RemoveSecret
    | CreateConfig
    | UpdateConfig_
    | RemoveConfig
    | CreateVolume
    | UpdateVolume
    | RemoveVolume
    | CreateExtension
    | RemoveExtension
    | CreateResource
    | UpdateResource
    | RemoveResource
    | CreateObject
    | UpdateObject
    | RemoveObject
    | SetFinalizer
    | RecordOutcomes
    | UpdateNode
    | RemoveNode
    | UpdateSwarm
    | RemoveTask
    | MoveTasks
    | JoinNode
    | LeaveNode
    | Together
    | AcquireLock
    | RenewLock
    | ReleaseLock
)
InternalBody = RegisterNode | RecordStatuses | SetNodeStates
Body = UserBody | InternalBody


@value
@attrs.frozen(weakref_slot=False)
class Fence:
    """The condition that the lock ``name`` is still held under ``token``."""

    name: str
    token: int


@value
@attrs.frozen(weakref_slot=False)
class RequestScope:
    """What applies to every request of a ``lease.cluster``: the ``fences`` that must hold in its
    turn, and the ``owner`` of the objects that it creates."""

    fences: tuple[Fence, ...] = ()
    owner: str = ""


@value
@attrs.frozen(weakref_slot=False)
class Request:
    """A command with its id, which a retry repeats, and its caller (None: this process)."""

    id: str
    body: Body
    identity: Identity | None = None
    scope: RequestScope | None = attrs.field(default=None, metadata=since(3))

"""The objects in the store: immutable, each with the version of its last commit.

``version`` is the log index of that commit. ``created_at`` and ``updated_at`` are cluster time in
seconds since the Unix epoch. Every change creates a new object.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from pyswarm.model.labels import Labels, no_labels
from pyswarm.model.progress import JobStatus as JobStatus, UpdateStatus as UpdateStatus
from pyswarm.model.resources import GenericResource, Platform, Resources
from pyswarm.model.serializable import Serializable
from pyswarm.model.specs import (
    ConfigSpec,
    EndpointSpec,
    ExtensionSpec,
    IPAMConfig,
    LogDriver,
    NetworkSpec,
    NodeSpec,
    PortConfig,
    ResourceSpec,
    SecretSpec,
    ServiceSpec,
    SwarmSpec,
    TaskSpec,
    VolumeSpec,
)
from pyswarm.model.states import NodeState, Role, TaskOrigin, TaskState
from pyswarm.model.trust import (
    Certificate as Certificate,
    RevokedCertificate as RevokedCertificate,
    RootCAState as RootCAState,
    RootRotation as RootRotation,
    TLSInfo as TLSInfo,
)
from pyswarm.model.value import since, trusted_value, value

UNHEALTHY = "unhealthy"
"""The status message of a running task that failed its health check and is being stopped."""

UNHEALTHY_REASON = "dockerexec: unhealthy container"
"""The error of a task that was ended because it was unhealthy."""

NO_READING = "configured logging driver does not support reading"
"""The error for reading the log of a task whose log driver keeps none."""


@value
@attrs.frozen(weakref_slot=False)
class Sealed:
    """An encrypted payload, as in store, log and snapshots.

    ``digest`` is keyed: payloads that are equal under one key have equal digests. ``length`` is
    that of the plain payload in bytes.
    """

    key_id: int
    nonce: bytes = attrs.field(repr=False)
    ciphertext: bytes = attrs.field(repr=False)
    length: int
    digest: bytes = attrs.field(repr=False)


@value
@attrs.frozen(weakref_slot=False)
class NetworkAttachment:
    """A network of a task, and the task's addresses in it, with the network's prefix length."""

    network_id: str
    addresses: tuple[str, ...] = ()
    aliases: tuple[str, ...] = ()


@value
@attrs.frozen(weakref_slot=False)
class VirtualIP:
    """A service's address in a network, as CIDR; "" in a node-local network such as ``host``."""

    network_id: str
    address: str


@value
@attrs.frozen(weakref_slot=False)
class Endpoint:
    """Allocated ports and virtual IPs, and the endpoint spec that they were allocated for."""

    spec: EndpointSpec = EndpointSpec()
    ports: tuple[PortConfig, ...] = ()
    virtual_ips: tuple[VirtualIP, ...] = ()


@value
@attrs.frozen(weakref_slot=False)
class Service(Serializable):
    """A service: its current spec, the previous one for a rollback, and the state of both."""

    id: str
    spec: ServiceSpec
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec_version: int = 0
    previous_spec: ServiceSpec | None = None
    previous_spec_version: int = 0
    endpoint: Endpoint | None = None
    update_status: UpdateStatus | None = None
    job_status: JobStatus | None = None
    pending_delete: bool = False
    spec_written: int = 0
    """The version at which the current spec was written, by a user or a rollback. A caller that has
    read this version or a later one knows the spec."""
    after: tuple[tuple[str, str], ...] = attrs.field(default=(), metadata=since(2))
    """The conditions for its first tasks: (id of a service, ``started``, ``healthy`` or
    ``completed``). Empty once the tasks may start."""
    placement_format: int = attrs.field(default=1, metadata=since(2))
    """The format that a manager must know to place its tasks: an older one would ignore some of
    the constraints, and cannot read this field."""
    set_aside: str = attrs.field(default="", metadata=since(3))
    """The error for which the leader has stopped managing this service; "" normally. Its tasks keep
    running, but are not started, updated or restarted. The leader tries again when the service is
    updated, and every few minutes."""
    slot_nodes: tuple[str, ...] = attrs.field(default=(), metadata=since(3))
    """For a sticky service, the id of the node that each slot returns to, from slot 1 on."""
    owner: str = attrs.field(default="", metadata=since(3))
    """The id of the object whose controller created this one, and with which it is removed."""


@value
@attrs.frozen(weakref_slot=False)
class TaskStatus(Serializable):
    """The observed state of a task."""

    state: TaskState
    message: str = ""
    err: str = ""
    at: float = 0.0
    container_id: str = ""
    pid: int = 0
    exit_code: int = 0
    ports: tuple[PortConfig, ...] = ()


@value
@attrs.frozen(weakref_slot=False)
class Failure:
    """A failure of a task on a node, at the cluster time ``at``."""

    task_id: str
    node_id: str
    at: float


@value
@attrs.frozen(weakref_slot=False)
class KeptRoom:
    """The resources and host ports that a slot's earlier task ``task_id`` held on a node."""

    task_id: str
    node_id: str
    reservations: Resources = Resources()
    assigned_generic: tuple[GenericResource, ...] = ()
    ports: tuple[PortConfig, ...] = ()


@trusted_value
@attrs.frozen(weakref_slot=False)
class Task(Serializable):
    """One instance of a replica (a slot). The fields are flat because tasks are many and change
    often.

    ``slot`` counts from 1; it is 0 for a global service, whose slots are nodes. ``start_after`` is
    the cluster time before which a READY task must not start (restart delay). ``replaces`` is the
    task that must stop first. ``running_at`` is when the task was first observed running,
    ``applied_at`` when a manager last recorded its status.
    """

    id: str
    service_id: str
    spec: TaskSpec
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec_version: int = 0
    slot: int = 0
    node_id: str = ""
    desired_state: TaskState = TaskState.RUNNING
    state: TaskState = TaskState.NEW
    message: str = ""
    err: str = ""
    status_at: float = 0.0
    applied_at: float = 0.0
    applied_by: str = ""
    container_id: str = ""
    pid: int = 0
    exit_code: int = 0
    port_status: tuple[PortConfig, ...] = ()
    running_at: float = 0.0
    start_after: float = 0.0
    replaces: str = ""
    origin: TaskOrigin = TaskOrigin.CREATED
    service_name: str = ""
    service_labels: Labels = no_labels
    networks: tuple[NetworkAttachment, ...] = ()
    endpoint: Endpoint | None = None
    log_driver: LogDriver | None = None
    assigned_generic: tuple[GenericResource, ...] = ()
    job_iteration: int | None = None
    volumes: tuple[str, ...] = ()
    failures: tuple[Failure, ...] = attrs.field(default=(), metadata=since(2))
    """Recent failures in this slot, for the scheduler: the tasks themselves may be deleted."""
    failed_before: int = attrs.field(default=0, metadata=since(2))
    """How many tasks of this slot failed in a row before this one."""
    takes_over: str = attrs.field(default="", metadata=since(2))
    """The task that keeps running until this one runs."""
    move_to: str = attrs.field(default="", metadata=since(2))
    """The node to which a rebalance moves the task."""
    queued_at: float = attrs.field(default=0.0, metadata=since(4))
    """When the slot first asked for room, if this task replaces another one; otherwise 0."""
    kept_room: KeptRoom | None = attrs.field(default=None, metadata=since(4))
    """The room that the slot keeps until this task has a node."""
    reserved_on: str = attrs.field(default="", metadata=since(4))
    """The node on which the scheduler has reserved room for this task, which still waits."""

    @property
    def name(self) -> str:
        """``service.slot.id``, or ``service.node.id`` for a global service. The network attachment
        of a stand-alone container has the container's name."""
        if self.spec.attachment is not None:
            return next((name for one in self.spec.networks for name in one.aliases), self.id)
        return f"{self.service_name}.{self.slot or self.node_id}.{self.id}"

    @property
    def takes_traffic(self) -> bool:
        """Whether to send connections to the task: it runs, should run, and is healthy."""
        return (
            self.state is TaskState.RUNNING
            and self.desired_state < TaskState.SHUTDOWN
            and self.message != UNHEALTHY
        )

    @property
    def keeps_log(self) -> bool:
        """Whether its output can be read."""
        driver = self.log_driver or self.spec.log_driver
        return driver is None or driver.name != "none"

    @property
    def status(self) -> TaskStatus:
        """The observed state as one value."""
        return TaskStatus(
            self.state,
            self.message,
            self.err,
            self.status_at,
            self.container_id,
            self.pid,
            self.exit_code,
            self.port_status,
        )


@value
@attrs.frozen(weakref_slot=False)
class Plugin:
    """A plugin of an engine; ``type`` is Volume, Network or Log."""

    type: str
    name: str


@value
@attrs.frozen(weakref_slot=False)
class CSINode:
    """A CSI plugin on a node: the plugin's id for the node, the limit of volumes (0: none), and the
    node's topology as segments by key."""

    plugin: str
    node_id: str = ""
    max_volumes: int = 0
    topology: Labels = no_labels


@value
@attrs.frozen(weakref_slot=False)
class NodeDescription:
    """A node's report about itself."""

    hostname: str = ""
    platform: Platform = Platform()
    resources: Resources = Resources()
    engine_version: str = ""
    engine_labels: Labels = no_labels
    plugins: tuple[Plugin, ...] = ()
    tls: TLSInfo | None = None
    fips: bool = False
    csi: tuple[CSINode, ...] = ()
    data_path_addr: str = ""
    """The node's address for network traffic between tasks; "" for its advertised address."""


@value
@attrs.frozen(weakref_slot=False)
class ManagerStatus:
    """A manager as a Raft member. Leadership and reachability are added to answers only."""

    member_id: int
    addr: str = ""
    epoch: int = 0
    is_voter: bool = attrs.field(default=True, metadata=since(4))
    """False for a spare replica of ``Cluster.form``, which has the swarm's state but no vote."""


@value
@attrs.frozen(weakref_slot=False)
class Node(Serializable):
    """A node. ``role`` is the observed role, ``spec.desired_role`` the one that users want."""

    id: str
    spec: NodeSpec = NodeSpec()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    role: Role = Role.WORKER
    description: NodeDescription | None = None
    state: NodeState = NodeState.UNKNOWN
    message: str = ""
    addr: str = ""
    manager: ManagerStatus | None = None
    certificate: Certificate | None = None
    attachments: tuple[NetworkAttachment, ...] = ()
    down_at: float = 0.0
    left_seat: bool = False
    """Whether this manager has left the swarm and the Raft group. As in Docker, it is listed as an
    unreachable manager until it is demoted."""

    @property
    def hostname(self) -> str:
        return self.description.hostname if self.description else ""

    @property
    def wants_seat(self) -> bool:
        """Whether the node should be a Raft member: its desired role is manager, and it has not
        left."""
        return self.spec.desired_role is Role.MANAGER and not self.left_seat


VXLAN_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
"""Driver option, and key of the driver state: an overlay's VXLAN ids, one for each subnet."""

LOCAL_DRIVERS = ("bridge", "host", "macvlan", "ipvlan", "null", "none")  # see Network.is_node_local

PREDEFINED_LABEL = "com.docker.swarm.predefined"
"""Marks the node-local networks ``bridge`` and ``host`` that every swarm has."""

ENCRYPTED_OPTION = "encrypted"
"""Driver option of networks whose traffic between hosts is encrypted, whatever its value."""


@value
@attrs.frozen(weakref_slot=False)
class Network(Serializable):
    """A network: ``ipam`` was allocated, ``driver_state`` chosen by the driver (VXLAN id)."""

    id: str
    spec: NetworkSpec
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    ipam: tuple[IPAMConfig, ...] = ()
    driver_state: Labels = no_labels
    pending_delete: bool = False
    owner: str = attrs.field(default="", metadata=since(3))
    """The id of the object whose controller created this one, and with which it is removed."""
    ipam_error: str = attrs.field(default="", metadata=since(3))
    """Why a custom IPAM driver has not leased subnets yet; "" unless its last call failed."""

    @property
    def is_node_local(self) -> bool:
        """Whether each node has its own network of this name, whose addresses it chooses itself."""
        return self.spec.driver in LOCAL_DRIVERS or bool(self.spec.config_from)

    @property
    def is_encrypted(self) -> bool:
        """Whether its traffic between hosts is encrypted."""
        return ENCRYPTED_OPTION in self.spec.driver_options


@value
@attrs.frozen(weakref_slot=False)
class Secret(Serializable):
    """A secret, with its sealed payload. ``version_of``: see the request ``CreateSecret``."""

    id: str
    spec: SecretSpec
    payload: Sealed | None = attrs.field(default=None, repr=False)
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    internal: bool = False
    version_of: str = attrs.field(default="", metadata=since(2))
    owner: str = attrs.field(default="", metadata=since(3))
    """The id of the object whose controller created this one, and with which it is removed."""


@value
@attrs.frozen(weakref_slot=False)
class Config(Serializable):
    """A config, with its sealed payload, which is shown to all who may read configs."""

    id: str
    spec: ConfigSpec
    payload: Sealed | None = attrs.field(default=None, repr=False)
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    version_of: str = attrs.field(default="", metadata=since(2))
    owner: str = attrs.field(default="", metadata=since(3))
    """The id of the object whose controller created this one, and with which it is removed."""


@value
@attrs.frozen(weakref_slot=False)
class SealingKey:
    """A key that seals payloads; the encryption of the log protects it."""

    id: int
    key: bytes = attrs.field(repr=False)


@value
@attrs.frozen(weakref_slot=False)
class Swarm(Serializable):
    """The settings and state of the whole swarm; there is one such object."""

    id: str
    spec: SwarmSpec = SwarmSpec()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    root_ca: RootCAState = RootCAState()
    sealing_keys: tuple[SealingKey, ...] = attrs.field(default=(), repr=False)
    unlock_key: bytes = attrs.field(default=b"", repr=False)
    network_keys: tuple[bytes, ...] = attrs.field(default=(), repr=False)
    network_key_clock: int = 0
    revoked: tuple[RevokedCertificate, ...] = ()
    default_addr_pools: tuple[str, ...] = ("10.0.0.0/8",)
    subnet_size: int = 24
    data_path_port: int = 4789
    fips: bool = False
    format: int = 1
    certificates_until: float = 0.0
    """The expiry of the last certificate issued before the validity was shortened."""
    reschedules: int = attrs.field(default=0, metadata=since(3))
    """The number of calls of ``reschedule()``. The scheduler watches it."""
    plugins: tuple[str, ...] = attrs.field(default=(), metadata=since(3))
    """The plug-ins that the leader must have, such as ``"admission:team_quota"``."""
    subnet_releases: tuple[tuple[str, str], ...] = attrs.field(default=(), metadata=since(3))
    """The id and IPAM driver of each removed network whose subnets are still to be released."""
    is_forming: bool = attrs.field(default=False, metadata=since(4))
    """Whether too few replicas hold this new swarm yet, so that the leader refuses writes."""


@value
@attrs.frozen(weakref_slot=False)
class VolumePublishStatus:
    """The state of publishing a cluster volume on a node."""

    node_id: str
    state: str = "pending-publish"
    publish_context: Labels = no_labels
    message: str = ""


@value
@attrs.frozen(weakref_slot=False)
class Volume(Serializable):
    """A CSI cluster volume, and the nodes it is published on."""

    id: str
    spec: VolumeSpec
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    volume_id: str = ""
    capacity_bytes: int = 0
    context: Labels = no_labels
    accessible_topology: tuple[Labels, ...] = ()
    publish: tuple[VolumePublishStatus, ...] = ()
    pending_delete: bool = False


@value
@attrs.frozen(weakref_slot=False)
class Extension(Serializable):
    """A kind of custom objects, which :class:`Resource` holds."""

    id: str
    spec: ExtensionSpec
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    has_finalizer: bool = attrs.field(default=False, metadata=since(3))
    """Whether a removed object of this kind stays until its controller has finalized it."""


@value
@attrs.frozen(weakref_slot=False)
class Resource(Serializable):
    """A custom object."""

    id: str
    spec: ResourceSpec
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    generation: int = attrs.field(default=0, metadata=since(3))
    """Grows when the spec changes, and when a removal begins."""
    status: bytes = attrs.field(default=b"", repr=False, metadata=since(3))
    """The JSON that a controller returned for the generation ``observed_generation``."""
    observed_generation: int = attrs.field(default=0, metadata=since(3))
    error: str = attrs.field(default="", metadata=since(3))
    """The exception of the controller's last call; "" if that call succeeded."""
    pending_delete: bool = attrs.field(default=False, metadata=since(3))
    """Whether the object was removed, and waits for its finalizer."""
    owner: str = attrs.field(default="", metadata=since(3))
    """The id of the object whose controller created this one, and with which it is removed."""
    running_since: float = attrs.field(default=0.0, metadata=since(4))
    """When the controller's present call began, if that call is taking long; otherwise 0."""


@value
@attrs.frozen(weakref_slot=False)
class Lock(Serializable):
    """A holder of the lock ``name``, or one of its waiters: process ``pid``, which asked through
    the node ``node_id``. It is removed if it is not renewed for ``ttl`` seconds."""

    id: str
    name: str
    ttl: float
    node_id: str = ""
    pid: int = 0
    token: int = 0
    """The holder's fencing token; 0 for a waiter."""
    renewals: int = 0
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    limit: int = attrs.field(default=1, metadata=since(4))
    """The most holders, itself included, with which this caller shares the lock."""

    @property
    def is_held(self) -> bool:
        """True for the holder, false for a waiter."""
        return self.token > 0


@trusted_value
@attrs.frozen(weakref_slot=False)
class RequestRecord(Serializable):
    """The record of an applied request, by which a retry is recognised; kept for 10 minutes.

    ``written`` lists what it wrote as (kind, id, version). ``error`` is its encoded error if it
    failed.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    written: tuple[tuple[str, str, int], ...] = ()
    error: Mapping[str, object] | None = None
    call_id: str = attrs.field(default="", metadata=since(4))
    """The call that made the request, if its client repeats calls after a lost connection."""


StoreObject = (
    Swarm
    | Node
    | Service
    | Task
    | Network
    | Secret
    | Config
    | Volume
    | Extension
    | Resource
    | RequestRecord
    | Lock
)

KINDS: dict[str, type[StoreObject]] = {
    "swarm": Swarm,
    "node": Node,
    "service": Service,
    "task": Task,
    "network": Network,
    "secret": Secret,
    "config": Config,
    "volume": Volume,
    "extension": Extension,
    "resource": Resource,
    "request": RequestRecord,
    "lock": Lock,
}
"""Kind → class. The store has one table for each, in this order."""

"""Specs: the settings that users choose for services, tasks, networks, secrets, configs and nodes.

All are immutable values. Durations are seconds (float), sizes are bytes, CPUs are nano-CPUs.
``None`` means "not set" where Swarm distinguishes that from a value; :mod:`pyswarm.model.defaults`
has the defaults.
"""

from __future__ import annotations

import attrs

from pyswarm.model.container import (
    PROPAGATIONS as PROPAGATIONS,
    BindOptions as BindOptions,
    ConfigReference as ConfigReference,
    ContainerSpec as ContainerSpec,
    CredentialSpec as CredentialSpec,
    DNSConfig as DNSConfig,
    Healthcheck as Healthcheck,
    Mount as Mount,
    Privileges as Privileges,
    SecretReference as SecretReference,
    SELinuxContext as SELinuxContext,
    TmpfsOptions as TmpfsOptions,
    Ulimit as Ulimit,
    VolumeOptions as VolumeOptions,
)
from pyswarm.model.labels import Labels as Labels, no_labels
from pyswarm.model.resources import Platform, ResourceRequirements
from pyswarm.model.serializable import Variant
from pyswarm.model.states import (
    Availability,
    EndpointMode,
    FailureAction,
    Membership,
    Protocol,
    PublishMode,
    RestartCondition,
    Role,
    UpdateOrder,
)
from pyswarm.model.value import Spec, at_least


@attrs.frozen(weakref_slot=False, repr=False)
class AttachmentSpec(Spec):
    """The runtime of a task that only attaches a stand-alone container to a network."""

    container_id: str


@attrs.frozen(weakref_slot=False, repr=False)
class GenericSpec(Spec):
    """A custom runtime of an application that embeds pyswarm."""

    kind: str
    payload_type: str = ""
    payload: bytes = attrs.field(default=b"", repr=False)


@attrs.frozen(weakref_slot=False, repr=False)
class RestartPolicy(Spec):
    """The rules for replacing ended tasks. ``None`` means Swarm's default (any, 5 s, no limit)."""

    condition: RestartCondition = RestartCondition.ANY
    delay: float | None = None
    max_attempts: int = attrs.field(default=0, metadata=at_least(0))
    window: float = 0.0


@attrs.frozen(weakref_slot=False, repr=False)
class Preference(Spec):
    """Spread tasks over the values of ``node.labels.KEY`` or ``engine.labels.KEY``."""

    spread: str


@attrs.frozen(weakref_slot=False, repr=False)
class Placement(Spec):
    """Constraints and preferences for nodes, and the most tasks on each node (0: no limit)."""

    constraints: tuple[str, ...] = ()
    preferences: tuple[Preference, ...] = ()
    max_replicas: int = attrs.field(default=0, metadata=at_least(0))
    platforms: tuple[Platform, ...] = ()


@attrs.frozen(weakref_slot=False, repr=False)
class LogDriver(Spec):
    """The driver for the output of tasks; without a name, the default of swarm or node applies."""

    name: str = ""
    options: Labels = no_labels


@attrs.frozen(weakref_slot=False, repr=False)
class NetworkAttachmentConfig(Spec):
    """A network to attach a task to. ``target`` is its id, or a name that the request resolves."""

    target: str
    aliases: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    driver_options: Labels = no_labels


@attrs.frozen(weakref_slot=False, repr=False)
class ResourceReference(Spec):
    """An object that a task uses, by id and kind."""

    resource_id: str
    resource_type: str


@attrs.frozen(weakref_slot=False, repr=False)
class TaskSpec(Spec):
    """The spec of each task of a service. Exactly one runtime is set.

    ``given`` names parts that the request had without content, such as ``Placement``. As in Docker,
    the API returns them as empty rather than absent. They have no other meaning.
    """

    container: ContainerSpec | None = None
    attachment: AttachmentSpec | None = None
    generic: GenericSpec | None = None
    resources: ResourceRequirements = ResourceRequirements()
    restart: RestartPolicy | None = None
    placement: Placement = Placement()
    log_driver: LogDriver | None = None
    networks: tuple[NetworkAttachmentConfig, ...] = ()
    force_update: int = 0
    resource_references: tuple[ResourceReference, ...] = ()
    given: tuple[str, ...] = ()


@attrs.frozen(weakref_slot=False, repr=False)
class Replicated(Spec, Variant):
    """A fixed number of tasks, in slots from 1."""

    replicas: int = attrs.field(
        default=1, metadata=at_least(0, "Number of replicas must be non-negative")
    )


@attrs.frozen(weakref_slot=False, repr=False)
class Global(Spec, Variant):
    """One task on each node that fits."""


@attrs.frozen(weakref_slot=False, repr=False)
class ReplicatedJob(Spec, Variant):
    """A job in slots. ``total_completions`` None: as many as may run at once."""

    max_concurrent: int = attrs.field(
        default=1, metadata=at_least(0, "Maximum concurrent jobs must not be negative")
    )
    total_completions: int | None = attrs.field(
        default=None, metadata=at_least(0, "Total completed jobs must not be negative")
    )


@attrs.frozen(weakref_slot=False, repr=False)
class GlobalJob(Spec, Variant):
    """A job with one task on each node that fits."""


ServiceMode = Replicated | Global | ReplicatedJob | GlobalJob

MODE_WORDS: dict[type, str] = {
    Replicated: "replicated",
    Global: "global",
    ReplicatedJob: "replicated-job",
    GlobalJob: "global-job",
}
"""How users write the modes."""


@attrs.frozen(weakref_slot=False, repr=False)
class UpdateConfig(Spec):
    """The settings of a rolling update or rollback. ``parallelism`` 0: all slots at once.

    ``monitor`` None: 30 s for an update, 5 s for a rollback.
    """

    parallelism: int = attrs.field(default=1, metadata=at_least(0))
    delay: float = 0.0
    failure_action: FailureAction = FailureAction.PAUSE
    monitor: float | None = None
    max_failure_ratio: float = 0.0
    order: UpdateOrder = UpdateOrder.STOP_FIRST


@attrs.frozen(weakref_slot=False, repr=False)
class PortConfig(Spec):
    """A published port. ``published_port`` 0: the swarm chooses (in ingress mode 30000-32767)."""

    target_port: int = attrs.field(metadata=at_least(0))
    published_port: int = attrs.field(default=0, metadata=at_least(0))
    protocol: Protocol = Protocol.TCP
    publish_mode: PublishMode = PublishMode.INGRESS
    name: str = ""


@attrs.frozen(weakref_slot=False, repr=False)
class EndpointSpec(Spec):
    """How clients reach a service: by a virtual IP or its tasks' addresses, and by its published
    ports."""

    mode: EndpointMode = EndpointMode.VIP
    ports: tuple[PortConfig, ...] = ()


@attrs.frozen(weakref_slot=False, repr=False)
class ServiceSpec(Spec):
    """The spec of a service: its name, the spec of its tasks, and how many of them to run."""

    name: str
    task: TaskSpec
    mode: ServiceMode = Replicated()
    labels: Labels = no_labels
    update: UpdateConfig | None = None
    rollback: UpdateConfig | None = None
    endpoint: EndpointSpec | None = None


@attrs.frozen(weakref_slot=False, repr=False)
class IPAMConfig(Spec):
    """A subnet of a network, as requested or as allocated, in text form."""

    subnet: str = ""
    range: str = ""
    gateway: str = ""
    reserved: Labels = no_labels


@attrs.frozen(weakref_slot=False, repr=False)
class IPAMOptions(Spec):
    """The subnets of a network; without any it gets one from the swarm's pools. ``options`` are for
    the driver; the built-in one has none, but keeps and shows them."""

    driver: str = ""
    configs: tuple[IPAMConfig, ...] = ()
    options: Labels = no_labels


@attrs.frozen(weakref_slot=False, repr=False)
class NetworkSpec(Spec):
    """The spec of a network. ``ingress``: for published ports. ``internal``: no outside access."""

    name: str
    labels: Labels = no_labels
    driver: str = "overlay"
    driver_options: Labels = no_labels
    ipv6: bool = False
    internal: bool = False
    attachable: bool = False
    ingress: bool = False
    ipam: IPAMOptions = IPAMOptions()
    config_from: str = ""


@attrs.frozen(weakref_slot=False, repr=False)
class Driver(Spec):
    """A plugin by name, with its options."""

    name: str
    options: Labels = no_labels


@attrs.frozen(weakref_slot=False, repr=False)
class SecretSpec(Spec):
    """The spec of a secret, whose sealed payload is kept apart. ``templating_options`` are for the
    driver ``templating``; the built-in one has none, but keeps and shows them."""

    name: str
    labels: Labels = no_labels
    templating: str = ""
    driver: Driver | None = None
    templating_options: Labels = no_labels


@attrs.frozen(weakref_slot=False, repr=False)
class ConfigSpec(Spec):
    """The spec of a config, without its payload. Unlike Docker, pyswarm has drivers for configs."""

    name: str
    labels: Labels = no_labels
    templating: str = ""
    driver: Driver | None = None
    templating_options: Labels = no_labels


@attrs.frozen(weakref_slot=False, repr=False)
class NodeSpec(Spec):
    """The settings of a node. ``name`` is free text; lists show the host name."""

    name: str = ""
    labels: Labels = no_labels
    desired_role: Role = Role.WORKER
    membership: Membership = Membership.ACCEPTED
    availability: Availability = Availability.ACTIVE


@attrs.frozen(weakref_slot=False, repr=False)
class ExternalCA(Spec):
    """An external CA that signs in place of the swarm's, under the root ``ca_cert`` (PEM)."""

    url: str
    protocol: str = "cfssl"
    options: Labels = no_labels
    ca_cert: bytes = b""


@attrs.frozen(weakref_slot=False, repr=False)
class CAConfig(Spec):
    """The settings for certificates. A new root, or a new ``force_rotate``, starts a rotation."""

    node_cert_expiry: float = 2160 * 3600.0
    external_cas: tuple[ExternalCA, ...] = ()
    signing_ca_cert: bytes = b""
    signing_ca_key: bytes = attrs.field(default=b"", repr=False)
    force_rotate: int = 0


@attrs.frozen(weakref_slot=False, repr=False)
class RaftSettings(Spec):
    """The settings of Raft. The ticks are only stored, for compatibility with Docker."""

    snapshot_interval: int = attrs.field(default=10_000, metadata=at_least(0))
    keep_old_snapshots: int = attrs.field(default=0, metadata=at_least(0))
    log_entries_for_slow_followers: int = attrs.field(default=500, metadata=at_least(0))
    heartbeat_tick: int = 1
    election_tick: int = 10


@attrs.frozen(weakref_slot=False, repr=False)
class SwarmSpec(Spec):
    """The settings of the swarm. Its name is always ``default``."""

    name: str = "default"
    labels: Labels = no_labels
    task_history_retention_limit: int = 5
    raft: RaftSettings = RaftSettings()
    heartbeat_period: float = 5.0
    ca: CAConfig = CAConfig()
    autolock: bool = False
    default_log_driver: LogDriver | None = None


@attrs.frozen(weakref_slot=False, repr=False)
class VolumeAccessMode(Spec):
    """``scope``: single-node or multi-node. ``sharing``: none, read-only, one-writer or all."""

    scope: str = "single-node"
    sharing: str = "none"
    block: bool = False
    mount_fs_type: str = ""
    mount_flags: tuple[str, ...] = ()


@attrs.frozen(weakref_slot=False, repr=False)
class VolumeSpec(Spec):
    """A CSI cluster volume."""

    name: str
    driver: Driver
    access_mode: VolumeAccessMode = VolumeAccessMode()
    group: str = ""
    labels: Labels = no_labels
    secrets: Labels = no_labels
    requisite: tuple[Labels, ...] = ()
    preferred: tuple[Labels, ...] = ()
    required_bytes: int = 0
    limit_bytes: int = 0
    availability: Availability = Availability.ACTIVE


@attrs.frozen(weakref_slot=False, repr=False)
class ExtensionSpec(Spec):
    """A kind of custom objects, which has this name."""

    name: str
    description: str = ""
    labels: Labels = no_labels


@attrs.frozen(weakref_slot=False, repr=False)
class ResourceSpec(Spec):
    """A custom object; ``kind`` is the name of an extension."""

    name: str
    kind: str
    payload: bytes = attrs.field(default=b"", repr=False)
    labels: Labels = no_labels


# Possible entries of ``TaskSpec.given``: parts that a request had without content.
RESOURCES, LIMITS, RESERVATIONS = "Resources", "Resources.Limits", "Resources.Reservations"
PLACEMENT, WINDOW = "Placement", "RestartPolicy.Window"
EMPTY_DRIVER = "Mounts.VolumeOptions.DriverConfig"  # followed by a space and the mount's target

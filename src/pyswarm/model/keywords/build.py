"""Declares the keywords of a service, and builds a spec from them.

``service_spec("web", image="nginx", replicas=3, ports=["8080:80"], env={"A": "b"}, memory="512M")``
returns the nested :class:`~pyswarm.model.ServiceSpec`. The keywords have the same names as in
docker-py and on Docker's command line.

:class:`ServiceOptions` is the only list of the keywords. Each entry has the keyword's type, its
documentation, and a rule that says which fields of the spec it sets. Creating a service, updating
it, reading a stack file and suggesting the nearest keyword all follow from that entry.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta
from enum import Enum
from os import PathLike
from types import ModuleType
from typing import Annotated, Any, Protocol, TypeAlias, TypedDict, TypeVar, Unpack, get_type_hints

import attrs

from pyswarm._base.exports import exported_by
from pyswarm._base.keywords import check_keywords, lists_keywords
from pyswarm.errors import InvalidArgument
from pyswarm.model.engine_plugins import plugin_runtime
from pyswarm.model.images import HOST_IMAGE
from pyswarm.model.keywords.commands import command_words, program_words
from pyswarm.model.keywords.keyword_rules import (
    CAPABILITIES,
    CONFIGS,
    ENDPOINT,
    FUNCTION,
    LOG_DRIVER,
    MODE,
    READY,
    RESTART,
    ROLLBACK,
    SECRETS,
    UPDATE,
    Options,
    Rule,
    contradiction,
    each,
    environment,
    generic_resources,
    in_container,
    in_placement,
    in_resources,
    label,
    label_family,
    network,
    optional,
    sets,
    user_labels,
)
from pyswarm.model.keywords.spec_paths import with_values
from pyswarm.model.objects import Config, Network, Secret
from pyswarm.model.parse import (
    parse_bytes,
    parse_cpus,
    parse_duration,
    parse_healthcheck,
    parse_host,
    parse_mount,
    parse_platform,
    parse_preference,
)
from pyswarm.model.resources import GenericResource, Platform
from pyswarm.model.settings import policies
from pyswarm.model.settings.auth import auth_header
from pyswarm.model.settings.budgets import MAX_UNAVAILABLE, budget_label
from pyswarm.model.settings.grants import GRANTS_LABEL, Grants, parse_grants
from pyswarm.model.settings.label_settings import (
    AFFECTS_HEALTH,
    OVERLAP,
    PAUSE_AFTER,
    REMOVE_AFTER,
    RETRY_EXIT_CODES,
    SCHEDULE,
    TIME_LIMIT,
    TIMEZONE,
    duration_label,
    exit_codes_label,
    fields_from_labels,
)
from pyswarm.model.settings.results import RESULT_LIMIT, size_label
from pyswarm.model.settings.shares import SHARE_PREFIX
from pyswarm.model.specs import (
    ConfigReference,
    ContainerSpec,
    DNSConfig,
    Global,
    Healthcheck,
    LogDriver,
    Mount,
    NetworkAttachmentConfig,
    PortConfig,
    Preference,
    Privileges,
    RestartPolicy,
    SecretReference,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    Ulimit,
    UpdateConfig,
)
from pyswarm.model.states import EndpointMode, FailureAction, RestartCondition, UpdateOrder
from pyswarm.model.strings import trimmed

T_co = TypeVar("T_co", covariant=True)


@exported_by("pyswarm.model")
class HandleOf(Protocol[T_co]):
    """A handle, which is accepted in place of the object that it holds."""

    @property
    def value(self) -> T_co:
        """The object."""
        ...


Duration: TypeAlias = float | str | timedelta
"""A number of seconds, a ``timedelta``, or a string such as ``"1m30s"``."""
Size: TypeAlias = int | str
"""A number of bytes, or a string such as ``"512M"``."""
Environment: TypeAlias = (
    Mapping[str, str | bytes | float | Enum | PathLike[str] | None] | Sequence[str]
)
SecretLike: TypeAlias = str | Secret | HandleOf[Secret] | SecretReference | Mapping[str, object]
ConfigLike: TypeAlias = str | Config | HandleOf[Config] | ConfigReference | Mapping[str, object]
NetworkLike: TypeAlias = str | Network | HandleOf[Network] | NetworkAttachmentConfig


@exported_by("pyswarm.model")
class ServiceOptions(TypedDict, total=False):
    """The keywords of ``services.create``, ``services.apply`` and :func:`service_spec`.

    A duration is a number of seconds, a ``timedelta`` or a string (``"10s"``, ``"7d"``). A size is
    a number of bytes or a string (``"512M"``).
    """

    # If two keywords set the same field, the keyword that is declared later wins. A call is refused
    # if that leaves the earlier keyword without any effect.

    image: Annotated[str, in_container("image", trimmed)]
    """The image. The default, ``"host"``, runs a program that is installed on the node."""
    registry_auth: Annotated[Mapping[str, str] | str, in_container("registry_auth", auth_header)]
    """The credentials for a private image: ``{"username": …, "password": …}``, or the value of
    Docker's ``X-Registry-Auth`` header. They are stored encrypted."""
    command: Annotated[str | Sequence[str | PathLike[str]], in_container("command", program_words)]
    """The program and its arguments. It replaces the image's entrypoint. A string is split into
    words, but is not run by a shell."""
    function: Annotated[str, FUNCTION]
    """A Python function, ``"module:name"``, that each task runs in a process of its own. It
    receives the ``TaskContext``. It replaces ``command``."""
    args: Annotated[str | Sequence[str | PathLike[str]], in_container("args", command_words)]
    """Further arguments. They replace the image's command."""
    env: Annotated[Environment, in_container("env", environment)]
    """Environment variables: a mapping or ``KEY=VALUE`` strings. A variable whose value is None is
    copied from the node's environment."""
    workdir: Annotated[str | PathLike[str], in_container("dir")]
    """The working directory. With the image ``host``, it may be relative to the caller's."""
    user: Annotated[str, in_container("user", trimmed)]
    """The user that runs the program: ``NAME``, ``UID`` or ``UID:GID``."""
    groups: Annotated[Sequence[str], in_container("groups", trimmed)]
    """Supplementary groups of the user."""
    hostname: Annotated[str, in_container("hostname", trimmed)]
    """The host name of each task. It may be a template."""
    labels: Annotated[Mapping[str, str], user_labels("labels")]
    """Labels of the service. An update keeps the reserved labels, which begin with ``pyswarm.`` or
    ``com.docker.stack.``."""
    container_labels: Annotated[Mapping[str, str], user_labels("task", "container", "labels")]
    """Labels of its containers."""
    mounts: Annotated[Sequence[str | Mount], in_container("mounts", each("mounts", parse_mount))]
    """Volumes and bind mounts, such as ``"data:/var/lib/data"`` or ``"./site:/srv:ro"``."""
    secrets: Annotated[Sequence[SecretLike], SECRETS]
    """Secrets that tasks receive as files: names, handles or ``"source=NAME,target=FILE"``."""
    env_secrets: Annotated[Mapping[str, str | Secret | HandleOf[Secret]], SECRETS]
    """Secrets that tasks receive as environment variables: the name of each variable, with the
    secret's name or handle. A container engine can show the values."""
    configs: Annotated[Sequence[ConfigLike], CONFIGS]
    """Configs that tasks receive as files, in the same forms as ``secrets``."""
    code: Annotated[Sequence[ModuleType | str | PathLike[str]], CONFIGS]
    """The caller's packages and modules, which are uploaded so that tasks can import them. A path
    to a directory without ``__init__.py`` stands for its contents."""
    grants: Annotated[Grants | str | None, sets("task.grants", optional(parse_grants))]
    """The rights with which each task can connect to the swarm, such as
    ``"read=Flag, write=Progress:ada, lock=reports/*, monitor"``. By default it has none."""
    networks: Annotated[Sequence[NetworkLike], sets("task.networks", each("networks", network))]
    """The networks that tasks are attached to: names, ids or handles."""
    ports: Annotated[Sequence[int | str | PortConfig], ENDPOINT]
    """Published ports, such as ``"8080:80"``, ``"127.0.0.1:53:53/udp"`` or ``"80:80@host"``."""
    endpoint_mode: Annotated[EndpointMode | str, ENDPOINT]
    """``"vip"`` (the default) gives the service a virtual IP; ``"dnsrr"`` resolves to its tasks."""
    stop_signal: Annotated[str, in_container("stop_signal", trimmed)]
    """The signal that asks a task to stop. The default is SIGTERM."""
    stop_grace_period: Annotated[
        Duration, in_container("stop_grace_period", optional(parse_duration))
    ]
    """How long a task may take to stop before it is killed. The default is 10 seconds."""
    healthcheck: Annotated[
        Healthcheck | Mapping[str, object] | str,
        in_container("healthcheck", optional(parse_healthcheck)),
    ]
    """A shell command, or the fields of ``Healthcheck``. ``"NONE"`` disables the image's check."""
    ready: Annotated[str | None, READY]
    """A health check that the node performs: ``"tcp:7777"`` or ``"http:8080/health"``. A task
    counts as running only once it has passed."""
    tty: Annotated[bool, in_container("tty")]
    """Whether tasks get a pseudo-terminal."""
    open_stdin: Annotated[bool, in_container("open_stdin")]
    """Whether standard input stays open."""
    read_only: Annotated[bool, in_container("read_only")]
    """Whether the root file system is read-only."""
    init: Annotated[bool, in_container("init")]
    """Whether an init process forwards signals and reaps child processes."""
    hosts: Annotated[Sequence[str], in_container("hosts", each("hosts", parse_host))]
    """Additional entries of ``/etc/hosts``: ``"ADDRESS NAME"`` or ``"NAME:ADDRESS"``."""
    cap_add: Annotated[Sequence[str], CAPABILITIES]
    """Linux capabilities to add. An update adds them to the current list and removes them from
    ``cap_drop``. An empty list clears the current list."""
    cap_drop: Annotated[Sequence[str], CAPABILITIES]
    """Linux capabilities to drop. An update merges them like ``cap_add``."""
    sysctls: Annotated[Mapping[str, str], in_container("sysctls")]
    """Kernel parameters of each task's namespaces."""
    dns: Annotated[DNSConfig, in_container("dns")]
    """Name servers, search domains and resolver options."""
    ulimits: Annotated[Sequence[Ulimit], in_container("ulimits")]
    """Resource limits of the process, as in setrlimit(2)."""
    privileges: Annotated[Privileges, in_container("privileges")]
    """Settings for seccomp, AppArmor and SELinux, and ``no_new_privileges``."""
    oom_score_adj: Annotated[int, in_container("oom_score_adj")]
    """From -1000 to 1000. When memory runs out, the kernel kills higher scores first."""
    isolation: Annotated[str, in_container("isolation", trimmed)]
    """The isolation technology of Windows containers."""
    mode: Annotated[str | ServiceMode, MODE]
    """``"replicated"`` (the default), ``"global"``, ``"replicated-job"`` or ``"global-job"``."""
    replicas: Annotated[int, MODE]
    """The number of tasks, or the number of completions of a job. The default is 1."""
    max_concurrent: Annotated[int | None, MODE]
    """How many tasks of a replicated job run at once. The default is no limit; 0 suspends it."""
    constraints: Annotated[Sequence[str], in_placement("constraints")]
    """Conditions that a node must meet, such as ``"node.labels.zone==east"``."""
    preferences: Annotated[
        Sequence[str | Preference],
        in_placement("preferences", each("preferences", parse_preference)),
    ]
    """Labels to spread tasks over, such as ``"spread=node.labels.zone"``."""
    max_replicas_per_node: Annotated[int, in_placement("max_replicas")]
    """The largest number of tasks on one node. The default, 0, sets no limit."""
    platforms: Annotated[
        Sequence[str | Platform], in_placement("platforms", each("platforms", parse_platform))
    ]
    """The platforms that tasks may run on, such as ``"linux/amd64"``."""
    cpu: Annotated[float | str, in_resources("nano_cpus", parse_cpus, "limits", "reservations")]
    """Sets both ``limit_cpu`` and ``reserve_cpu``. You can override one of the two."""
    memory: Annotated[Size, in_resources("memory_bytes", parse_bytes, "limits", "reservations")]
    """Sets both ``limit_memory`` and ``reserve_memory``. You can override one of the two."""
    reserve_cpu: Annotated[float | str, in_resources("nano_cpus", parse_cpus, "reservations")]
    """The number of CPUs that a node must have free for each task."""
    reserve_memory: Annotated[Size, in_resources("memory_bytes", parse_bytes, "reservations")]
    """The memory that a node must have free for each task."""
    generic: Annotated[
        Mapping[str, float] | Sequence[GenericResource],
        in_resources("generic", generic_resources, "reservations"),
    ]
    """Other resources that each task reserves, such as ``{"gpu": 1}``. An amount below 1 is a
    share of one unit, in steps of 0.001. Shares are accounted for, but not isolated."""
    limit_cpu: Annotated[float | str, in_resources("nano_cpus", parse_cpus, "limits")]
    """The largest number of CPUs that a task may use."""
    limit_memory: Annotated[Size, in_resources("memory_bytes", parse_bytes, "limits")]
    """The most memory that a task may use."""
    limit_pids: Annotated[int, sets("task.resources.limits.pids")]
    """The largest number of processes in a task."""
    log_driver: Annotated[str | LogDriver, LOG_DRIVER]
    """The log driver, such as ``"json-file"`` or ``"none"``."""
    log_options: Annotated[Mapping[str, str], LOG_DRIVER]
    """Options of the log driver, such as ``{"max-size": "10m"}``."""
    restart: Annotated[RestartPolicy | Mapping[str, object], RESTART]
    """The whole restart policy. The ``restart_…`` keywords override its fields."""
    restart_condition: Annotated[RestartCondition | str, RESTART]
    """When an ended task is replaced: ``"any"`` (the default), ``"on-failure"`` or ``"none"``."""
    restart_delay: Annotated[Duration, RESTART]
    """The time before the replacement starts. By default it is 5 seconds, and grows to 5 minutes
    with consecutive failures."""
    restart_max_attempts: Annotated[int, RESTART]
    """The maximum number of times that a task is replaced. The default, 0, means no limit, or
    ten for a job."""
    restart_window: Annotated[Duration, RESTART]
    """The period in which attempts are counted. The default, 0, counts all of them."""
    update: Annotated[UpdateConfig | Mapping[str, object], UPDATE]
    """All settings of rolling updates. The ``update_…`` keywords override its fields."""
    update_parallelism: Annotated[int, UPDATE]
    """How many tasks are replaced at once. The default is 1, and 0 replaces all."""
    update_delay: Annotated[Duration, UPDATE]
    """The pause between two batches of tasks."""
    update_failure_action: Annotated[FailureAction | str, UPDATE]
    """What a failed update does: ``"pause"`` (the default), ``"continue"`` or ``"rollback"``."""
    update_monitor: Annotated[Duration, UPDATE]
    """How long each new task is watched for failure."""
    update_max_failure_ratio: Annotated[float, UPDATE]
    """The fraction of tasks that may fail before the update counts as failed."""
    update_order: Annotated[UpdateOrder | str, UPDATE]
    """``"stop-first"`` (the default), ``"start-first"``, or ``"auto"``, which starts the new task
    first unless the service publishes a fixed host port, writes to a named local volume or sets
    ``max_replicas_per_node``."""
    rollback: Annotated[UpdateConfig | Mapping[str, object], ROLLBACK]
    """All settings of rollbacks. The ``rollback_…`` keywords override its fields."""
    rollback_parallelism: Annotated[int, ROLLBACK]
    """Like ``update_parallelism``, for rollbacks."""
    rollback_delay: Annotated[Duration, ROLLBACK]
    """Like ``update_delay``, for rollbacks."""
    rollback_failure_action: Annotated[FailureAction | str, ROLLBACK]
    """What a failed rollback does: ``"pause"`` (the default) or ``"continue"``."""
    rollback_monitor: Annotated[Duration, ROLLBACK]
    """Like ``update_monitor``, for rollbacks."""
    rollback_max_failure_ratio: Annotated[float, ROLLBACK]
    """Like ``update_max_failure_ratio``, for rollbacks."""
    rollback_order: Annotated[UpdateOrder | str, ROLLBACK]
    """Like ``update_order``, for rollbacks."""
    pause_after: Annotated[int | None, label(PAUSE_AFTER)]
    """The number of replicas after which an update waits for ``resume()`` or ``rollback()``.
    Raising or removing it also lets the update continue. Scaling down may remove these canaries
    too."""
    schedule: Annotated[str | None, label(SCHEDULE)]
    """A cron expression that says when a job runs. The default mode is then a replicated job."""
    timezone: Annotated[str | None, label(TIMEZONE)]
    """The time zone of the schedule, such as ``"Europe/Berlin"``. The default is UTC. If daylight
    saving time skips a fixed time, the job runs at the first minute that exists, and if it repeats
    that time, at its first occurrence. A job whose minute or hour starts with ``*`` follows elapsed
    time."""
    overlap: Annotated[str | None, label(OVERLAP)]
    """What happens if a run is due before the previous one has ended: ``"skip"`` (the default),
    ``"replace"`` or ``"allow"``."""
    time_limit: Annotated[Duration | None, label(TIME_LIMIT, duration_label)]
    """How long each task of a job may run. It is then stopped, and counts as failed."""
    retry_exit_codes: Annotated[Sequence[int] | None, label(RETRY_EXIT_CODES, exit_codes_label)]
    """The only exit codes after which a job's task is repeated. With ``[]``, every failure is
    final. Tasks that could not start, or were drained, preempted or lost, are still repeated."""
    remove_after: Annotated[Duration | None, label(REMOVE_AFTER, duration_label)]
    """How long a job and its logs are kept after its run has ended. The default is for ever."""
    result_limit: Annotated[Size | None, label(RESULT_LIMIT, size_label)]
    """Keeps a result of up to this size from each task of a replicated job, for ``results()``."""
    affects_health: Annotated[bool | None, label(AFFECTS_HEALTH, policies.flag_label)]
    """Whether the service's problems make the swarm unhealthy. The default is True."""
    plugin: Annotated[Mapping[str, object], sets("task.generic", plugin_runtime)]
    """A Docker plug-in to install on every node, in place of a container: its ``remote`` image, and
    optionally its ``name``, ``privileges``, ``env`` and ``disabled``."""

    priority: Annotated[int | None, label(policies.PRIORITY)]
    """Tasks of a higher priority are placed first, and preempt lower ones. The default is 0."""
    gang: Annotated[bool | None, label(policies.GANG, policies.flag_label)]
    """Whether all tasks run or none does."""
    sticky: Annotated[bool | None, label(policies.STICKY, policies.flag_label)]
    """Whether each slot waits for its node, as long as that node is in the swarm. By default,
    tasks wait for the data of their named local volumes."""
    tolerations: Annotated[
        Sequence[str] | None, label(policies.TOLERATIONS, policies.tolerations_label)
    ]
    """The node taints that the tasks tolerate."""
    affinities: Annotated[
        Mapping[str, int] | None, label(policies.AFFINITIES, policies.affinities_label)
    ]
    """Constraints that are preferred but not required, each with its weight."""
    max_replicas_per: Annotated[
        Mapping[str, int] | None, label_family(policies.MAX_REPLICAS_PER, policies.limit_labels)
    ]
    """The most replicas for each value of a node label, such as one in each zone."""
    max_unavailable: Annotated[int | str | None, label(MAX_UNAVAILABLE, budget_label)]
    """How many replicas may be unavailable before updates and drains wait: a number, or a
    percentage such as ``"25%"``."""


@lists_keywords
def service_spec(name: str, **options: Unpack[ServiceOptions]) -> ServiceSpec:
    """Build the spec of a service; :class:`ServiceOptions` lists the keywords.

    Secrets, configs and networks can be given by name. Their ids are looked up when the service is
    created.

    Raises:
        InvalidArgument: a value is invalid, or two keywords contradict each other.
        UnknownKeyword: a keyword does not exist.
    """
    check_keywords(service_spec, options)
    given: dict[str, Any] = dict(options)
    if given.get("schedule"):
        given.setdefault("mode", "replicated-job")
    if "plugin" in given:
        given.setdefault("mode", "global")
    return with_options(ServiceSpec(trimmed(name), _DEFAULT_TASK), given)


def with_options(spec: ServiceSpec, options: Options) -> ServiceSpec:
    """Return ``spec`` changed by keywords of :class:`ServiceOptions`. All other fields stay."""
    ordered = sorted(options, key=_POSITIONS.__getitem__)
    wanted = {}
    for key in ordered:
        try:
            wanted[key] = KEYWORDS[key].values(spec, options, key)
        except InvalidArgument as error:
            if key not in error.message:  # Docker's messages about a value do not say whose it is
                error.add_note(f"The invalid value is that of {key}=.")
            raise
    winners = {path: key for key in ordered for path in wanted[key]}
    values = {path: wanted[key][path] for path, key in winners.items()}
    for key in ordered:
        overridden = [
            path
            for path, content in wanted[key].items()
            if winners[path] != key and content != values[path]
        ]
        if overridden and key not in winners.values():
            raise contradiction(key, winners[overridden[0]])
    labelled = with_values(spec, values)
    result = fields_from_labels(labelled)
    if "grants" in options and result.task.grants != labelled.task.grants:
        raise contradiction("grants", f"the label {GRANTS_LABEL}")
    before, after = (built.task.resources.reservations.generic for built in (labelled, result))
    if "generic" in options and any(resource not in after for resource in before):
        raise contradiction("generic", f"a label that begins with {SHARE_PREFIX}")
    return _without_container(result) if "plugin" in options else result


def _without_container(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec of a plug-in service, which must be global and have no container settings."""
    if spec.task.container not in (None, _DEFAULT_TASK.container):
        raise contradiction("plugin", "the settings of a container")
    if not isinstance(spec.mode, Global):
        raise contradiction("plugin", "the mode", "a plug-in service is global")
    return attrs.evolve(spec, task=attrs.evolve(spec.task, container=None))


KEYWORDS: dict[str, Rule] = {
    name: hint.__metadata__[0]
    for name, hint in get_type_hints(ServiceOptions, include_extras=True).items()
}
"""The rule of each keyword."""

_POSITIONS = {name: position for position, name in enumerate(KEYWORDS)}
_DEFAULT_TASK = TaskSpec(ContainerSpec(HOST_IMAGE))

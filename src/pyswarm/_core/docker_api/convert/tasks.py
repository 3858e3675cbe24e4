"""Conversion of ``TaskSpec`` and tasks.

Docker distinguishes an empty part of a request (``"Placement": {}``) from a missing part.
``TaskSpec.given`` has the names of the parts that were present but empty.
"""

import json
from typing import Any

import attrs

from pyswarm._core.docker_api.convert.containers import container_of, show_container
from pyswarm._core.docker_api.convert.mounts import empty_driver
from pyswarm._core.docker_api.convert.parts import (
    GoStruct,
    StructMapping,
    common_fields,
    duration,
    duration_or_none,
    nonnull,
    omitempty,
    seconds,
    seconds_or_none,
    version,
)
from pyswarm._core.docker_api.local import container_id
from pyswarm._core.docker_api.rendering import format_time, fragment
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    GenericResource,
    GenericSpec,
    Limits,
    LogDriver,
    NetworkAttachmentConfig,
    Placement,
    Platform,
    PortConfig,
    Preference,
    ResourceRequirements,
    Resources,
    RestartCondition,
    RestartPolicy,
    Task,
    TaskSpec,
    TaskState,
)
from pyswarm.model.engine_plugins import PLUGIN as PLUGIN, PLUGIN_PAYLOAD
from pyswarm.model.rules.backoff import retry_note
from pyswarm.model.rules.causes import split_note
from pyswarm.model.rules.validate import is_ip_address
from pyswarm.model.settings.host_ports import published_on_host
from pyswarm.model.specs import LIMITS, PLACEMENT, RESERVATIONS, RESOURCES, WINDOW
from pyswarm.model.value import converted

_EMPTY_SPEC = TaskSpec()
NO_RESOURCES = _EMPTY_SPEC.resources
NO_PLACEMENT = _EMPTY_SPEC.placement
"""The default objects themselves: identical objects compare quickly."""

ATTACHMENT = StructMapping(
    NetworkAttachmentConfig, Target="target", Aliases="aliases", DriverOpts="driver_options"
)
LOG_DRIVER = StructMapping(LogDriver, Name="name", Options="options")
PLATFORM = StructMapping(Platform, Architecture="architecture", OS="os")
RUNTIME_MISMATCH = "mismatched Runtime and *Spec fields"


def task_spec_of(data: GoStruct, networks: list[GoStruct]) -> TaskSpec:
    """Convert a decoded body to a task spec. ``networks`` are the networks at the top level of the
    service's spec, which apply if the task template has none.

    Raises ``InvalidArgument`` where Docker's conversion fails.
    """
    resources = data.optional("Resources", _resources_of) or NO_RESOURCES
    placement = data.optional("Placement", _placement_of) or NO_PLACEMENT
    return TaskSpec(
        **_runtime_of(data, resources.limits.pids),
        resources=resources,
        restart=data.optional("RestartPolicy", _restart_of),
        placement=placement,
        log_driver=data.optional("LogDriver", LOG_DRIVER.from_struct),
        networks=tuple(map(ATTACHMENT.from_struct, data.each("Networks") or networks)),
        force_update=data.number("ForceUpdate"),
        given=tuple(_empty_parts(data, resources, placement)),
    )


def show_task_spec(spec: TaskSpec, *, runtime: bool = True) -> dict[str, Any]:
    """Convert a task spec to JSON; the one within a task has no ``Runtime``."""
    kind = "container" if spec.generic is None else spec.generic.kind
    return {
        **nonnull(
            ContainerSpec=spec.container and show_container(spec.container, spec.given),
            PluginSpec=_show_plugin(spec.generic),
            NetworkAttachmentSpec=spec.attachment and {"ContainerID": spec.attachment.container_id},
            Resources=_show_resources(spec),
            RestartPolicy=_show_restart(spec),
            Placement=_show_placement(spec),
        ),
        **omitempty(Networks=[ATTACHMENT.show(network) for network in spec.networks]),
        **nonnull(LogDriver=LOG_DRIVER.show(spec.log_driver)),
        "ForceUpdate": spec.force_update,
        **omitempty(Runtime=kind if runtime else ""),
    }


def _empty_parts(
    data: GoStruct, resources: ResourceRequirements, placement: Placement
) -> list[str]:
    """Return the parts that the request has without content."""
    parts, sent = [], data.struct("Resources")
    if sent.pointer("Limits") and resources.limits == NO_RESOURCES.limits:
        parts.append(LIMITS)
    if sent.pointer("Reservations") and resources.reservations == NO_RESOURCES.reservations:
        parts.append(RESERVATIONS)
    if not parts and data.pointer("Resources") and resources == NO_RESOURCES:
        parts.append(RESOURCES)
    if data.pointer("Placement") and placement == NO_PLACEMENT:
        parts.append(PLACEMENT)
    if data.struct("RestartPolicy").given("Window") == 0:
        parts.append(WINDOW)
    return [*parts, *filter(None, map(empty_driver, data.struct("ContainerSpec").each("Mounts")))]


# -- what runs


def _runtime_of(data: GoStruct, pids: int) -> dict[str, Any]:
    runtime = data.text("Runtime")
    if runtime in ("", "container"):
        container = data.pointer("ContainerSpec")
        if container is None:
            raise InvalidArgument(RUNTIME_MISMATCH)
        return {"container": container_of(container, pids)}
    if runtime != PLUGIN:
        raise InvalidArgument("unsupported runtime")
    plugin = data.pointer("PluginSpec")
    if plugin is None:
        raise InvalidArgument(RUNTIME_MISMATCH)
    return {"generic": GenericSpec(PLUGIN, PLUGIN_PAYLOAD, fragment(_plugin_of(plugin)))}


def _plugin_of(data: GoStruct) -> dict[str, Any]:
    return omitempty(
        name=data.text("name"),
        remote=data.text("remote"),
        privileges=[
            omitempty(
                name=privilege.text("name"),
                description=privilege.text("description"),
                value=privilege.texts("value"),
            )
            for privilege in data.each("privileges")
        ],
        disabled=data.flag("disabled"),
        env=data.texts("env"),
    )


def _show_plugin(spec: GenericSpec | None) -> dict[str, Any] | None:
    if spec is None or spec.payload_type != PLUGIN_PAYLOAD:
        return None
    document: dict[str, Any] = json.loads(spec.payload)
    return document


# -- resources


def _resources_of(data: GoStruct) -> ResourceRequirements:
    swap = data.given("SwapBytes")
    if swap and not data.struct("Limits").number("MemoryBytes"):
        raise InvalidArgument("memory swap provided, but no memory-limit was set")
    return ResourceRequirements(
        limits=data.optional("Limits", _limits_of) or NO_RESOURCES.limits,
        reservations=data.optional("Reservations", amounts_of) or NO_RESOURCES.reservations,
        swap_bytes=swap,
        memory_swappiness=data.given("MemorySwappiness"),
    )


def _limits_of(data: GoStruct) -> Limits:
    return Limits(data.number("NanoCPUs"), data.number("MemoryBytes"), data.number("Pids"))


def amounts_of(data: GoStruct) -> Resources:
    """Convert the resources that a node has or a task reserves."""
    return Resources(
        data.number("NanoCPUs"),
        data.number("MemoryBytes"),
        generic_of(data.each("GenericResources")),
    )


def generic_of(entries: list[GoStruct]) -> tuple[GenericResource, ...]:
    """Convert generic resources; all named values of one kind become one entry."""
    resources: list[GenericResource] = []
    names: dict[str, list[str]] = {}
    for resource in entries:
        discrete = resource.pointer("DiscreteResourceSpec")
        named = resource.pointer("NamedResourceSpec")
        if discrete is not None:
            resources.append(GenericResource(discrete.text("Kind"), discrete.number("Value")))
        elif named is not None:
            names.setdefault(named.text("Kind"), []).append(named.text("Value"))
    resources += [GenericResource(kind, 0, tuple(values)) for kind, values in names.items()]
    return tuple(resources)


def _show_resources(spec: TaskSpec) -> dict[str, Any] | None:
    resources, empty_parts = spec.resources, spec.given
    limits = omitempty(
        NanoCPUs=resources.limits.nano_cpus,
        MemoryBytes=resources.limits.memory_bytes,
        Pids=resources.limits.pids or (spec.container.pids_limit if spec.container else 0),
    )
    reservations = show_resources(resources.reservations)
    document = nonnull(
        Limits=limits if limits or LIMITS in empty_parts else None,
        Reservations=reservations if reservations or RESERVATIONS in empty_parts else None,
        SwapBytes=resources.swap_bytes,
        MemorySwappiness=resources.memory_swappiness,
    )
    return document if document or RESOURCES in empty_parts else None


def show_resources(amount: Resources) -> dict[str, Any]:
    """Convert the resources that a node has or a task reserves."""
    return omitempty(
        NanoCPUs=amount.nano_cpus,
        MemoryBytes=amount.memory_bytes,
        GenericResources=show_generic(amount.generic),
    )


def show_generic(resources: tuple[GenericResource, ...]) -> list[dict[str, Any]]:
    """Convert generic resources: one entry for each name, or one with a count."""
    entries: list[dict[str, Any]] = []
    for resource in resources:
        if resource.names:
            entries += [
                {"NamedResourceSpec": omitempty(Kind=resource.kind, Value=name)}
                for name in resource.names
            ]
        # Docker has no shares: they are shown as labels of the service.
        elif not resource.thousandths:
            entries.append(
                {"DiscreteResourceSpec": omitempty(Kind=resource.kind, Value=resource.count)}
            )
    return entries


# -- restarts, placement, networks, logs


def _restart_of(data: GoStruct) -> RestartPolicy:
    return RestartPolicy(
        condition=converted(data.text("Condition") or "any", RestartCondition),
        delay=seconds_or_none(data.given("Delay")),
        max_attempts=data.number("MaxAttempts"),
        window=seconds(data.number("Window")),
    )


def _show_restart(spec: TaskSpec) -> dict[str, Any] | None:
    policy = spec.restart
    if policy is None:
        return None
    window = duration(policy.window)
    return nonnull(
        Condition=str(policy.condition),
        Delay=duration_or_none(policy.delay),
        MaxAttempts=policy.max_attempts,
        Window=window if window or WINDOW in spec.given else None,
    )


def _placement_of(data: GoStruct) -> Placement:
    spreads = [preference.pointer("Spread") for preference in data.each("Preferences")]
    return Placement(
        constraints=data.texts("Constraints"),
        preferences=tuple(
            Preference(spread.text("SpreadDescriptor")) for spread in spreads if spread is not None
        ),
        max_replicas=data.number("MaxReplicas"),
        platforms=data.converted("Platforms", PLATFORM.from_struct),
    )


def _show_placement(spec: TaskSpec) -> dict[str, Any] | None:
    placement = spec.placement
    document = omitempty(
        Constraints=placement.constraints,
        Preferences=[
            {"Spread": {"SpreadDescriptor": preference.spread}}
            for preference in placement.preferences
        ],
        MaxReplicas=placement.max_replicas,
        Platforms=[PLATFORM.show(platform) for platform in placement.platforms],
    )
    return document if document or PLACEMENT in spec.given else None


# -- tasks


def without_invalid_name_servers(spec: TaskSpec) -> TaskSpec:
    """Return a stored spec without the invalid name servers that earlier versions accepted. The
    docker CLI decodes addresses strictly, so one of them would make a whole list unreadable."""
    container = spec.container
    if container is None or container.dns is None:
        return spec
    servers = tuple(filter(is_ip_address, container.dns.nameservers))
    dns = attrs.evolve(container.dns, nameservers=servers)
    return attrs.evolve(spec, container=attrs.evolve(container, dns=dns))


def show_task(task: Task) -> dict[str, Any]:
    """Convert the first part of a task, up to its desired state."""
    return {
        **common_fields(task),
        "Labels": {},
        "Spec": show_task_spec(without_invalid_name_servers(task.spec), runtime=False),
        **omitempty(ServiceID=task.service_id, Slot=task.slot, NodeID=task.node_id),
        "Status": _show_status(task),
        "DesiredState": str(task.desired_state),
    }


def show_task_end(task: Task) -> dict[str, Any]:
    """Convert the part of a task that follows its networks."""
    iteration = None if task.job_iteration is None else version(task.job_iteration)
    return {
        **omitempty(GenericResources=show_generic(task.assigned_generic)),
        **nonnull(JobIteration=iteration),
    }


def _show_status(task: Task) -> dict[str, Any]:
    # A task with an exit code had a container, even if its program could not start.
    had_id = bool(task.container_id or task.exit_code)
    container = {
        "ContainerID": container_id(task.id, task.container_id) if had_id else "",
        "PID": task.pid,
        "ExitCode": task.exit_code,
    }
    return {
        "Timestamp": format_time(task.status_at),
        "State": str(task.state),
        **omitempty(Message=split_note(task.message)[0], Err=task.err or retry_note(task)),
        **nonnull(ContainerStatus=container if _had_container(task) else None),
        "PortStatus": omitempty(
            Ports=[show_port(port) for port in published_on_host(task.port_status)]
        ),
    }


def _had_container(task: Task) -> bool:
    """Whether the agent reported a container, even one that could not be created."""
    if task.container_id:
        return True
    is_reported = TaskState.STARTING <= task.state < TaskState.REMOVE
    return is_reported and task.applied_at > 0


LOOPBACK_MARK = "@loopback"
"""Ends the name of a port that is open only at loopback, so that Docker's clients keep that."""


def show_port(port: PortConfig) -> dict[str, Any]:
    """Convert a published port, whose number is omitted if none was requested."""
    return omitempty(
        Name=port.name + LOOPBACK_MARK * port.is_loopback,
        Protocol=str(port.protocol),
        TargetPort=port.target_port,
        PublishedPort=port.published_port,
        PublishMode=str(port.publish_mode),
    )

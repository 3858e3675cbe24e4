"""Conversion of ``TaskSpec`` and tasks.

Docker distinguishes an empty part of a request (``"Placement": {}``) from a missing part.
``TaskSpec.given`` has the names of the parts that were present but empty.
"""

from __future__ import annotations

import json
from typing import Any

import attrs

from pyswarm._core.docker_api.convert.containers import container_of, show_container
from pyswarm._core.docker_api.convert.mounts import empty_driver
from pyswarm._core.docker_api.convert.parts import (
    GoStruct,
    StructMapping,
    common_fields,
    driver,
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
from pyswarm.model.backoff import retry_note
from pyswarm.model.host_ports import published_on_host
from pyswarm.model.specs import LIMITS, PLACEMENT, RESERVATIONS, RESOURCES, WINDOW
from pyswarm.model.step_notes import split_note
from pyswarm.model.validate import is_ip_address
from pyswarm.model.value import converted

PLUGIN = "plugin"
PLUGIN_PAYLOAD = "types.docker.com/RuntimePlugin"
"""The type of a plugin's payload, which is its spec's JSON here."""

_EMPTY_SPEC = TaskSpec()
NO_RESOURCES = _EMPTY_SPEC.resources
NO_PLACEMENT = _EMPTY_SPEC.placement
"""The default objects themselves: identical objects compare quickly."""

ATTACHMENT = StructMapping(
    NetworkAttachmentConfig, Target="target", Aliases="aliases", DriverOpts="driver_options"
)
RUNTIME_MISMATCH = "mismatched Runtime and *Spec fields"


def task_spec_of(data: GoStruct, networks: list[GoStruct]) -> TaskSpec:
    """Convert a decoded body to a task spec. ``networks`` are the networks at the top level of the
    service's spec, which apply if the task template has none.

    Raises ``InvalidArgument`` where Docker's conversion fails.
    """
    resources_data, placement_data = data.pointer("Resources"), data.pointer("Placement")
    resources = _resources_of(resources_data) if resources_data is not None else NO_RESOURCES
    placement = _placement_of(placement_data) if placement_data is not None else NO_PLACEMENT
    restart = data.pointer("RestartPolicy")
    empty_parts = _empty_resources(resources_data, resources) if resources_data is not None else []
    empty_parts += [PLACEMENT] if placement_data is not None and placement == NO_PLACEMENT else []
    empty_parts += [WINDOW] if restart is not None and restart.given("Window") == 0 else []
    empty_parts += filter(None, map(empty_driver, data.struct("ContainerSpec").each("Mounts")))
    return TaskSpec(
        **_runtime_of(data, resources.limits.pids),
        resources=resources,
        restart=_restart_of(restart),
        placement=placement,
        log_driver=log_driver_of(data.pointer("LogDriver")),
        networks=tuple(map(ATTACHMENT.from_struct, data.each("Networks") or networks)),
        force_update=data.number("ForceUpdate"),
        given=tuple(empty_parts),
    )


def show_task_spec(spec: TaskSpec, *, runtime: bool = True) -> dict[str, Any]:
    """Convert a task spec to JSON; the one within a task has no ``Runtime``."""
    kind = "container" if spec.generic is None else spec.generic.kind
    return {
        **nonnull(
            ContainerSpec=None
            if spec.container is None
            else show_container(spec.container, spec.given),
            PluginSpec=_show_plugin(spec.generic),
            NetworkAttachmentSpec=None
            if spec.attachment is None
            else {"ContainerID": spec.attachment.container_id},
            Resources=_show_resources(spec),
            RestartPolicy=_show_restart(spec),
            Placement=_show_placement(spec),
        ),
        **omitempty(Networks=[ATTACHMENT.show(network) for network in spec.networks]),
        **nonnull(LogDriver=show_log_driver(spec.log_driver)),
        "ForceUpdate": spec.force_update,
        **omitempty(Runtime=kind if runtime else ""),
    }


def _empty_resources(raw: GoStruct, resources: ResourceRequirements) -> list[str]:
    """Return the parts of the resources that the request has without content."""
    empty_parts = []
    if raw.pointer("Limits") is not None and resources.limits == NO_RESOURCES.limits:
        empty_parts.append(LIMITS)
    if raw.pointer("Reservations") is not None and (
        resources.reservations == NO_RESOURCES.reservations
    ):
        empty_parts.append(RESERVATIONS)
    if not empty_parts and resources == NO_RESOURCES:
        empty_parts.append(RESOURCES)
    return empty_parts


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
    limits, reservations = data.pointer("Limits"), data.pointer("Reservations")
    swap = data.given("SwapBytes")
    if swap and not (limits is not None and limits.number("MemoryBytes")):
        raise InvalidArgument("memory swap provided, but no memory-limit was set")
    return ResourceRequirements(
        limits=_limits_of(limits) if limits is not None else NO_RESOURCES.limits,
        reservations=amounts_of(reservations)
        if reservations is not None
        else NO_RESOURCES.reservations,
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
        discrete, named = (
            resource.pointer("DiscreteResourceSpec"),
            resource.pointer("NamedResourceSpec"),
        )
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


def _restart_of(data: GoStruct | None) -> RestartPolicy | None:
    if data is None:
        return None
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
        platforms=tuple(
            Platform(platform.text("OS"), platform.text("Architecture"))
            for platform in data.each("Platforms")
        ),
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
        Platforms=[show_platform(platform) for platform in placement.platforms],
    )
    return document if document or PLACEMENT in spec.given else None


def show_platform(platform: Platform) -> dict[str, Any]:
    """Convert a platform: its architecture and operating system."""
    return omitempty(Architecture=platform.architecture, OS=platform.os)


def log_driver_of(data: GoStruct | None) -> LogDriver | None:
    return None if data is None else LogDriver(data.text("Name"), data.map("Options"))


def show_log_driver(log: LogDriver | None) -> dict[str, Any] | None:
    return None if log is None else driver(log.name, log.options)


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


def show_port(port: PortConfig) -> dict[str, Any]:
    """Convert a published port, whose number is omitted if none was requested."""
    return omitempty(
        Name=port.name,
        Protocol=str(port.protocol),
        TargetPort=port.target_port,
        PublishedPort=port.published_port,
        PublishMode=str(port.publish_mode),
    )

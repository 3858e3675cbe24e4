"""Warnings about settings that are valid, as in Docker, but have no effect here.

Refusing them would break stack files and programs that work. Each warning names the setting, and
explains why it has no effect and what to do.
"""

from collections.abc import Iterator

import attrs

from pyswarm._core.network.proxy_protocol import ignored_on_host, version_on_host
from pyswarm._core.orchestrator.address_usage import has_custom_ipam
from pyswarm._core.orchestrator.global_ import wants_task_on
from pyswarm._core.orchestrator.task import is_wanted
from pyswarm._core.store import Reader
from pyswarm.errors import shown
from pyswarm.model import (
    Availability,
    ContainerSpec,
    FailureAction,
    Global,
    GlobalJob,
    MountType,
    NetworkSpec,
    PublishMode,
    ReplicatedJob,
    RestartCondition,
    Service,
    ServiceSpec,
)
from pyswarm.model.resources import NANO
from pyswarm.model.rules.validate import is_ip_address
from pyswarm.model.settings.label_settings import HOST_PROXY_LABEL, PROXY_LABEL
from pyswarm.model.settings.probes import has_health_check
from pyswarm.model.specs import total_completions
from pyswarm.scheduler.matching.shape import level_of

IMPLAUSIBLE_S = 10**8  # more than three years, but only 100 ms in Docker's nanoseconds
IMPLAUSIBLE_CPUS = 10**6  # Docker's smallest amount, a thousandth of a CPU, in nano-CPUs


def ignored_in_service(spec: ServiceSpec, *, has_mesh: bool) -> Iterator[str]:
    """Yield a warning for each setting of a service that has no effect. ``has_mesh`` is whether
    the nodes open published ports."""
    for port in spec.endpoint.ports if spec.endpoint is not None and not has_mesh else ():
        # A program that shares its host's network opens its target port by itself.
        if port.publish_mode is PublishMode.INGRESS and port.published_port != port.target_port:
            number = port.published_port or f"for {port.target_port}"
            yield (
                f"service {spec.name}: the published port {number}/{port.protocol} is not opened, "
                "because this node's network has no sockets; start the node with listen_addr"
            )
    yield from ignored_by_any_swarm(spec)
    yield from _ignored_proxy_protocol(spec)
    if any(network.driver_options for network in spec.task.networks):
        yield f"service {spec.name}: driver options of its network attachments are ignored"


def _ignored_proxy_protocol(spec: ServiceSpec) -> Iterator[str]:
    ports = spec.endpoint.ports if spec.endpoint is not None else ()
    on_host = [port for port in ports if port.publish_mode is PublishMode.HOST]
    in_mesh, for_host = spec.labels.get(PROXY_LABEL), version_on_host(spec.task)
    for label, version, has_ports, scope in (
        (PROXY_LABEL, in_mesh, ports, "published ports"),
        (HOST_PROXY_LABEL, for_host, on_host, "ports in host mode"),
    ):
        ignored = f"service {spec.name}: the label {label} is ignored"
        if version not in (None, "v2"):
            yield f"{ignored}, because its value is {version!r}; the only supported version is v2"
        elif version and not has_ports:
            yield f"{ignored}, because it applies only to {scope}"
    if HOST_PROXY_LABEL in spec.labels:
        yield f"service {spec.name}: {HOST_PROXY_LABEL} is ignored unless it is a container label"
    yield from ignored_on_host(spec.name, spec.labels, spec.task, ports)


def ignored_by_any_swarm(spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning for each setting of a service that Docker's managers ignore too."""
    yield from dict.fromkeys([*senseless_values(spec), *ignored_preferences(spec)])
    for need in spec.task.resources.reservations.generic:
        if need.count < 0:
            yield (
                f"service {spec.name}: the reservation of {need.count} {need.kind} is ignored; "
                "reserve a positive number"
            )
    if isinstance(spec.mode, ReplicatedJob | GlobalJob) and spec.rollback is not None:
        yield f"service {spec.name}: rollback settings are ignored for a job"
    elif spec.rollback is not None and spec.rollback.failure_action is FailureAction.ROLLBACK:
        yield f"service {spec.name}: a failed rollback cannot be rolled back, and pauses instead"


def ignored_preferences(spec: ServiceSpec, spared: tuple[str, ...] = ()) -> Iterator[str]:
    """Yield a warning for each placement preference that names no label."""
    for preference in spec.task.placement.preferences:
        if level_of(preference) is None and preference.spread.lower() not in spared:
            yield (
                f"service {spec.name}: the placement preference {preference.spread!r} is ignored "
                "by the scheduler; spread over node.labels.KEY or engine.labels.KEY"
            )


def senseless_values(spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each value that no program means. The Engine API accepts them with a
    warning, since Docker accepts them too."""
    yield from _in_wrong_units(spec)
    yield from ignored_preferences(spec, ("node.id", "node.hostname"))  # the default spreads so
    if (container := spec.task.container) is None:
        return
    test = container.healthcheck.test if container.healthcheck is not None else ()
    if test and test[0] != "NONE" and not has_health_check(spec.task):
        yield f'service {spec.name}: its health check would not run; begin the list with "CMD"'
    for entry in container.hosts:
        words = entry.split()
        if len(words) > 1 and words[0] != "host-gateway" and not is_ip_address(words[0]):
            yield (
                f"service {spec.name}: the host entry {shown(entry)} does not begin with an IP "
                'address; write it like "192.0.2.7 db"'
            )


def _in_wrong_units(spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning for each number that is plainly in the units of Docker's API."""
    task, container = spec.task, spec.task.container
    parts = {
        "": container,
        "healthcheck ": container and container.healthcheck,
        "restart_": task.restart,
        "update_": spec.update,
        "rollback_": spec.rollback,
    }
    for prefix, part in parts.items():
        for name, value in attrs.asdict(part, recurse=False).items() if part else ():
            if isinstance(value, float) and value >= IMPLAUSIBLE_S:
                yield (
                    f"service {spec.name}: {prefix}{name} is {value // (365 * 86400):.0f} years; "
                    f'durations are seconds, not nanoseconds, so you may mean "{value / NANO:g}s"'
                )
    cpus = max(task.resources.limits.nano_cpus, task.resources.reservations.nano_cpus) // NANO
    if cpus >= IMPLAUSIBLE_CPUS:
        yield (
            f"service {spec.name} asks for {cpus} CPUs; the unit is CPUs, not nano-CPUs, so you "
            f"may mean {cpus / NANO:g}"
        )


def ignored_by_docker(spec: ServiceSpec, view: Reader) -> Iterator[str]:
    """Yield a warning for each setting that has another effect on a Docker swarm. Its managers
    refill a job's failed slot whenever another of its tasks ends, and never count a global job's
    attempts."""
    if version_on_host(spec.task) is not None:
        yield f"service {spec.name}: Docker ignores the label {HOST_PROXY_LABEL}"
    for text in unowned_volumes(spec.task.container) if spec.task.container else ():
        yield f"service {spec.name}: Docker {text}"
    for mount in spec.task.container.mounts if spec.task.container else ():
        for name in ("create_mountpoint", "read_only_non_recursive", "read_only_force_recursive"):
            if mount.bind is not None and getattr(mount.bind, name):
                yield f"service {spec.name}: Docker drops {name} from the mount at {mount.target}"
    mode, policy = spec.mode, spec.task.restart
    if policy is None or not isinstance(mode, ReplicatedJob | GlobalJob):
        return
    if isinstance(mode, ReplicatedJob):
        is_affected = total_completions(mode) > 1
    else:
        is_affected = bool(policy.max_attempts) or view.count("node") > 1
    if is_affected and (policy.max_attempts or policy.condition is RestartCondition.NONE):
        yield (
            f"service {spec.name}: Docker does not keep to the restart policy of a job that is "
            "global or has several tasks; remove the job once it has failed"
        )


def has_other_user(container: ContainerSpec) -> bool:
    """Return whether the service names a user other than root."""
    return container.user.partition(":")[0] not in ("", "0", "root")


def unowned_volumes(container: ContainerSpec) -> Iterator[str]:
    """Yield what Docker by itself does with each volume that the service's user may need to own."""
    for mount in container.mounts if has_other_user(container) else ():
        if mount.type is MountType.VOLUME and not mount.read_only:
            yield (
                f"does not give a new volume to user {container.user}, who can write to it only if "
                f"the image has a directory {mount.target} that this user can write to"
            )


def without_nodes(spec: ServiceSpec, view: Reader) -> Iterator[str]:
    """Yield a warning for a global service or job that no node is eligible for."""
    if not isinstance(spec.mode, Global | GlobalJob):
        return
    service = attrs.evolve(view.by_name("service", spec.name) or Service("", spec), spec=spec)
    for node in view.nodes():
        tasks = view.tasks_of_slot(service.id, 0, node.id)
        is_active = node.spec.availability is Availability.ACTIVE
        if (is_active or any(map(is_wanted, tasks))) and wants_task_on(view, service, node, tasks):
            return
    yield (
        f"service {spec.name} runs nowhere, because no active node meets its constraints and is "
        "free of taints that it does not tolerate"
    )


def ignored_in_network(spec: NetworkSpec, *, shares_network: bool) -> Iterator[str]:
    """Yield a warning for each setting of a network that has no effect. ``shares_network`` is
    whether the node's tasks run without overlay networking."""
    if spec.internal and spec.driver == "overlay" and shares_network:
        yield (
            f"network {spec.name} is internal, but this node has no overlay networking, so its "
            "tasks can still connect to the outside; see docs/how-to/networks.md for what it needs"
        )
    if spec.ipam.options and not has_custom_ipam(spec):
        names = ", ".join(spec.ipam.options)
        yield f"network {spec.name}: the default IPAM driver has no options, and ignores {names}"
    has_ipv6 = any(":" in config.subnet for config in spec.ipam.configs)
    if spec.ipv6 and not has_ipv6 and not has_custom_ipam(spec):
        yield f"network {spec.name} gets no IPv6 addresses; give it an IPv6 subnet"
    if spec.config_from:
        yield (
            f"network {spec.name}: nodes do not read settings from {spec.config_from}, so its "
            "tasks get no addresses; give the network its own subnet instead"
        )

"""Validation rules for several fields together, in Docker's order and with its messages.

Each value is well-typed by construction; this module checks whether the values in a request are
consistent as a whole. The control API checks what depends on other objects (does the secret exist?
is the port free?). Checks of constraints and templates are passed in, as they belong to other
packages.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from ipaddress import ip_address

import attrs

from pyswarm.errors import InvalidArgument, Unimplemented, shown
from pyswarm.model.images import is_image_reference
from pyswarm.model.resources import NANO, ResourceRequirements
from pyswarm.model.settings.env_secrets import check_env_secrets
from pyswarm.model.settings.label_settings import check_settings
from pyswarm.model.settings.probes import check_probe, is_probe
from pyswarm.model.settings.references import check_account, check_files
from pyswarm.model.settings.shares import check_shares
from pyswarm.model.specs import (
    ContainerSpec,
    EndpointSpec,
    GenericSpec,
    GlobalJob,
    Healthcheck,
    Mount,
    ReplicatedJob,
    RestartPolicy,
    ServiceSpec,
    SwarmSpec,
    TaskSpec,
    UpdateConfig,
)
from pyswarm.model.states import EndpointMode, PublishMode
from pyswarm.model.strings import go_quote

CPU_MIN = 1_000_000  # nano-CPUs
MEMORY_MIN = 4 * 1024 * 1024
DNS_NAME_MAX = 63  # a label of a DNS name
NAME_MAX = 64
CERT_EXPIRY_MIN = 3600.0
HEARTBEAT_MIN_S = 0.01  # with less, healthy nodes miss their heartbeats and lose their tasks
HEARTBEAT_MAX_S = 86400.0  # with more, a dead node practically never loses its tasks
NEGATIVE_HEARTBEAT = "heartbeat time period cannot be a negative duration"

_dns_name = re.compile(r"[a-zA-Z0-9](?:[-_]*[A-Za-z0-9])*")
_free_name = re.compile(r"[a-zA-Z0-9]+(?:[a-zA-Z0-9\-_.]*[a-zA-Z0-9])?")
CheckConstraints = Callable[[Sequence[str]], object]
Expand = Callable[[ContainerSpec], ContainerSpec]
Rule = tuple[str, Callable[[], object]]


def validate_name(kind: str, name: str) -> None:
    """Raise ``InvalidArgument`` unless objects of ``kind`` can have this name."""
    if kind in ("service", "network"):
        if not name:
            raise InvalidArgument("meta: name must be provided")
        if not _dns_name.fullmatch(name):
            raise _invalid_dns_name("name must be valid as a DNS name component", kind, name)
        if len(name) > DNS_NAME_MAX:
            raise _invalid_dns_name("name must be 63 characters or fewer", kind, name)
    elif kind in ("secret", "config"):
        if not name:
            raise InvalidArgument("name must be provided")
        if len(name) > NAME_MAX or not _free_name.fullmatch(name):
            rule = (
                "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end "
                "character must be [a-zA-Z0-9]"
            )
            raise _invalid_name(rule, name, shown(name))
    elif kind == "swarm":
        if name != "default":
            raise InvalidArgument('swarm spec must be named "default"')
    elif not name:
        raise InvalidArgument(_nameless.get(kind, "meta: name must be provided"))


def _invalid_dns_name(docker_message: str, kind: str, name: str) -> InvalidArgument:
    rule = (
        f"use at most {DNS_NAME_MAX} ASCII letters, digits, '-' and '_', and begin and end with a "
        "letter or digit"
    )
    return _invalid_name(docker_message, name, f"{shown(name)} cannot name a {kind}; {rule}")


def _invalid_name(docker_message: str, name: str, addition: str) -> InvalidArgument:
    """Add to Docker's message, which omits the name. The Engine API answers with the original."""
    details = {"name": name[:NAME_MAX], "docker_message": docker_message}
    return InvalidArgument(f"{docker_message}: {addition}", details=details)


_nameless = {
    "extension": "extension name must be provided",
    "resource": "Resource must have a name",
}


def validate_service_spec(
    spec: ServiceSpec,
    *,
    check_constraints: CheckConstraints | None = None,
    expand: Expand | None = None,
) -> None:
    """Raise ``InvalidArgument`` if the spec is invalid by itself.

    ``check_constraints`` and ``expand`` raise on malformed constraints and templates. They are
    called where Docker checks these, so that a spec with several mistakes gets the same error as in
    Docker.
    """
    for _, check in _service_rules(spec, check_constraints, expand):
        check()


def spec_errors(spec: ServiceSpec, *, expand: Expand) -> Iterator[tuple[str, InvalidArgument]]:
    """Yield the errors of all rules that a spec breaks, not only the first, each with the part that
    it concerns ("resources", "mounts", …). Constraints are not checked."""
    container = spec.task.container
    if container is not None:
        try:
            spec = attrs.evolve(spec, task=attrs.evolve(spec.task, container=expand(container)))
        except InvalidArgument as error:
            yield "container", error
    name_servers: Rule = "dns", partial(check_name_servers, spec)
    for part, check in (*_service_rules(spec, None, None), name_servers):
        try:
            check()
        except InvalidArgument as error:
            yield part, error


def _service_rules(
    spec: ServiceSpec, check_constraints: CheckConstraints | None, expand: Expand | None
) -> Iterator[Rule]:
    """Yield the rules for the parts that the spec has, in Docker's order."""
    yield "name", partial(validate_name, "service", spec.name)
    yield from _task_rules(spec.task, check_constraints, expand)
    if isinstance(spec.mode, (ReplicatedJob, GlobalJob)):
        yield "update", partial(_check_job, spec)
    else:
        if spec.update is not None:
            yield "update", partial(_check_update, spec.update, "update")
        if spec.rollback is not None:
            yield "rollback", partial(_check_update, spec.rollback, "rollback")
    if spec.endpoint is not None:
        yield "ports", partial(_check_endpoint, spec.endpoint)
    if spec.labels:
        yield "labels", partial(check_settings, spec)


def _task_rules(
    spec: TaskSpec, check_constraints: CheckConstraints | None, expand: Expand | None
) -> Iterator[Rule]:
    yield "resources", partial(_check_resources, spec.resources)
    if spec.restart is not None:
        yield "restart", partial(_check_restart, spec.restart)
    if check_constraints is not None:
        yield "constraints", partial(check_constraints, spec.placement.constraints)
    container = spec.container
    if container is None:
        yield "runtime", partial(_check_runtime, spec)
        return
    if container.secrets:
        yield "secrets", partial(check_env_secrets, container)
        yield "secrets", partial(check_files, "secret", container.secrets)
    if container.configs:
        yield "configs", partial(check_files, "config", container.configs)
    yield "privileges", partial(check_account, container)
    if expand is not None:
        container = expand(container)
    yield "image", partial(_check_image, container.image)
    if container.mounts:
        yield "mounts", partial(_check_mounts, container.mounts)
    if container.healthcheck is not None:
        yield "healthcheck", partial(_check_health, container.healthcheck)


def is_ip_address(text: str) -> bool:
    """Return whether ``text`` is an IPv4 or IPv6 address, without a port."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def check_name_servers(spec: ServiceSpec, stored: ServiceSpec | None = None) -> None:
    """Raise ``InvalidArgument`` for a name server that is not an address. A name server that the
    ``stored`` spec already has is accepted, so that a service from before format 3 can still be
    updated."""
    for server in _name_servers(spec):
        if not is_ip_address(server) and (stored is None or server not in _name_servers(stored)):
            raise InvalidArgument(
                f"invalid name server {server!r}: expected an IP address without a port"
            )


def _name_servers(spec: ServiceSpec) -> tuple[str, ...]:
    container = spec.task.container
    return container.dns.nameservers if container and container.dns else ()


def validate_swarm_spec(spec: SwarmSpec) -> None:
    """Raise ``InvalidArgument`` if the swarm's settings are invalid."""
    if spec.ca.node_cert_expiry < CERT_EXPIRY_MIN:
        raise InvalidArgument("minimum certificate expiry time is: 1h0m0s")
    for external in spec.ca.external_cas:
        if external.protocol != "cfssl":
            raise InvalidArgument(f"invalid protocol: {go_quote(str(external.protocol))}")
    if spec.heartbeat_period < 0:
        raise InvalidArgument(NEGATIVE_HEARTBEAT)
    if spec.raft.election_tick <= spec.raft.heartbeat_tick:
        raise InvalidArgument("election tick must be greater than heartbeat tick")
    validate_name("swarm", spec.name or "default")


def check_heartbeat_period(seconds: float) -> None:
    """Raise ``InvalidArgument`` for a period with which no swarm works. The Engine API does not
    call this, because Docker accepts any period."""
    if seconds < 0:
        raise InvalidArgument(NEGATIVE_HEARTBEAT)
    if seconds and not HEARTBEAT_MIN_S <= seconds <= HEARTBEAT_MAX_S:
        raise InvalidArgument(
            f"a heartbeat period of {seconds:g}s is not between 10ms and 24h",
            hint="a node is down after three periods without a heartbeat; 0 selects the default "
            "of 5s",
        )


# -- parts of a task


def _check_resources(wanted: ResourceRequirements) -> None:
    for part in (wanted.limits, wanted.reservations):
        if part.nano_cpus != 0 and part.nano_cpus < CPU_MIN:
            raise InvalidArgument(
                f"invalid cpu value {_short(part.nano_cpus / NANO)}: Must be at least "
                f"{_short(CPU_MIN / NANO)}"
            )
        if part.memory_bytes != 0 and part.memory_bytes < MEMORY_MIN:
            raise InvalidArgument(
                f"invalid memory value {part.memory_bytes}: Must be at least 4MiB"
            )
    check_shares(wanted.reservations.generic)


def _short(number: float) -> str:
    return repr(number).removesuffix(".0")


def _check_restart(policy: RestartPolicy) -> None:
    if policy.delay is not None and policy.delay < 0:
        raise InvalidArgument("TaskSpec: restart-delay cannot be negative")
    if policy.window < 0:
        raise InvalidArgument("TaskSpec: restart-window cannot be negative")


def _check_runtime(spec: TaskSpec) -> None:
    if spec.attachment is not None:
        raise Unimplemented("RuntimeSpec: unimplemented runtime in service spec")
    if spec.generic is None:
        raise InvalidArgument("TaskSpec: missing runtime")
    _check_generic(spec.generic)


def _check_image(image: str) -> None:
    if not image:
        raise InvalidArgument("ContainerSpec: image reference must be provided")
    if not is_image_reference(image):
        raise InvalidArgument(f"ContainerSpec: {go_quote(image)} is not a valid repository/tag")


def _check_mounts(mounts: Sequence[Mount]) -> None:
    targets: dict[str, None] = {}
    for mount in mounts:
        if mount.target in targets:
            raise InvalidArgument(f"ContainerSpec: duplicate mount point: {mount.target}")
        targets[mount.target] = None


def _check_health(check: Healthcheck) -> None:
    if is_probe(check):
        check_probe(check)
    for label, seconds in (
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ):
        if seconds != 0 and seconds < 0.001:
            raise InvalidArgument(f"ContainerSpec: {label} in HealthConfig cannot be less than 1ms")
    if check.retries < 0:
        raise InvalidArgument("ContainerSpec: Retries in HealthConfig cannot be negative")


def _check_generic(spec: GenericSpec) -> None:
    if len(spec.kind) < 3:
        raise InvalidArgument(f"Generic runtime: Invalid name {go_quote(spec.kind)}")
    if spec.kind in ("container", "attachment"):
        raise InvalidArgument(f"Generic runtime: {spec.kind} is a reserved name")
    if not spec.payload_type:
        raise InvalidArgument("Generic runtime: missing payload type")
    if not spec.payload:
        raise InvalidArgument("Generic runtime: has an empty payload")


# -- parts of a service


def _check_job(spec: ServiceSpec) -> None:
    if spec.update is not None:
        raise InvalidArgument("Jobs may not have an update config")


def _check_update(config: UpdateConfig, what: str) -> None:
    if not config.delay >= 0:  # refuses NaN too
        raise InvalidArgument(f"TaskSpec: {what}-delay cannot be negative")
    if config.monitor is not None and not config.monitor >= 0:
        raise InvalidArgument(f"TaskSpec: {what}-monitor cannot be negative")
    if not 0 <= config.max_failure_ratio <= 1:
        raise InvalidArgument(
            f"TaskSpec: {what}-maxfailureratio cannot be less than 0 or bigger than 1"
        )


def _check_endpoint(spec: EndpointSpec) -> None:
    published: dict[tuple[int, object], None] = {}
    for port in spec.ports:
        if spec.mode is EndpointMode.DNSRR and port.publish_mode is PublishMode.INGRESS:
            raise InvalidArgument(
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode"
            )
        is_forwarded = port.publish_mode is PublishMode.INGRESS and str(port.protocol) != "sctp"
        if port.is_loopback and not is_forwarded:
            raise InvalidArgument(
                f"port {port.target_port} cannot be limited to loopback, because in host mode or "
                "with SCTP a task may open it itself",
                hint="publish it in ingress mode, or remove the address",
            )
    for port in spec.ports:
        key = (port.published_port, port.protocol)
        if port.published_port and key in published:
            raise InvalidArgument("EndpointSpec: duplicate published ports provided")
        published[key] = None

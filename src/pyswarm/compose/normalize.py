"""Rewrites keys that only ``docker compose`` reads as their equivalents in a stack file.

This runs once, after all files are merged. ``mem_limit`` becomes ``deploy.resources.limits.memory``
and ``tmpfs`` becomes a mount, for example, so the rest of the package knows only one form of each
setting. Services whose profiles are not active are removed here too.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from pyswarm.compose.docker_form import DROPPED_BY_DOCKER
from pyswarm.compose.entry import Severity
from pyswarm.compose.files import ProjectFiles
from pyswarm.compose.mounts import VolumeUse
from pyswarm.compose.services import DEFAULT_NETWORK, HAS_MISTAKES, ObjectUse
from pyswarm.compose.specs import Origin
from pyswarm.model.parse import parse_cpus

Service = dict[str, Any]

UNDER_DEPLOY: dict[str, tuple[str, ...]] = {
    "mem_limit": ("resources", "limits", "memory"),
    "cpus": ("resources", "limits", "cpus"),
    "pids_limit": ("resources", "limits", "pids"),
    "mem_reservation": ("resources", "reservations", "memory"),
    "scale": ("replicas",),
}
"""Keys of a service, with the path below ``deploy`` that has the same meaning."""


CPU_PERIOD = 100_000  # the kernel's default, in microseconds


def normalize(project: ProjectFiles) -> None:
    """Rewrite the services of ``project`` in place. Mistakes are collected."""
    services: dict[str, Service] = project.raw.get("services", {})
    for key, service in services.items():
        if HAS_MISTAKES in service:
            continue
        origin = Origin(project.origins[key])
        with origin.find().collecting_errors():
            _disabled_check(service, origin)
            _resources(service, origin)
            _volumes_from(service, services, origin)
            _memory_mounts(service, origin)
            _network_mode(service, project.raw, origin)
    for service in services.values():
        _links(service, services)
        _make_dependencies_jobs(service, services)
    for service in services.values():
        _no_restart(service)


def without_dropped_keys(raw: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of merged files with only the keys that ``docker stack deploy`` uses."""
    services = {
        name: {key: value for key, value in service.items() if key not in DROPPED_BY_DOCKER}
        for name, service in raw.get("services", {}).items()
    }
    return {**raw, "services": services}


def select_profiles(services: dict[str, Service], active: Collection[str]) -> None:
    """Remove the services that have profiles, none of which is active."""
    inactive = {
        key: profiles
        for key, service in services.items()
        if (profiles := service.pop("profiles", ()))
        if "*" not in active and not any(profile in active for profile in profiles)
    }
    for key in inactive:
        del services[key]
    for service in services.values():
        for name, use in service.get("depends_on", {}).items():
            if name in inactive and use.raw.get("required", True):
                problem = f"service {name!r} is left out, because none of its profiles is active"
                use.entry.note(use.entry.refuse(problem, f"select --profile {inactive[name][0]}"))


def _disabled_check(service: Service, origin: Origin) -> None:
    """Remove the ``test`` of a disabled health check. In the ``stack`` dialect, this applies only
    to the test of an earlier file, and any other contradicts ``disable``."""
    check = service.get("healthcheck", {})
    if not (check.get("disable") and check.get("test")):
        return
    written = [entry.value.get("healthcheck", ()) for entry in origin.entries if not entry.is_null]
    last = next((keys for keys in reversed(written) if "test" in keys or "disable" in keys), ())
    if "test" not in last or origin.find().notes.dialect == "compose":
        service["healthcheck"] = {key: value for key, value in check.items() if key != "test"}


def _resources(service: Service, origin: Origin) -> None:
    quota, period = service.pop("cpu_quota", 0), service.pop("cpu_period", 0) or CPU_PERIOD
    if quota > 0 and "cpus" in service:
        raise origin.find("cpu_quota").refuse("'cpu_quota' and 'cpus' contradict", "keep one")
    if quota > 0:
        service["cpus"] = f"{quota / period:.9f}".rstrip("0").rstrip(".")
    for key, path in UNDER_DEPLOY.items():
        value = service.pop(key, None)
        if value is None or (key == "pids_limit" and value < 0):
            continue
        section = service
        for step in ("deploy", *path[:-1]):
            section[step] = section = dict(section.get(step, {}))
        other: Any = section.setdefault(path[-1], value)
        if parse_cpus(other) != parse_cpus(value) if key == "cpus" else other != value:
            problem = f"{key!r} and 'deploy.{'.'.join(path)}' have different values"
            raise origin.find(key).refuse(problem, "keep one of them")
    memory = service.get("deploy", {}).get("resources", {}).get("limits", {}).get("memory", 0)
    total = service.get("memswap_limit", 0)
    if total > 0 and not 0 < memory <= total:
        problem = (
            "this is the sum of memory and swap, so it needs a memory limit that is not larger"
        )
        raise origin.find("memswap_limit").refuse(problem, "set 'mem_limit'")


def _volumes_from(service: Service, services: Mapping[str, Service], origin: Origin) -> None:
    """Mount the named volumes and bind mounts of other services."""
    for written in service.pop("volumes_from", ()):
        name, _, mode = written.removeprefix("service:").partition(":")
        entry = origin.find("volumes_from")
        if name not in services or "volumes_from" in services[name]:
            problem = f"{written!r} is not a service of this stack that lists its own volumes"
            raise entry.refuse(problem, "name the volume under 'volumes:' of both services")
        for use in services[name].get("volumes", ()):
            if use.raw["type"] == "tmpfs":
                continue
            if not use.raw.get("source"):
                problem = f"tasks cannot share the anonymous volume at {use.target}"
                raise entry.refuse(problem, "give the volume a name")
            access = {"read_only": True} if mode == "ro" else {}
            _mount(service, VolumeUse({**use.raw, **access}, use.entry))


def _memory_mounts(service: Service, origin: Origin) -> None:
    for use in service.pop("tmpfs", ()):
        _mount(service, use)
    if size := service.pop("shm_size", 0):
        raw = {"type": "tmpfs", "target": "/dev/shm", "tmpfs": {"size": size}}
        _mount(service, VolumeUse(raw, origin.find("shm_size")))


def _mount(service: Service, use: VolumeUse) -> None:
    """Add a mount, unless the service's own ``volumes`` has a mount at that target."""
    volumes = service.get("volumes", ())
    if all(volume.target != use.target for volume in volumes):
        service["volumes"] = (*volumes, use)


def _network_mode(service: Service, raw: dict[str, Any], origin: Origin) -> None:
    mode = service.get("network_mode", "")
    if mode in ("", "default"):
        return
    entry = origin.find("network_mode")
    if service.get("networks"):
        # `docker stack deploy` accepts both, and uses the networks.
        del service["network_mode"]
        problem = "this contradicts 'networks', so it is ignored"
        entry.warn(problem, "keep one of them", Severity.SERIOUS)
    elif mode.startswith(("service:", "container:")):
        problem = "tasks cannot share a network namespace, so this traffic would not be confined"
        raise entry.refuse(problem, "put both services on an internal network, and use a proxy")
    elif mode == "none":
        problem = "tasks join no network of the swarm, but can still connect through their node"
        entry.warn(problem, "use a network with 'internal: true' to block that", Severity.SERIOUS)
    else:
        key = f"network-mode-{mode}"
        network = {"name": mode, "external": True, "entry": entry}
        raw["networks"] = {**raw.get("networks", {}), key: network}
        service["networks"] = {key: ObjectUse(key, {}, entry)}
        del service["network_mode"]


def _links(service: Service, services: Mapping[str, Service]) -> None:
    """Give linked services their aliases, on the networks that both services share."""
    for link in service.pop("links", ()):
        name, _, alias = link.key.partition(":")
        if name not in services:
            link.entry.warn(f"there is no service {name!r} to link to", "leave it out")
            continue
        if alias in ("", name) or "network_mode" in services[name]:
            continue
        default = {DEFAULT_NETWORK: ObjectUse(DEFAULT_NETWORK, {}, link.entry)}
        networks = services[name]["networks"] = dict(services[name].get("networks") or default)
        for key in service.get("networks") or default:
            if key in networks and alias not in (aliases := networks[key].raw.get("aliases", ())):
                raw = {**networks[key].raw, "aliases": (*aliases, alias)}
                networks[key] = ObjectUse(key, raw, networks[key].entry)


def _make_dependencies_jobs(service: Service, services: Mapping[str, Service]) -> None:
    """Turn the services whose completion ``service`` waits for into jobs."""
    for name, use in service.get("depends_on", {}).items():
        other = services.get(name)
        if other is None or use.raw.get("condition") != "service_completed_successfully":
            continue
        deploy = other.get("deploy", {})
        policy = other.get("restart", "no")
        is_endless = not isinstance(policy, str) and str(policy.condition) == "any"
        if "mode" not in deploy and not is_endless:
            once = {"restart_policy": {"condition": "none"}} if isinstance(policy, str) else {}
            other["deploy"] = {"mode": "replicated-job", **once, **deploy}


def _no_restart(service: Service) -> None:
    """Apply ``restart: "no"``, which ``docker stack deploy`` reads as no policy at all."""
    deploy = service.get("deploy", {})
    if service.get("restart") == "no" and "restart_policy" not in deploy:
        service["deploy"] = {**deploy, "restart_policy": {"condition": "none"}}

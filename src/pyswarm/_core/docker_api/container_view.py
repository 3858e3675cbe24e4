"""A task in the form of a container: as a row of the list, and in full for ``inspect``."""

import hashlib
from collections.abc import Mapping
from typing import Any, TypeAlias

from pyswarm._core.docker_api.convert.containers import show_container
from pyswarm._core.docker_api.convert.mounts import show_mount
from pyswarm._core.docker_api.convert.parts import nonnull, omitempty
from pyswarm._core.docker_api.local import Container
from pyswarm._core.docker_api.rendering import format_time
from pyswarm.errors import InvalidArgument
from pyswarm.model import ContainerSpec, Mount, MountType, NetworkAttachment, PortConfig, TaskState
from pyswarm.model.images import ImageReference
from pyswarm.model.rules.causes import ErrorCause, error_cause
from pyswarm.model.rules.validate import is_ip_address
from pyswarm.model.settings.host_ports import published_on_host
from pyswarm.model.strings import quantity

Names: TypeAlias = Mapping[str, str]  # the names of networks, by id
Paths: TypeAlias = Mapping[str, str]  # the directories of this node's volumes, by name

LABELS = "com.docker.swarm."
SHM_BYTES = 64 * 1024 * 1024  # the size of /dev/shm in Docker


def state_of(container: Container) -> str:
    """Return Docker's name for the state: ``created``, ``running`` or ``exited``."""
    state = container.task.state
    if state is TaskState.RUNNING or (state is TaskState.STARTING and container.started_at):
        return "running"
    return "created" if state < TaskState.RUNNING else "exited"


def labels_of(container: Container) -> dict[str, str]:
    """Return the container's labels, and the labels by which Docker identifies its task."""
    task, spec = container.task, container.spec
    swarm_labels = {
        "node.id": container.node_id,
        "service.id": task.service_id,
        "service.name": task.service_name,
        "task": "",
        "task.id": task.id,
        "task.name": task.name,
    }
    labels = {**spec.labels, **{LABELS + key: value for key, value in swarm_labels.items()}}
    return dict(sorted(labels.items()))


def image_id(name: str) -> str:
    """Return an image's id, derived from its name, as images here have no content of their own."""
    return "sha256:" + hashlib.sha256(f"image {name}".encode()).hexdigest()


def image_of(spec: ContainerSpec) -> str:
    """Return the name of a container's image with its tag, as in the list of images."""
    try:
        return str(ImageReference.parse(spec.image).tagged)
    except InvalidArgument:
        return spec.image


def endpoint_id(*parts: str) -> str:
    """Derive an id for an object that has an id in Docker but none in pyswarm."""
    return hashlib.sha256(" ".join(parts).encode()).hexdigest()


def mac_address(address: str) -> str:
    """Return the MAC address that Docker derives from an IPv4 address; "" for any other."""
    octets = address.partition("/")[0].split(".")
    is_v4 = len(octets) == 4
    return ":".join(["02", "42", *(f"{int(octet):02x}" for octet in octets)]) if is_v4 else ""


# -- listing


def container_row(container: Container, networks: Names, now: float) -> dict[str, Any]:
    """Return a row of ``docker ps``."""
    task, spec = container.task, container.spec
    return {
        "Id": container.id,
        "Names": ["/" + task.name],
        "Image": image_of(spec),
        "ImageID": image_id(image_of(spec)),
        "Command": " ".join(_argv(container)),
        "Created": int(container.created_at),
        "Ports": [_row_port(port) for port in published_on_host(task.port_status)],
        "Labels": labels_of(container),
        "State": state_of(container),
        "Status": status_text(container, now),
        "HostConfig": {"NetworkMode": "default"},
        "NetworkSettings": {"Networks": _show_networks(container, networks)},
        "Mounts": [_mount_point(mount, {}) for mount in spec.mounts],
    }


def _argv(container: Container) -> tuple[str, ...]:
    return container.argv or (*container.spec.command, *container.spec.args)


def _row_port(port: PortConfig) -> dict[str, Any]:
    return {
        "IP": "0.0.0.0",
        "PrivatePort": port.target_port,
        "PublicPort": port.published_port,
        "Type": str(port.protocol),
    }


def status_text(container: Container, now: float) -> str:
    """Return the status, such as ``Up 5 minutes (healthy)`` or ``Exited (1) 2 seconds ago``."""
    state = state_of(container)
    if state == "created":
        return "Created"
    if state == "exited":
        since = f" {format_duration(now - container.ended_at)} ago" if container.ended_at else ""
        return f"Exited ({container.task.exit_code}){since}"
    uptime = f" {format_duration(now - container.started_at)}" if container.started_at else ""
    health = "health: starting" if container.health == "starting" else container.health
    return f"Up{uptime} ({health})" if health else f"Up{uptime}"


_UNITS = ((60, 1, "second"), (3600, 60, "minute"), (48 * 3600, 3600, "hour"))
_LONG_UNITS = ((14, 1, "day"), (60, 7, "week"), (730, 30, "month"))
_DAY_S = 24 * 3600


def format_duration(seconds: float) -> str:
    """Format a duration like Docker."""
    whole_seconds = max(int(seconds), 0)
    if whole_seconds < 1:
        return "Less than a second"
    if 60 <= whole_seconds < 120:
        return "About a minute"
    if 3600 <= whole_seconds < 7200:
        return "About an hour"
    for below, size, unit in _UNITS:
        if whole_seconds < below:
            return quantity(whole_seconds // size, unit)
    days = whole_seconds // _DAY_S
    for below, size, unit in _LONG_UNITS:
        if days < below:
            return quantity(days // size, unit)
    return quantity(days // 365, "year")


# -- inspection


def container_details(container: Container, networks: Names, volumes: Paths) -> dict[str, Any]:
    """Return the answer for ``docker inspect``."""
    task, spec = container.task, container.spec
    argv = _argv(container) or ("",)
    return {
        "Id": container.id,
        "Created": format_time(container.created_at),
        "Path": argv[0],
        "Args": list(argv[1:]),
        "State": _show_state(container),
        "Image": image_id(image_of(spec)),
        "ResolvConfPath": "",
        "HostnamePath": "",
        "HostsPath": "",
        "LogPath": "",
        "Name": "/" + task.name,
        "RestartCount": 0,
        "Driver": "pyswarm",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": "",
        "ExecIDs": None,
        "HostConfig": _show_host_config(container, spec),
        "GraphDriver": {"Data": None, "Name": "pyswarm"},
        "Mounts": [_mount_point(mount, volumes) for mount in spec.mounts],
        "Config": _show_config(container, spec),
        "NetworkSettings": {
            "Bridge": "",
            "SandboxID": endpoint_id("sandbox", task.id),
            "HairpinMode": False,
            "LinkLocalIPv6Address": "",
            "LinkLocalIPv6PrefixLen": 0,
            "Ports": _published_ports(container),
            "SandboxKey": "",
            "SecondaryIPAddresses": None,
            "SecondaryIPv6Addresses": None,
            "EndpointID": "",
            "Gateway": "",
            "GlobalIPv6Address": "",
            "GlobalIPv6PrefixLen": 0,
            "IPAddress": "",
            "IPPrefixLen": 0,
            "IPv6Gateway": "",
            "MacAddress": "",
            "Networks": _show_networks(container, networks),
        },
    }


def _show_state(container: Container) -> dict[str, Any]:
    state, is_running = state_of(container), state_of(container) == "running"
    health = None
    if container.health:
        health = {"Status": container.health, "FailingStreak": container.failures, "Log": []}
    return {
        "Status": state,
        "Running": is_running,
        "Paused": False,
        "Restarting": False,
        "OOMKilled": error_cause(container.task.err) is ErrorCause.OUT_OF_MEMORY,
        "Dead": False,
        "Pid": container.task.pid if is_running else 0,
        "ExitCode": container.task.exit_code,
        "Error": container.task.err if state == "created" else "",
        "StartedAt": format_time(container.started_at),
        "FinishedAt": format_time(container.ended_at),
        **nonnull(Health=health),
    }


def _show_config(container: Container, spec: ContainerSpec) -> dict[str, Any]:
    container_json = show_container(spec)
    ports: dict[str, Any] = {port: {} for port in _published_ports(container)}
    return {
        "Hostname": spec.hostname or container.id[:12],
        "Domainname": "",
        "User": spec.user,
        "AttachStdin": False,
        "AttachStdout": False,
        "AttachStderr": False,
        **omitempty(ExposedPorts=ports),
        "Tty": spec.tty,
        "OpenStdin": spec.open_stdin,
        "StdinOnce": False,
        "Env": list(spec.env),
        "Cmd": list(spec.args) or None,
        **nonnull(Healthcheck=container_json.get("Healthcheck")),
        "Image": image_of(spec),
        "Volumes": None,
        "WorkingDir": spec.dir,
        "Entrypoint": list(spec.command) or None,
        "OnBuild": None,
        "Labels": labels_of(container),
        **omitempty(StopSignal=spec.stop_signal),
    }


def _show_host_config(container: Container, spec: ContainerSpec) -> dict[str, Any]:
    task, container_json = container.task, show_container(spec)
    limits, log = task.spec.resources.limits, task.log_driver or task.spec.log_driver
    dns, swap = spec.dns, task.spec.resources.swap_bytes
    if swap is None:
        swap = limits.memory_bytes
    # A process supports no other security option.
    no_new_privileges = spec.privileges is not None and spec.privileges.no_new_privileges
    return {
        "Binds": None,
        "ContainerIDFile": "",
        "LogConfig": {
            "Type": (log.name if log is not None else "") or "json-file",
            "Config": dict(log.options) if log is not None else {},
        },
        "NetworkMode": "default",
        "PortBindings": _published_ports(container),
        "RestartPolicy": {"Name": "", "MaximumRetryCount": 0},
        "AutoRemove": False,
        "VolumeDriver": "",
        "VolumesFrom": None,
        "CapAdd": list(spec.capability_add) or None,
        "CapDrop": list(spec.capability_drop) or None,
        "CgroupnsMode": "host",
        "Dns": list(filter(is_ip_address, dns.nameservers)) if dns is not None else None,
        "DnsOptions": list(dns.options) if dns is not None else None,
        "DnsSearch": list(dns.search) if dns is not None else None,
        "ExtraHosts": _extra_hosts(spec.hosts),
        "GroupAdd": list(spec.groups) or None,
        "IpcMode": "host",
        "Cgroup": "",
        "Links": None,
        "OomScoreAdj": spec.oom_score_adj,
        "PidMode": "",
        "Privileged": False,
        "PublishAllPorts": False,
        "ReadonlyRootfs": spec.read_only,
        "SecurityOpt": ["no-new-privileges=true"] if no_new_privileges else None,
        "UTSMode": "",
        "UsernsMode": "",
        "ShmSize": SHM_BYTES,
        "Runtime": "pyswarm",
        "Isolation": spec.isolation or "default",
        "CpuShares": 0,
        "Memory": limits.memory_bytes,
        "NanoCpus": limits.nano_cpus,
        "MemorySwap": -1 if swap < 0 else limits.memory_bytes + swap,
        "OomKillDisable": False,
        "PidsLimit": limits.pids or spec.pids_limit or None,
        "Ulimits": container_json.get("Ulimits", []),
        "Mounts": [show_mount(mount) for mount in spec.mounts],
        **nonnull(Init=spec.init),
        **omitempty(Sysctls=dict(spec.sysctls)),
    }


def _extra_hosts(hosts: tuple[str, ...]) -> list[str] | None:
    """Convert a service's ``address name …`` to a container's ``name:address``."""
    entries = []
    for line in hosts:
        address, *names = line.split()
        entries += [f"{name}:{address}" for name in names]
    return entries or None


def _mount_point(mount: Mount, volumes: Paths) -> dict[str, Any]:
    is_volume = mount.type is MountType.VOLUME
    return {
        "Type": str(mount.type),
        **omitempty(Name=mount.source if is_volume else ""),
        "Source": volumes.get(mount.source, "") if is_volume else mount.source,
        "Destination": mount.target,
        **omitempty(Driver="local" if is_volume else ""),
        "Mode": "z" if is_volume else "",
        "RW": not mount.read_only,
        "Propagation": "rprivate" if mount.type is MountType.BIND else "",
    }


def _published_ports(container: Container) -> dict[str, Any]:
    bindings: dict[str, Any] = {}
    for port in published_on_host(container.task.port_status):
        binding = {"HostIp": "0.0.0.0", "HostPort": str(port.published_port)}
        bindings.setdefault(f"{port.target_port}/{port.protocol}", []).append(binding)
    return bindings


def _show_networks(container: Container, names: Names) -> dict[str, Any]:
    return {
        names.get(attached.network_id, attached.network_id): show_endpoint(
            attached, container.task.id, container.id
        )
        for attached in container.task.networks
    }


def show_endpoint(attached: NetworkAttachment, task_id: str, container_id: str) -> dict[str, Any]:
    """Return a container's endpoint on one of the swarm's networks."""
    address, _, length = next((a for a in attached.addresses if ":" not in a), "").partition("/")
    address6, _, length6 = next((a for a in attached.addresses if ":" in a), "").partition("/")
    return {
        "IPAMConfig": {"IPv4Address": address, **omitempty(IPv6Address=address6)},
        "Links": None,
        "Aliases": [*attached.aliases, container_id[:12]],
        "NetworkID": attached.network_id,
        "EndpointID": endpoint_id(task_id, attached.network_id),
        "Gateway": "",
        "IPAddress": address,
        "IPPrefixLen": int(length or 0),
        "IPv6Gateway": "",
        "GlobalIPv6Address": address6,
        "GlobalIPv6PrefixLen": int(length6 or 0),
        "MacAddress": mac_address(address),
        "DriverOpts": None,
    }

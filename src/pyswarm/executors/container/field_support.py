"""What Docker and Podman do with each field of a service's spec, and since which API version.

``docs/reference/docker.md`` shows these tables; tests compare them with the model's fields and with
the engines. The support levels are those of :mod:`pyswarm.executors.field_support`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import attrs

from pyswarm._core.agent import TaskRejected
from pyswarm._io.docker_client.engine import fields
from pyswarm.executors.field_support import Support, is_requested, reject_unsupported, support_table
from pyswarm.model.settings.probes import is_probe
from pyswarm.model.specs import ContainerSpec

SINCE: Mapping[str, tuple[int, int]] = {
    "mounts.bind.create_mountpoint": (1, 42),
    "mounts.bind.read_only_non_recursive": (1, 44),
    "mounts.bind.read_only_force_recursive": (1, 44),
    "mounts.volume.subpath": (1, 45),
    "mounts.tmpfs.options": (1, 46),
    "healthcheck.start_interval": (1, 44),
}
"""The API version that introduced a field; an older engine silently drops the field."""

KNOWN_TO_PODMAN = ("mounts.bind.create_mountpoint",)
"""Which of these fields Podman supports. Its API version says nothing about that."""

FIELD_SUPPORT = support_table(
    {
        Support.SUPPORTED: """
            image command args env dir user groups hostname labels secrets configs stop_signal
            stop_grace_period healthcheck tty open_stdin read_only init hosts dns registry_auth
            pids_limit sysctls capability_add capability_drop ulimits oom_score_adj
            mounts.target mounts.source mounts.type mounts.read_only mounts.bind.propagation
            mounts.bind.non_recursive mounts.bind.create_mountpoint
            mounts.bind.read_only_non_recursive mounts.bind.read_only_force_recursive
            mounts.volume.no_copy mounts.volume.labels mounts.volume.driver
            mounts.volume.driver_options mounts.volume.subpath mounts.tmpfs.size_bytes
            mounts.tmpfs.mode mounts.tmpfs.options
            privileges.selinux_context privileges.seccomp_mode privileges.seccomp_profile
            privileges.apparmor_mode privileges.no_new_privileges
            resources.limits.nano_cpus resources.limits.memory_bytes resources.limits.pids
            resources.reservations.nano_cpus resources.reservations.memory_bytes
            resources.reservations.generic resources.swap_bytes resources.memory_swappiness
        """,
        Support.IGNORED: "isolation mounts.consistency",  # for Docker on Windows and macOS
        Support.REJECTED: "privileges.credential_spec",  # unknown to engines on Linux
    }
)
"""The table for an engine with the newest API version."""

LIMITS = (
    ("resources.limits.memory_bytes", "Memory", "MemoryLimit"),
    ("resources.limits.nano_cpus", "NanoCpus", "CpuCfsQuota"),
    ("resources.limits.pids", "PidsLimit", "PidsLimit"),
    ("ulimits", "Ulimits", ""),
)
"""Fields that a rootless engine may drop, whatever its version. Each row has the spec field, its
``HostConfig`` key, and the capability flag in the engine's ``/info``."""


def dropped_limits(
    requested: Mapping[str, Any], container: Mapping[str, Any], lacks: Collection[str]
) -> list[str]:
    """Return the requested limits that the engine did not apply. Podman omits them from the
    container's description, and Docker reports the features that it ``lacks``. An engine without
    networking also drops published ports."""
    applied = fields(container, "HostConfig")
    dropped = [
        name
        for name, key, feature in LIMITS
        if requested.get(key) and (feature in lacks or not applied.get(key))
    ]
    if requested.get("PortBindings") and not any(
        fields(container, "NetworkSettings", "Ports").values()
    ):
        dropped.append("published ports")
    return dropped


def honours(api: Sequence[int], *, is_podman: bool = False) -> Mapping[str, Support]:
    """Return the support level of each field for an engine with API version ``api``."""
    return {**FIELD_SUPPORT, **dict.fromkeys(_dropped(api, is_podman), Support.REJECTED)}


def check(container: ContainerSpec, api: Sequence[int], *, is_podman: bool = False) -> None:
    """Raise :class:`TaskRejected`, with the field's name, for the first field that is set and that
    this kind of engine, at this API version, would drop."""
    reject_unsupported(container, FIELD_SUPPORT)
    if is_probe(container.healthcheck):  # the node runs it, and the engine never sees it
        container = attrs.evolve(container, healthcheck=None)
    for name in _dropped(api, is_podman):
        if is_requested(container, name):
            has, needs = (".".join(map(str, version)) for version in (api, SINCE[name]))
            reason = f": its API is {has}, and the field was added in {needs}"
            raise TaskRejected(
                f"{name} is not supported by this node's engine"
                + (", which is Podman" if is_podman else reason)
            )


def _dropped(api: Sequence[int], is_podman: bool) -> list[str]:
    if is_podman:
        return [name for name in SINCE if name not in KNOWN_TO_PODMAN]
    return [name for name, since in SINCE.items() if tuple(api) < since]

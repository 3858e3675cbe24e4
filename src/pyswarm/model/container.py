"""The spec of a task's container and its parts, in the units of :mod:`pyswarm.model.specs`."""

from __future__ import annotations

import attrs

from pyswarm.model.labels import Labels, no_labels
from pyswarm.model.states import MountType
from pyswarm.model.value import Spec


@attrs.frozen(weakref_slot=False, repr=False)
class Healthcheck(Spec):
    """A health check: ``("CMD", …)`` or ``("CMD-SHELL", text)``. 0 means Docker's default."""

    test: tuple[str, ...] = ()
    interval: float = 0.0
    timeout: float = 0.0
    retries: int = 0
    start_period: float = 0.0
    start_interval: float = 0.0


PROPAGATIONS = ("rprivate", "private", "rshared", "shared", "rslave", "slave")
"""The words of mount(8). The first is the default."""


@attrs.frozen(weakref_slot=False, repr=False)
class BindOptions(Spec):
    """Options for mounting a directory of the node."""

    propagation: str = ""
    non_recursive: bool = False
    create_mountpoint: bool = False
    read_only_non_recursive: bool = False
    read_only_force_recursive: bool = False


@attrs.frozen(weakref_slot=False, repr=False)
class VolumeOptions(Spec):
    """Options for a volume that does not exist yet. ``subpath`` is the part of it to mount."""

    no_copy: bool = False
    labels: Labels = no_labels
    driver: str = ""
    driver_options: Labels = no_labels
    subpath: str = ""


@attrs.frozen(weakref_slot=False, repr=False)
class TmpfsOptions(Spec):
    """A directory in memory: its size (0: unlimited) and mode (0: 1777)."""

    size_bytes: int = 0
    mode: int = 0
    options: str = ""


@attrs.frozen(weakref_slot=False, repr=False)
class Mount(Spec):
    """A mount at ``target`` in a task: a volume, a directory of the node (bind), or memory."""

    target: str
    source: str = ""
    type: MountType = MountType.VOLUME
    read_only: bool = False
    consistency: str = ""
    bind: BindOptions | None = None
    volume: VolumeOptions | None = None
    tmpfs: TmpfsOptions | None = None


@attrs.frozen(weakref_slot=False, repr=False)
class SecretReference(Spec):
    """A secret as a file of a task. ``target`` is in ``/run/secrets``; default: its name."""

    secret_id: str
    secret_name: str
    target: str = ""
    uid: str = "0"
    gid: str = "0"
    mode: int = 0o444


@attrs.frozen(weakref_slot=False, repr=False)
class ConfigReference(Spec):
    """A config as a file of a task. ``target`` is relative to ``/``; default: its name."""

    config_id: str
    config_name: str
    target: str = ""
    uid: str = "0"
    gid: str = "0"
    mode: int = 0o444
    runtime: bool = False


@attrs.frozen(weakref_slot=False, repr=False)
class DNSConfig(Spec):
    """The contents of a task's ``/etc/resolv.conf``."""

    nameservers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


@attrs.frozen(weakref_slot=False, repr=False)
class Ulimit(Spec):
    """A limit of getrlimit(2) for a task, by its short name (``nofile``); -1: unlimited."""

    name: str
    soft: int
    hard: int


@attrs.frozen(weakref_slot=False, repr=False)
class CredentialSpec(Spec):
    """A managed Windows account, from one of three sources."""

    file: str = ""
    registry: str = ""
    config: str = ""


@attrs.frozen(weakref_slot=False, repr=False)
class SELinuxContext(Spec):
    """The SELinux label of a task."""

    disable: bool = False
    user: str = ""
    role: str = ""
    type: str = ""
    level: str = ""


@attrs.frozen(weakref_slot=False, repr=False)
class Privileges(Spec):
    """Kernel privileges that a task has in addition to the usual ones, or lacks."""

    credential_spec: CredentialSpec | None = None
    selinux_context: SELinuxContext | None = None
    seccomp_mode: str = ""
    seccomp_profile: bytes = b""
    apparmor_mode: str = ""
    no_new_privileges: bool = False


@attrs.frozen(weakref_slot=False, repr=False)
class ContainerSpec(Spec):
    """The program to run: ``command`` replaces the image's entrypoint, ``args`` its command."""

    image: str
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    dir: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    hostname: str = ""
    labels: Labels = no_labels
    mounts: tuple[Mount, ...] = ()
    secrets: tuple[SecretReference, ...] = ()
    configs: tuple[ConfigReference, ...] = ()
    stop_signal: str = ""
    stop_grace_period: float | None = None
    healthcheck: Healthcheck | None = None
    tty: bool = False
    open_stdin: bool = False
    read_only: bool = False
    init: bool | None = None
    hosts: tuple[str, ...] = ()
    dns: DNSConfig | None = None
    privileges: Privileges | None = None
    registry_auth: str = attrs.field(default="", repr=False)
    isolation: str = ""
    pids_limit: int = 0
    sysctls: Labels = no_labels
    capability_add: tuple[str, ...] = ()
    capability_drop: tuple[str, ...] = ()
    ulimits: tuple[Ulimit, ...] = ()
    oom_score_adj: int = 0

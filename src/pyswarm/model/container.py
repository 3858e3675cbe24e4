"""The spec of a task's container and its parts, in the units of :mod:`pyswarm.model.specs`."""

from __future__ import annotations

import attrs

from pyswarm._base.seconds import as_seconds, optional_seconds
from pyswarm.model.keywords.commands import CommandLine, command_words, program_words
from pyswarm.model.labels import Labels, no_labels
from pyswarm.model.states import MountType
from pyswarm.model.value import Spec, unordered


def _health_test(test: CommandLine) -> tuple[str, ...]:
    if isinstance(test, str):
        return ("NONE",) if test == "NONE" else ("CMD-SHELL", test)
    return command_words(test)


@attrs.frozen(weakref_slot=False, repr=False)
class Healthcheck(Spec):
    """A command that decides whether a task is healthy. In each number, 0 means Docker's
    default."""

    test: tuple[str, ...] = attrs.field(default=(), converter=_health_test)
    """``("CMD", program, …)``, ``("CMD-SHELL", script)``, or ``("NONE",)`` for no check. A
    string is a shell script, or ``"NONE"``."""
    interval: float = attrs.field(default=0.0, converter=as_seconds)
    """The seconds between two checks."""
    timeout: float = attrs.field(default=0.0, converter=as_seconds)
    """The seconds after which a check counts as failed."""
    retries: int = 0
    """The number of consecutive failures that make a task unhealthy."""
    start_period: float = attrs.field(default=0.0, converter=as_seconds)
    """The seconds after the start during which failures are not counted."""
    start_interval: float = attrs.field(default=0.0, converter=as_seconds)
    """The seconds between two checks during the start period."""


PROPAGATIONS = ("rprivate", "private", "rshared", "shared", "rslave", "slave")
"""The propagation modes, as mount(8) names them. The first is the default."""


@attrs.frozen(weakref_slot=False, repr=False)
class BindOptions(Spec):
    """Options for mounting a directory of the node."""

    propagation: str = ""
    """The mount propagation, such as ``"rprivate"`` or ``"rshared"``."""
    non_recursive: bool = False
    """Whether mounts below the source are left out."""
    create_mountpoint: bool = False
    """Whether a missing source directory is created."""
    read_only_non_recursive: bool = False
    """Whether mounts below a read-only source stay writable."""
    read_only_force_recursive: bool = False
    """Whether it is an error if the mounts below the source cannot be made read-only."""


@attrs.frozen(weakref_slot=False, repr=False)
class VolumeOptions(Spec):
    """Options for mounting a volume, and for creating it if it does not exist."""

    no_copy: bool = False
    """Whether a new volume starts empty, instead of with the image's files."""
    labels: Labels = no_labels
    """Labels of a new volume."""
    driver: str = ""
    """The driver of a new volume."""
    driver_options: Labels = no_labels
    """The driver's options."""
    subpath: str = ""
    """The directory within the volume to mount."""


@attrs.frozen(weakref_slot=False, repr=False)
class TmpfsOptions(Spec):
    """Options for a directory in memory."""

    size_bytes: int = 0
    """The largest size. 0 means no limit."""
    mode: int = 0
    """The directory's permissions. 0 means 1777."""
    options: str = ""
    """Further mount options."""


@attrs.frozen(weakref_slot=False, repr=False)
class Mount(Spec):
    """A volume, a directory of the node or a directory in memory, mounted into a task."""

    target: str
    """The path within the task."""
    source: str = ""
    """The volume's name, or the path on the node. It is empty for an anonymous volume."""
    type: MountType = MountType.VOLUME
    """What is mounted."""
    read_only: bool = False
    """Whether the task can only read it."""
    consistency: str = ""
    """A setting of Docker Desktop, which is stored but has no effect."""
    bind: BindOptions | None = None
    """Options for a directory of the node."""
    volume: VolumeOptions | None = None
    """Options for a volume."""
    tmpfs: TmpfsOptions | None = None
    """Options for a directory in memory."""


@attrs.frozen(weakref_slot=False, repr=False)
class SecretReference(Spec):
    """A secret that a task receives as a file."""

    secret_id: str
    """The secret's id."""
    secret_name: str
    """The secret's name."""
    target: str = ""
    """The file's path, relative to ``/run/secrets``. The default is the secret's name."""
    uid: str = "0"
    """The file's owner."""
    gid: str = "0"
    """The file's group."""
    mode: int = 0o444
    """The file's permissions."""


@attrs.frozen(weakref_slot=False, repr=False)
class ConfigReference(Spec):
    """A config that a task receives as a file."""

    config_id: str
    """The config's id."""
    config_name: str
    """The config's name."""
    target: str = ""
    """The file's path, relative to ``/``. The default is the config's name."""
    uid: str = "0"
    """The file's owner."""
    gid: str = "0"
    """The file's group."""
    mode: int = 0o444
    """The file's permissions."""
    runtime: bool = False
    """Whether the config is for the container runtime instead of being a file."""


@attrs.frozen(weakref_slot=False, repr=False)
class DNSConfig(Spec):
    """The contents of a task's ``/etc/resolv.conf``."""

    nameservers: tuple[str, ...] = ()
    """The IP addresses of the name servers."""
    search: tuple[str, ...] = ()
    """The search domains."""
    options: tuple[str, ...] = unordered(lambda option: option.partition(":")[0])
    """Resolver options, such as ``"ndots:2"``."""


@attrs.frozen(weakref_slot=False, repr=False)
class Ulimit(Spec):
    """A resource limit of a task's processes, as in setrlimit(2). -1 means no limit."""

    name: str
    """The limit's short name, such as ``"nofile"``."""
    soft: int
    """The limit that applies at the start."""
    hard: int
    """The value up to which a process may raise it."""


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
    """Security settings of a task."""

    credential_spec: CredentialSpec | None = None
    """A managed Windows account."""
    selinux_context: SELinuxContext | None = None
    """The SELinux label."""
    seccomp_mode: str = ""
    """``"default"``, ``"unconfined"`` or ``"custom"``."""
    seccomp_profile: bytes = b""
    """The profile for the custom mode, as JSON."""
    apparmor_mode: str = ""
    """``"default"`` or ``"disabled"``."""
    no_new_privileges: bool = False
    """Whether setuid programs are prevented from gaining privileges."""


@attrs.frozen(weakref_slot=False, repr=False)
class ContainerSpec(Spec):
    """The program that a task runs, and its environment. Not every executor supports every field;
    see docs/reference/executors.md."""

    image: str
    """The image's name."""
    command: tuple[str, ...] = attrs.field(default=(), converter=program_words)
    """The program and its arguments, in place of the image's entrypoint."""
    args: tuple[str, ...] = attrs.field(default=(), converter=command_words)
    """Further arguments, in place of the image's command."""
    env: tuple[str, ...] = unordered(lambda entry: entry.partition("=")[0])
    """Environment variables, as ``KEY=VALUE`` strings."""
    dir: str = ""
    """The working directory."""
    user: str = ""
    """The user that runs the program: ``NAME``, ``UID`` or ``UID:GID``."""
    groups: tuple[str, ...] = unordered()
    """Supplementary groups of the user."""
    hostname: str = ""
    """The task's host name, which may be a template."""
    labels: Labels = no_labels
    """Labels of the container."""
    # The order matters, because PYSWARM_MOUNT_<n> numbers the mounts.
    mounts: tuple[Mount, ...] = ()
    """Volumes and other mounts."""
    secrets: tuple[SecretReference, ...] = unordered()
    """The secrets that the task receives."""
    configs: tuple[ConfigReference, ...] = unordered()
    """The configs that the task receives."""
    stop_signal: str = ""
    """The signal that asks the task to stop. The default is SIGTERM."""
    stop_grace_period: float | None = attrs.field(default=None, converter=optional_seconds)
    """The seconds between that signal and SIGKILL. None means 10."""
    healthcheck: Healthcheck | None = None
    """The health check. None means the image's health check."""
    tty: bool = False
    """Whether the task gets a pseudo-terminal."""
    open_stdin: bool = False
    """Whether standard input stays open."""
    read_only: bool = False
    """Whether the root file system is read-only."""
    init: bool | None = None
    """Whether an init process forwards signals and reaps child processes."""
    hosts: tuple[str, ...] = unordered(lambda line: tuple(line.split()[1:2]))
    """Additional lines of ``/etc/hosts``."""
    dns: DNSConfig | None = None
    """The settings of the DNS resolver."""
    privileges: Privileges | None = None
    """Settings for seccomp, AppArmor and SELinux."""
    registry_auth: str = attrs.field(default="", repr=False)
    """Credentials for the image, as the value of Docker's ``X-Registry-Auth`` header."""
    isolation: str = ""
    """The isolation technology of Windows containers."""
    pids_limit: int = 0
    """The largest number of processes. 0 means no limit."""
    sysctls: Labels = no_labels
    """Kernel parameters of the task's namespaces."""
    capability_add: tuple[str, ...] = unordered()
    """Linux capabilities to add."""
    capability_drop: tuple[str, ...] = unordered()
    """Linux capabilities to drop."""
    ulimits: tuple[Ulimit, ...] = unordered(lambda limit: limit.name)
    """Resource limits of the task's processes."""
    oom_score_adj: int = 0
    """From -1000 to 1000. When memory runs out, the kernel kills higher scores first."""

"""Plans a task's mounts, files and host name, with or without a sandbox.

If the node may create namespaces (as root), a task that needs any of these gets a mount namespace,
in which volumes, binds, tmpfs, secrets, configs, ``/etc/hosts`` and ``/etc/resolv.conf`` are at
their targets (:mod:`pyswarm.executors.process.sandbox`). On other nodes ``PYSWARM_MOUNT_<n>`` tells
a task where its n-th mount is; a task that needs more is rejected.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeAlias

import attrs

from pyswarm._core.agent.executor import TaskContext
from pyswarm._io.dataplane.hosts_files import PARTIAL, host_lines, hosts_file, read_host_entries
from pyswarm._io.host.capabilities import capabilities_to_drop, capability_numbers
from pyswarm._io.host.paths import make_directory, native_path
from pyswarm._io.host.task_identity import SOCKET_TARGET
from pyswarm.errors import TaskRejected
from pyswarm.executors.credentials import User
from pyswarm.executors.directories import (
    Directories,
    closed_parents,
    make_private,
    open_state_directory,
)
from pyswarm.executors.field_support import NEEDS_ROOT, UNKNOWN_MOUNTS
from pyswarm.executors.process.volume_mounts import VolumeMount
from pyswarm.executors.volume_options import needs_mount
from pyswarm.executors.volumes import Volumes, anonymous_name
from pyswarm.model.parse import tmpfs_options
from pyswarm.model.specs import BindOptions, ContainerSpec, DNSConfig, Mount, VolumeOptions
from pyswarm.model.states import MountType

WORK = "/run/pyswarm/work"
"""The working directory of a task whose user may not enter a parent of its directory on the
host."""

IPC_SYSCTLS = ("kernel.msg", "kernel.sem", "kernel.shm", "fs.mqueue.")
NET_SYSCTLS = ("net.",)
"""Sysctls that are namespaced. Any other would change the host."""

PRIVATE_PROPAGATIONS = ("", "rprivate", "private")
FOLLOWING_PROPAGATIONS = ("slave", "rslave", "shared", "rshared")

NSSWITCH = Path("/etc/nsswitch.conf")
_NSS_HOSTS = re.compile(r"^[ \t]*hosts:([^#\n]*)", re.MULTILINE)
_NSS_RESOLVE = re.compile(r"^([ \t]*hosts:[^#\n]*?)\bresolve\b(?:[ \t]*\[.*?\])?(.*)", re.MULTILINE)

MOUNTED_MAX = 200
"""How many volumes of one task may need a file system mounted. Each takes a thread and a
descriptor."""

EMPTY_PLAN: dict[str, object] = {
    "hostname": "",
    "ipc": False,
    "sysctls": {},
    "network": -1,
    "drop": (),
    "mounts": (),
    "read_only": False,
    "writable": (),
    "staging": "",
}

PlannedMount: TypeAlias = dict[str, str | bool | int]
"""One mount of a plan, as the sandbox reads it."""


@attrs.frozen
class SandboxPlan:
    """``plan`` is the JSON for :mod:`.sandbox`, or "" for no sandbox; ``env`` tells the task where
    its mounts are."""

    plan: str = ""
    env: Mapping[str, str] = attrs.field(factory=dict)
    volumes: tuple[str, ...] = ()
    """Names of the volumes in use."""
    uses: tuple[VolumeMount, ...] = ()
    """The volumes to mount when the task starts; the plan refers to them by number."""


def plan_sandbox(
    task: TaskContext, directories: Directories, user: User, work: Path, *, confined: bool
) -> SandboxPlan:
    """Create what must exist on the host, and return the plan. Blocks on the disk. ``work`` is the
    task's working directory, which is mounted at :data:`WORK` if ``user`` cannot reach it.

    Raises :class:`TaskRejected`, naming the field, for what this node cannot provide.
    """
    container, volumes, task_dir = task.container, directories.volumes, directories.task(task.id)
    mounts = [
        _mount(task, volumes, user, number, mount) for number, mount in enumerate(container.mounts)
    ]
    names = tuple(str(mount["volume"]) for mount in mounts if mount["volume"])
    uses = _volume_mounts(mounts, volumes)
    if uses and not confined:
        raise TaskRejected(f"volume {uses[0].name} is to be mounted by its driver: {NEEDS_ROOT}")
    if not confined:
        # An ordinary user has no capabilities to drop, so only their names are checked.
        capability_numbers(container.capability_drop)
        unprivileged_plan = _plan_unprivileged(task, task_dir) if task.attach is not None else ""
        return SandboxPlan(unprivileged_plan, _host_paths(task, mounts, directories, user), names)
    drop = capabilities_to_drop(container.capability_add, container.capability_drop)
    has_network = task.attach is not None
    namespaced = IPC_SYSCTLS + (NET_SYSCTLS if has_network else ())
    sysctls = dict(container.sysctls)
    for name in sysctls:
        if not name.startswith(namespaced):
            raise TaskRejected(
                f"sysctl {name} is not in a namespace of its own, so it would change the whole host"
            )
    mounts += _plan_etc_files(task, task_dir)
    files = sorted(
        (file.path, str(directories.file(task.id, file))) for file in task.files.values()
    )
    mounts += [_bind(source, target, read_only=True) for target, source in files]
    mounts += _remount_work(mounts, work)
    if files:
        mounts += _remount_work(mounts, Path(directories.secrets_dir(task.id)))
    mounts += [_bind(str(work), WORK)] if closed_parents(work, user) else []
    env = {
        f"PYSWARM_MOUNT_{number}": mount.target for number, mount in enumerate(container.mounts, 1)
    }
    directory = container.dir if container.dir.startswith("/") else "/"
    is_plain = not (mounts or container.hostname or container.read_only or sysctls or drop)
    if is_plain and not has_network and os.path.lexists(native_path(directory)):
        return SandboxPlan()
    staging = task_dir / "stage"
    make_directory(staging)
    plan = {
        "hostname": container.hostname,
        "ipc": any(name.startswith(IPC_SYSCTLS) for name in sysctls),
        "sysctls": sysctls,
        "network": len(uses) if has_network else -1,
        "read_only": container.read_only,
        "writable": [str(work)] if container.read_only else [],
        "staging": str(staging),
        "directory": directory,
        "mounts": sorted(mounts, key=lambda mount: str(mount["target"]).rstrip("/").count("/")),
        "drop": drop,
    }
    return SandboxPlan(json.dumps(plan), env, names, uses)


def _plan_unprivileged(task: TaskContext, directory: Path) -> str:
    """Return the plan for a task of an ordinary user: its network, and the files that describe
    it."""
    files = _plan_etc_files(task, directory)
    mounts = [file for file in files if os.path.exists(str(file["target"]))]
    plan = {"network": 0, "user": 1, "staging": str(directory), "mounts": mounts}
    return json.dumps({**EMPTY_PLAN, **plan})


def _volume_mounts(mounts: list[PlannedMount], volumes: Volumes) -> tuple[VolumeMount, ...]:
    """Return the volumes that need a mounted file system, and check the other volumes' subpaths."""
    uses: list[VolumeMount] = []
    for mount in mounts:
        if not mount["volume"]:
            continue
        volume, subpath = volumes.get(str(mount["volume"])), str(mount["subpath"])
        if needs_mount(volume.options):
            mount["given"] = len(uses)
            uses.append(VolumeMount(volume.name, volume.path, volume.options, subpath))
        elif subpath:
            volumes.check_subpath(volume, subpath)
    if len(uses) > MOUNTED_MAX:
        raise TaskRejected(f"a task can have {MOUNTED_MAX} volumes with something mounted there")
    return tuple(uses)


def _bind(source: str, target: str, *, read_only: bool = False) -> PlannedMount:
    return {
        "kind": "bind",
        "source": os.fsencode(source).decode("utf-8", "surrogateescape"),  # the sandbox uses UTF-8
        "subpath": "",
        "given": -1,
        "target": target,
        "read_only": read_only,
        "recursive": "try",
        "flat": False,
        "follows": "",
        "options": "",
        "volume": "",
    }


def _remount_work(mounts: list[PlannedMount], work: Path) -> list[PlannedMount]:
    """Mount one of the task's own directories again if another mount covers it."""
    targets = (Path(os.path.realpath(native_path(str(mount["target"])))) for mount in mounts)
    return [_bind(str(work), str(work))] if any(map(work.is_relative_to, targets)) else []


def _mount(
    task: TaskContext, volumes: Volumes, user: User, number: int, mount: Mount
) -> PlannedMount:
    """Plan one mount of a service, and create its volume."""
    if message := _placement_error(mount) or _validation_error(mount):
        raise TaskRejected(message)
    target = os.path.normpath(mount.target)
    mount = attrs.evolve(mount, source=native_path(mount.source))
    planned = _bind(mount.source, "/" + target.lstrip("/"), read_only=mount.read_only)
    match mount.type:
        case MountType.VOLUME:
            name = mount.source or anonymous_name(task.id, number)
            volume = volumes.ensure(name, mount.volume)
            options = mount.volume or VolumeOptions()
            if not mount.read_only:
                covered = "" if options.no_copy else native_path(target)
                volumes.make_writable(volume, user, covered)
            planned |= {"source": volume.path, "subpath": options.subpath, "volume": name}
        case MountType.BIND:
            planned |= _bind_options(mount)
        case MountType.TMPFS:
            planned |= {"kind": "tmpfs", "options": _tmpfs(mount)}
        case _:
            raise AssertionError(f"mounts of type {mount.type} are not supported")
    return planned


def _placement_error(mount: Mount) -> str:
    """Return swarm mode's error message for an invalid mount source or target."""
    source = mount.source
    match mount.type:
        case MountType.NPIPE if not source:
            return "invalid npipe source, source must not be empty"
        case MountType.NPIPE:
            return ""
        case _ if not mount.target.startswith("/"):
            return f"invalid mount target, must be an absolute path: {mount.target}"
        case MountType.BIND if not source.startswith("/"):
            return f"invalid bind mount source, must be an absolute path: {source}"
        case MountType.VOLUME if source.startswith("/"):
            return f"invalid volume mount source, must not be an absolute path: {source}"
        case MountType.TMPFS if source:
            return "invalid tmpfs source, source must be empty"
    return ""


def _validation_error(mount: Mount) -> str:
    """Return Docker's error message for a mount that an engine would reject."""
    options = (
        (MountType.BIND, "BindOptions", mount.bind),
        (MountType.VOLUME, "VolumeOptions", mount.volume),
        (MountType.TMPFS, "TmpfsOptions", mount.tmpfs),
    )
    for kind, field, value in options:
        if mount.type is not kind and value is not None:
            return f"{_error_prefix(mount)}: field {field} must not be specified"
    if mount.type in UNKNOWN_MOUNTS:
        return f"{_error_prefix(mount)}: mount type unknown"
    if not os.path.normpath(mount.target).lstrip("/"):
        return f"{_error_prefix(mount)}: invalid specification: destination can't be '/'"
    return ""


def _error_prefix(mount: Mount) -> str:
    return f'invalid mount config for type "{mount.type}"'


def _bind_options(mount: Mount) -> PlannedMount:
    options, problem = mount.bind or BindOptions(), _error_prefix(mount)
    follows = options.propagation
    if follows not in (*PRIVATE_PROPAGATIONS, *FOLLOWING_PROPAGATIONS):
        raise TaskRejected(f"{problem}: invalid propagation mode: {follows}")
    if not os.path.exists(mount.source):
        if not options.create_mountpoint:
            raise TaskRejected(f"{problem}: bind source path does not exist: {mount.source}")
        make_directory(Path(mount.source), 0o755)
    recursive = "must" if options.read_only_force_recursive else "try"
    if options.read_only_non_recursive:
        recursive = ""
    follows = follows if follows in FOLLOWING_PROPAGATIONS else ""
    return {"flat": options.non_recursive, "recursive": recursive, "follows": follows}


def _tmpfs(mount: Mount) -> str:
    """Return the kernel's options of a tmpfs. The defaults are mode 1777 and ``noexec``."""
    options = mount.tmpfs
    if options is None:
        return "mode=1777,noexec"
    words = ["=".join(option) for option in tmpfs_options(options.options)]
    for option in words:
        if option not in ("exec", "noexec"):
            raise TaskRejected(f"{_error_prefix(mount)}: invalid option: {option}")
    parts = [f"mode={options.mode or 0o1777:o}", "exec" if "exec" in words else "noexec"]
    return ",".join(parts + ([f"size={options.size_bytes}"] if options.size_bytes else []))


# -- name resolution


def _plan_etc_files(task: TaskContext, directory: Path) -> list[PlannedMount]:
    """Plan ``/etc/hosts`` and ``/etc/resolv.conf`` for a task whose spec sets them, or that is on a
    network: it resolves other tasks' names through these files
    (:mod:`pyswarm._io.dataplane.hosts_files`)."""
    container, planned = task.container, []
    texts: dict[str, str] = {}
    dns = container.dns
    server, _, port = task.env.get("PYSWARM_DNS", "").rpartition(":")
    dns_server = server if port == "53" else ""  # resolv.conf cannot name another port
    shared_hosts = task.env.get("PYSWARM_HOSTS", "")
    lacks_hostname = container.hostname and os.path.basename(shared_hosts) != task.id
    targets = (*task.files, *(mount.target for mount in container.mounts))
    if shared_hosts and not (dns_server and lacks_hostname):
        asks_server = dns_server and _uses_resolv_conf(targets)
        if asks_server and os.path.exists(shared_hosts + PARTIAL):  # a service may name any file
            shared_hosts += PARTIAL
        planned.append(_bind(shared_hosts, "/etc/hosts", read_only=True))  # other tasks share it
    elif container.hosts or container.hostname:
        entries = [] if dns_server else read_host_entries()  # they could hide a service's name
        head = hosts_file(task)
        texts["hosts"] = head + host_lines(entries, head)
    if dns_server or (dns is not None and (dns.nameservers or dns.search or dns.options)):
        texts["resolv.conf"] = resolver_file(container, dns_server)
        if str(NSSWITCH) not in targets and (text := nsswitch_file()):
            texts[NSSWITCH.name] = text
    for name, text in texts.items():
        path = directory / name
        path.write_text(text, encoding="utf-8")
        path.chmod(0o644)
        planned.append(_bind(str(path), f"/etc/{name}"))
    return planned


def _uses_resolv_conf(targets: Sequence[str]) -> bool:
    """Return whether a task with mounts at ``targets`` surely asks the server that the node puts
    into its ``resolv.conf``."""
    if "/etc/resolv.conf" in targets or str(NSSWITCH) in targets:
        return False
    line = _NSS_HOSTS.search(_read_nsswitch())
    return line is None or not {"dns", "resolve"}.isdisjoint(line[1].split())


def _read_nsswitch() -> str:
    try:
        return NSSWITCH.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


def nsswitch_file() -> str:
    """Return the host's ``nsswitch.conf`` with DNS in place of nss-resolve, or "" if the host does
    not use that module. It asks systemd-resolved directly, and ignores a task's ``resolv.conf``."""
    text = _read_nsswitch()
    if (match := _NSS_RESOLVE.search(text)) is None:
        return ""
    has_dns = re.search(r"\bdns\b", match[0].partition("#")[0])
    return _NSS_RESOLVE.sub(r"\1\2" if has_dns else r"\1dns\2", text)


def resolver_file(container: ContainerSpec, server: str = "") -> str:
    """Return the text of ``/etc/resolv.conf``; the host's settings apply unless the service
    overrides them. ``server`` is the task's own DNS server, which forwards to the upstream servers
    and resolves names without dots."""
    from pyswarm._io.dataplane.dns import ResolvFile  # this package is slow to import

    dns = container.dns or DNSConfig()
    host = ResolvFile().read()
    for words in (dns.nameservers, dns.search, dns.options):
        for word in words:
            if not word or any(character.isspace() for character in word):
                raise TaskRejected(f"invalid DNS option: {word!r}")
    servers = [server] if server else dns.nameservers or [address for address, _ in host.servers]
    lines = [f"nameserver {server}" for server in servers]
    ndots = ("ndots:0",) if server and not any("ndots:" in option for option in dns.options) else ()
    search, options = dns.search or host.search, (*(dns.options or host.options), *ndots)
    for key, words in (("search", search), ("options", options)):
        if words:
            lines.append(f"{key} {' '.join(words)}")
    return "\n".join(lines) + "\n"


# -- without namespaces


def _host_paths(
    task: TaskContext, mounts: list[PlannedMount], directories: Directories, user: User
) -> dict[str, str]:
    """Return the paths of the mounts on the host; a tmpfs is a directory in memory."""
    env: dict[str, str] = {}
    for number, mount in enumerate(mounts, 1):
        path = Path(str(mount["source"])) / str(mount["subpath"]).lstrip("/")
        if mount["kind"] == "tmpfs":
            path = directories.memory(task.id, user) / f"tmpfs-{number}"
            make_directory(path)
            make_private(path, user)
        elif mount["volume"]:
            directories.volumes.admit(str(mount["volume"]), user)
            _require_access(path, user, f"the volume {mount['volume']}")
        elif mount["target"] == SOCKET_TARGET and path.name == task.id:
            make_private(path, user)
            _require_access(path, user, "the socket for its grants")
        env[f"PYSWARM_MOUNT_{number}"] = str(path)
    return env


def _require_access(path: Path, user: User, what: str) -> None:
    """Let a task's user reach one of the node's directories. Raises :class:`TaskRejected`."""
    open_state_directory(path, user)
    if closed := closed_parents(path, user):
        raise TaskRejected(
            f"user {user.uid}:{user.gid} cannot reach {what}, because it may not enter "
            f"{closed[-1]} and this node lacks CAP_SYS_ADMIN for mounts; allow that user to enter "
            "it, or use a state directory such as /var/lib/pyswarm"
        )

"""Plans a task's mounts, files and host name, with or without a sandbox.

A node that may create namespaces (root) gives a task that needs any of this a mount namespace, in
which volumes, binds, tmpfs, secrets, configs, ``/etc/hosts`` and ``/etc/resolv.conf`` are at their
targets (:mod:`pyswarm.executors.process.sandbox`). On other nodes ``PYSWARM_MOUNT_<n>`` tells a
task where its n-th mount is; a task that needs more is rejected.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TypeAlias

import attrs

from pyswarm.agent.executor import TaskContext, TaskRejected
from pyswarm.dataplane.hosts_files import hosts_file
from pyswarm.executors.directories import native_path
from pyswarm.executors.field_support import NEEDS_ROOT, UNKNOWN_MOUNTS
from pyswarm.executors.process.volume_mounts import VolumeMount
from pyswarm.executors.volume_options import needs_mount
from pyswarm.executors.volumes import Volumes, anonymous
from pyswarm.ioutil.capabilities import capabilities_to_drop, numbers
from pyswarm.ioutil.paths import make_directory
from pyswarm.model.parse import tmpfs_options
from pyswarm.model.specs import ContainerSpec, DNSConfig, Mount
from pyswarm.model.states import MountType

WORK = "/run/pyswarm/work"
"""The working directory of a task whose user may not enter a parent of its directory on the
host."""

IPC_SYSCTLS = ("kernel.msg", "kernel.sem", "kernel.shm", "fs.mqueue.")
NET_SYSCTLS = ("net.",)
"""Sysctls that are namespaced. Any other would change the host."""

PRIVATE = ("", "rprivate", "private")
FOLLOWING = ("slave", "rslave", "shared", "rshared")

MOUNTED_MAX = 200
"""The most volumes of one task with a file system to mount: each takes a thread and a
descriptor."""

Planned: TypeAlias = dict[str, str | bool | int]  # one mount of a plan, as the sandbox reads it


@attrs.frozen
class TaskDirectories:
    """The host's directories for one task."""

    volumes: Volumes
    directory: Path
    """The task's own, on disk."""
    work: Path
    """The task's working directory, unless the service sets one."""
    is_closed: bool
    """Whether the task's user cannot reach ``work``, which is then mounted at :data:`WORK`."""
    memory: Callable[[], Path]
    """Returns a directory in memory that is removed with the task; the first call creates it."""
    files: Mapping[str, Path]
    """Secrets and configs: target → path of the written file."""


@attrs.frozen
class SandboxPlan:
    """``plan`` is the sandbox's, or ""; ``env`` tells the task where its mounts are."""

    plan: str = ""
    env: Mapping[str, str] = attrs.field(factory=dict)
    volumes: tuple[str, ...] = ()
    """Names of the volumes in use."""
    uses: tuple[VolumeMount, ...] = ()
    """The volumes to mount when the task starts; the plan refers to them by number."""


def surround(task: TaskContext, place: TaskDirectories, *, confined: bool) -> SandboxPlan:
    """Create what must exist on the host, and return the plan. Blocks on the disk.

    Raises :class:`TaskRejected`, naming the field, for what this node cannot provide.
    """
    container = task.container
    mounts = [_mount(task, place, number, one) for number, one in enumerate(container.mounts)]
    names = tuple(str(one["volume"]) for one in mounts if one["volume"])
    uses = _uses(mounts, place.volumes)
    if uses and not confined:
        raise TaskRejected(f"volume {uses[0].name} is to be mounted by its driver: {NEEDS_ROOT}")
    if not confined:
        numbers(container.capability_drop)  # checks the names: an ordinary user has none to drop
        joined = _joined(_etc(task, place), place) if task.attach is not None else ""
        return SandboxPlan(joined, _mapped(mounts, place), names)
    drop = capabilities_to_drop(container.capability_add, container.capability_drop)
    has_network = task.attach is not None
    own = IPC_SYSCTLS + (NET_SYSCTLS if has_network else ())
    sysctls = {name: value for name, value in container.sysctls.items() if _is_own(name, own)}
    mounts += _etc(task, place)
    files = sorted((target, str(path)) for target, path in place.files.items())
    mounts += [_bind(source, target, read_only=True) for target, source in files]
    mounts += _hidden_work(mounts, place.work)
    mounts += [_bind(str(place.work), WORK)] if place.is_closed else []
    env = {f"PYSWARM_MOUNT_{number}": one.target for number, one in enumerate(container.mounts, 1)}
    asked: tuple[object, ...] = (
        *(mounts, container.hostname, container.read_only, sysctls, drop, has_network),
    )
    if not any(asked):
        return SandboxPlan()
    staging = place.directory / "stage"
    make_directory(staging)
    plan = {
        "hostname": container.hostname,
        "ipc": any(name.startswith(IPC_SYSCTLS) for name in sysctls),
        "sysctls": sysctls,
        "network": len(uses) if has_network else -1,
        "read_only": container.read_only,
        "writable": [str(place.work)] if container.read_only else [],
        "staging": str(staging),
        "mounts": sorted(mounts, key=lambda one: str(one["target"]).rstrip("/").count("/")),
        "drop": drop,
    }
    return SandboxPlan(json.dumps(plan), env, names, uses)


def _joined(files: list[Planned], place: TaskDirectories) -> str:
    """Return the plan for a task of an ordinary user: its network, and the files that describe
    it."""
    plan = {
        "hostname": "",
        "ipc": False,
        "sysctls": {},
        "network": 0,
        "user": 1,
        "drop": (),
        "read_only": False,
        "writable": (),
        "staging": str(place.directory),
        "mounts": [one for one in files if os.path.exists(str(one["target"]))],
    }
    return json.dumps(plan)


def _uses(mounts: list[Planned], volumes: Volumes) -> tuple[VolumeMount, ...]:
    """Return the volumes that need a mounted file system. Others are checked now."""
    uses: list[VolumeMount] = []
    for one in mounts:
        if not one["volume"]:
            continue
        volume, subpath = volumes.get(str(one["volume"])), str(one["subpath"])
        if needs_mount(volume.options):
            one["given"] = len(uses)
            uses.append(VolumeMount(volume.name, volume.path, volume.options, subpath))
        else:
            volumes.below(volume, subpath)
    if len(uses) > MOUNTED_MAX:
        raise TaskRejected(f"a task can have {MOUNTED_MAX} volumes with something mounted there")
    return tuple(uses)


def _bind(source: str, target: str, *, read_only: bool = False) -> Planned:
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


def _hidden_work(mounts: list[Planned], work: Path) -> list[Planned]:
    """Mount the task's own directory again if another mount covers it."""
    targets = (Path(os.path.realpath(native_path(str(one["target"])))) for one in mounts)
    return [_bind(str(work), str(work))] if any(map(work.is_relative_to, targets)) else []


def _mount(task: TaskContext, place: TaskDirectories, number: int, mount: Mount) -> Planned:
    """Plan one mount of a service, and create its volume."""
    if what := _misplaced(mount) or _unfit(mount):
        raise TaskRejected(what)
    target = os.path.normpath(mount.target)
    mount = attrs.evolve(mount, source=native_path(mount.source))
    made = _bind(mount.source, "/" + target.lstrip("/"), read_only=mount.read_only)
    match mount.type:
        case MountType.VOLUME:
            name = mount.source or anonymous(task.id, number)
            volume = place.volumes.ensure(name, mount.volume)
            subpath = mount.volume.subpath if mount.volume is not None else ""
            made |= {"source": volume.path, "subpath": subpath, "volume": name}
        case MountType.BIND:
            made |= _bound(mount)
        case MountType.TMPFS:
            made |= {"kind": "tmpfs", "options": _tmpfs(mount)}
        case _:
            raise AssertionError(f"mounts of type {mount.type} are not supported")
    return made


def _misplaced(mount: Mount) -> str:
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


def _unfit(mount: Mount) -> str:
    """Return Docker's error message for a mount that an engine would reject."""
    options = (
        (MountType.BIND, "BindOptions", mount.bind),
        (MountType.VOLUME, "VolumeOptions", mount.volume),
        (MountType.TMPFS, "TmpfsOptions", mount.tmpfs),
    )
    for kind, field, value in options:
        if mount.type is not kind and value is not None:
            return f"{_problem(mount)}: field {field} must not be specified"
    if mount.type in UNKNOWN_MOUNTS:
        return f"{_problem(mount)}: mount type unknown"
    if not os.path.normpath(mount.target).lstrip("/"):
        return f"{_problem(mount)}: invalid specification: destination can't be '/'"
    return ""


def _problem(mount: Mount) -> str:
    return f'invalid mount config for type "{mount.type}"'


def _bound(mount: Mount) -> Planned:
    options, problem = mount.bind, _problem(mount)
    follows = options.propagation if options is not None else ""
    if follows not in (*PRIVATE, *FOLLOWING):
        raise TaskRejected(f"{problem}: invalid propagation mode: {follows}")
    if not os.path.exists(mount.source):
        if options is None or not options.create_mountpoint:
            raise TaskRejected(f"{problem}: bind source path does not exist: {mount.source}")
        make_directory(Path(mount.source), 0o755)
    if options is None:
        return {}
    recursive = "must" if options.read_only_force_recursive else "try"
    if options.read_only_non_recursive:
        recursive = ""
    follows = follows if follows in FOLLOWING else ""
    return {"flat": options.non_recursive, "recursive": recursive, "follows": follows}


def _tmpfs(mount: Mount) -> str:
    """Return the kernel's options of a tmpfs. Defaults: mode 1777, no programs."""
    options = mount.tmpfs
    if options is None:
        return "mode=1777,noexec"
    words = ["=".join(option) for option in tmpfs_options(options.options)]
    for option in words:
        if option not in ("exec", "noexec"):
            raise TaskRejected(f"{_problem(mount)}: invalid option: {option}")
    parts = [f"mode={options.mode or 0o1777:o}", "exec" if "exec" in words else "noexec"]
    return ",".join(parts + ([f"size={options.size_bytes}"] if options.size_bytes else []))


def _is_own(name: str, own: tuple[str, ...]) -> bool:
    if not name.startswith(own):
        raise TaskRejected(
            f"sysctl {name} is not in a namespace of its own, so it would change the whole host"
        )
    return True


# -- names


def _etc(task: TaskContext, place: TaskDirectories) -> list[Planned]:
    """Plan ``/etc/hosts`` and ``/etc/resolv.conf`` for a task whose spec sets them, or that is on a
    network: it finds others by these files (:mod:`pyswarm.dataplane.hosts_files`)."""
    container, found = task.container, []
    dns = container.dns
    server, _, port = task.env.get("PYSWARM_DNS", "").rpartition(":")
    own = server if port == "53" else ""  # such a file cannot name another port
    followed = task.env.get("PYSWARM_HOSTS", "")
    lacks_hostname = container.hostname and os.path.basename(followed) != task.id
    if followed and not (own and lacks_hostname):
        found.append(_bind(followed, "/etc/hosts", read_only=True))  # other tasks share it
    elif container.hosts or container.hostname:
        path = place.directory / "hosts"
        path.write_text(hosts_file(task), encoding="utf-8")
        path.chmod(0o644)
        found.append(_bind(str(path), "/etc/hosts"))
    if own or (dns is not None and (dns.nameservers or dns.search or dns.options)):
        path = place.directory / "resolv.conf"
        path.write_text(resolver_file(container, own), encoding="utf-8")
        path.chmod(0o644)
        found.append(_bind(str(path), "/etc/resolv.conf"))
    return found


def resolver_file(container: ContainerSpec, server: str = "") -> str:
    """Return the text of ``/etc/resolv.conf``; the host's, unless the service sets it. ``server``
    is the task's own DNS server, which forwards to the others and knows names without dots."""
    from pyswarm.dataplane.dns import ResolvFile  # this package is slow to import

    dns = container.dns or DNSConfig()
    host = ResolvFile().read()
    for words in (dns.nameservers, dns.search, dns.options):
        for word in words:
            if not word or any(character.isspace() for character in word):
                raise TaskRejected(f"invalid DNS option: {word!r}")
    servers = [server] if server else dns.nameservers or [one for one, _ in host.servers]
    lines = [f"nameserver {one}" for one in servers]
    first = ("ndots:0",) if server and not any("ndots:" in one for one in dns.options) else ()
    search, options = dns.search or host.search, (*(dns.options or host.options), *first)
    for key, words in (("search", search), ("options", options)):
        if words:
            lines.append(f"{key} {' '.join(words)}")
    return "\n".join(lines) + "\n"


# -- without namespaces


def _mapped(mounts: list[Planned], place: TaskDirectories) -> dict[str, str]:
    """Return the paths of the mounts on the host; a tmpfs is a directory in memory."""
    env: dict[str, str] = {}
    for number, one in enumerate(mounts, 1):
        path = Path(str(one["source"])) / str(one["subpath"]).lstrip("/")
        if one["kind"] == "tmpfs":
            path = place.memory() / f"tmpfs-{number}"
            make_directory(path)
        env[f"PYSWARM_MOUNT_{number}"] = str(path)
    return env

"""Limits a task's CPU time, memory and number of processes with control groups.

Version 2 is used where its controllers are available, else version 1. All groups are below the
node's own group, so that the limits of its systemd unit or container also cover its tasks:
``OWN/pyswarm-PID-RANDOM/TASK``. The node locks its directory with ``flock``, and a starting node
removes the directories that nobody has locked. A process id could not tell whether a node in
another pid namespace is alive.

In version 2, a group with limited children must have no processes itself. While tasks need limits,
the processes of the node's own group are therefore moved to its child ``pyswarm.host``.

systemd allows a service to create groups only with ``Delegate=yes``. Otherwise it would stop the
whole service when the kernel kills a task for its memory limit.

A task's groups are created before it starts. Its supervisor removes them after it has ended, even
if the node was killed.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from pathlib import Path

from pyswarm._io.host.paths import make_directory
from pyswarm._io.host.temporary import FileLock
from pyswarm.errors import TaskRejected
from pyswarm.model.resources import NANO, ResourceRequirements

ROOT = Path("/sys/fs/cgroup")
MEMBERSHIP = Path("/proc/self/cgroup")
PREFIX = "pyswarm-"
LEAF = "pyswarm.host"
PERIOD_US = 100_000  # the kernel's default period of CPU time
QUOTA_MIN_US = 1_000  # the smallest quota that the kernel accepts
ATTEMPTS = 100  # how often to try a step that fails only if another process interferes
CONTROLLERS = ("cpu", "memory", "pids")
LIMIT_FILES: dict[tuple[int, str], tuple[str, ...]] = {
    (1, "cpu"): ("cpu.cfs_quota_us", "cpu.cfs_period_us"),
    (1, "memory"): ("memory.limit_in_bytes",),
    (2, "cpu"): ("cpu.max",),
    (2, "memory"): ("memory.max",),
}
FALLBACKS = {
    "cpu": "ignores CPU limits",
    "memory": "enforces memory limits by polling",
    "pids": "counts processes by user",
}
UNITS = (".service", ".scope")


class Cgroups:
    """The control groups of one node: ``version`` 1 or 2, or 0 if none are usable.

    ``own`` has the node's own group for each usable controller. ``advice`` tells an administrator
    how to make the other controllers usable.
    """

    def __init__(self, version: int, own: dict[str, Path] | None = None, advice: str = "") -> None:
        self.advice = advice
        self.version = version
        self._own = own or {}
        # the parent directories of the tasks' groups, by the node's own group
        self._parents: dict[Path, tuple[Path, FileLock]] = {}

    @classmethod
    def find(cls, root: Path = ROOT, membership: Path = MEMBERSHIP) -> Cgroups:
        """Find the control groups that this process may use. This changes nothing."""
        with suppress(OSError):
            version, groups = _own_groups(root, membership)
            if version == 2 and groups:
                group = next(iter(groups.values()))
                unit = next(
                    (path for path in (group, *group.parents) if path.suffix in UNITS), root
                )
                if unit.suffix == ".service" and not _is_delegated(unit):
                    return cls(0, advice=f"set Delegate=yes in {unit.name}")
                if os.geteuid():
                    given = _read_words(group, "controllers") if _is_delegated(unit) else []
                    groups = {name: group for name in groups if name in given}
            elif os.geteuid():
                return cls(0)
            usable = {
                name: path
                for name, path in groups.items()
                if os.access(path / "cgroup.procs", os.W_OK)
            }
            return cls(version, usable, "enable the missing controllers") if usable else cls(0)
        return cls(0)

    def has(self, controller: str) -> bool:
        """Return whether this controller's limit can be enforced."""
        return controller in self._own

    def warning(self, wanted: ResourceRequirements) -> str:
        """Describe what becomes of the limits that lack a controller, if there is ``advice``."""
        effects = [FALLBACKS[name] for name in self._limit_files(wanted) if not self.has(name)]
        if not effects or not self.advice:
            return ""
        return f"cannot use cgroups, so it {' and '.join(effects)}; {self.advice}"

    def make(self, task_id: str, wanted: ResourceRequirements) -> tuple[str, ...]:
        """Create the groups for a task with these limits. Return their directories, none without a
        limit.

        Raises :class:`TaskRejected` for a limit that the kernel refuses.
        """
        directories: list[str] = []
        try:
            for controller, files in self._limit_files(wanted).items():
                if not self.has(controller):
                    continue
                directory = self._parent(self._own[controller]) / task_id
                make_directory(directory, 0o755)
                directories.append(str(directory))
                for file, value in files.items():
                    _write(directory / file, value)
        except OSError as error:
            self.remove(directories)
            raise TaskRejected(f"a limit cannot be set: {error}") from error
        return tuple(dict.fromkeys(directories))

    def _parent(self, own_group: Path) -> Path:
        """Return this node's locked directory in its own group, which is created if necessary."""
        for _ in range(ATTEMPTS):
            if own_group in self._parents:
                parent, lock = self._parents[own_group]
                if lock.is_at(parent):
                    if self.version == 2:
                        self._delegate(own_group, parent)
                    return parent
                self._parents.pop(own_group)[1].close()
            parent = own_group / f"{PREFIX}{os.getpid()}-{os.urandom(4).hex()}"
            make_directory(parent, 0o755)
            with suppress(FileNotFoundError, BlockingIOError):  # another node is sweeping
                self._parents[own_group] = parent, FileLock(parent)
        raise OSError(f"another program keeps removing the groups in {own_group}")

    def _delegate(self, own_group: Path, parent: Path) -> None:
        """Enable the controllers for the tasks' groups."""
        wanted = " ".join(f"+{name}" for name in self._own)
        # The scope of a login session may lack the controllers.
        if not set(self._own) <= set(_read_words(own_group, "controllers")):
            for above in reversed(own_group.parents):
                if (above / "cgroup.controllers").exists():
                    _write(above / "cgroup.subtree_control", wanted)
        for _ in range(ATTEMPTS):
            # Only the root cgroup may keep its processes. In any other cgroup with processes,
            # enabling "cpu" and "pids" succeeds but makes the cgroup a threaded domain, whose child
            # cgroups then cannot hold processes.
            if (own_group / "cgroup.type").exists() and _read_words(own_group, "procs"):
                make_directory(own_group / LEAF, 0o755)
                _move_processes(own_group, own_group / LEAF)
            try:
                _write(own_group / "cgroup.subtree_control", wanted)
                break
            except OSError as error:
                if error.errno != errno.EBUSY:  # otherwise a process has forked meanwhile
                    raise
        _write(parent / "cgroup.subtree_control", wanted)

    def _limit_files(self, wanted: ResourceRequirements) -> dict[str, dict[str, str]]:
        limits = wanted.limits
        values: dict[str, dict[str, str]] = {}
        if limits.nano_cpus:
            quota = max(QUOTA_MIN_US, limits.nano_cpus * PERIOD_US // NANO)
            values["cpu"] = (
                {"cpu.max": f"{quota} {PERIOD_US}"}
                if self.version == 2
                else {"cpu.cfs_period_us": str(PERIOD_US), "cpu.cfs_quota_us": str(quota)}
            )
        if limits.memory_bytes:
            values["memory"] = self._memory_limit_files(limits.memory_bytes, wanted)
        if limits.pids:
            values["pids"] = {"pids.max": str(limits.pids)}
        return values

    def _memory_limit_files(self, memory: int, wanted: ResourceRequirements) -> dict[str, str]:
        """Return the memory limits. Docker's default for swap: as much as memory."""
        swap = memory if wanted.swap_bytes is None else wanted.swap_bytes
        if self.version == 2:
            return {"memory.max": str(memory), "?memory.swap.max": "max" if swap < 0 else str(swap)}
        files = {"memory.limit_in_bytes": str(memory)}
        files["?memory.memsw.limit_in_bytes"] = "-1" if swap < 0 else str(memory + swap)
        if wanted.memory_swappiness is not None and wanted.memory_swappiness >= 0:
            files["?memory.swappiness"] = str(wanted.memory_swappiness)
        return files

    @staticmethod
    def remove(directories: Sequence[str]) -> None:
        """Remove groups that have no processes."""
        for directory in directories:
            with suppress(OSError):
                os.rmdir(directory)

    def close(self) -> None:
        """Remove this node's groups. The last node also moves the processes back."""
        while self._parents:
            own_group, (parent, lock) = self._parents.popitem()
            _remove_group(parent)
            lock.close()
            with suppress(OSError):
                if [path.name for path in own_group.iterdir() if path.is_dir()] == [LEAF]:
                    disabled = " ".join(f"-{name}" for name in self._own)
                    _write(own_group / "cgroup.subtree_control", disabled)
                    _move_processes(own_group / LEAF, own_group)
                    (own_group / LEAF).rmdir()

    def sweep(self) -> None:
        """Remove the empty groups of nodes that have ended."""
        for own_group in set(self._own.values()):
            for parent in own_group.glob(f"{PREFIX}*-*"):
                with suppress(OSError):
                    lock = FileLock(parent)
                    _remove_group(parent)
                    lock.close()


def own_limits(root: Path = ROOT, membership: Path = MEMBERSHIP) -> tuple[float, float]:
    """Return the CPUs and the bytes of memory to which this process's group and the groups above it
    are limited. Each is infinite if there is no limit."""
    lowest = {"cpu": inf, "memory": inf}
    with suppress(OSError):
        version, groups = _own_groups(root, membership)
        for name in lowest.keys() & groups.keys():
            for group in (groups[name], *groups[name].parents):
                with suppress(OSError, ValueError):  # the group has no such file, or says "max"
                    texts = [(group / file).read_bytes() for file in LIMIT_FILES[version, name]]
                    amount, divisor, *_ = *map(int, b" ".join(texts).split()), 1
                    if amount > 0:
                        lowest[name] = min(lowest[name], amount / divisor)
    return lowest["cpu"], lowest["memory"]


def _own_groups(root: Path, membership: Path) -> tuple[int, dict[str, Path]]:
    """Return the version, and this process's group for each controller that the kernel has."""
    rows = (os.fsdecode(line).split(":", 2) for line in membership.read_bytes().splitlines())
    paths = {name: path for _, names, path in rows for name in names.split(",")}
    if (root / "cgroup.controllers").exists():
        names = [name for name in CONTROLLERS if name in _read_words(root, "controllers")]
        return 2, dict.fromkeys(names, _own_group(root, paths.get("", "/")))
    return 1, {name: _own_group(root / name, paths[name]) for name in CONTROLLERS if name in paths}


def _is_delegated(unit: Path) -> bool:
    """Return whether systemd has marked a unit's group as delegated, or given it to its user."""
    marks = os.listxattr(unit)  # type: ignore[attr-defined, unused-ignore]
    is_given = unit.stat().st_uid != unit.parent.stat().st_uid
    return is_given or "trusted.delegate" in marks or "user.delegate" in marks


def _own_group(mount: Path, path: str) -> Path:
    """Return the directory of a group. A container may have its own group mounted as the root."""
    group = mount / path.lstrip("/")
    if ".." in group.parts or not group.is_dir():
        return mount
    return group.parent if group.name == LEAF else group


def _read_words(group: Path, name: str) -> list[str]:
    return (group / f"cgroup.{name}").read_text(encoding="ascii").split()


def _move_processes(source: Path, target: Path) -> None:
    for pid in _read_words(source, "procs"):
        if pid != "0":  # a process of another pid namespace
            with suppress(ProcessLookupError):
                _write(target / "cgroup.procs", pid)


def _remove_group(parent: Path) -> None:
    """Remove a node's group and the groups of its tasks, unless they have processes."""
    with suppress(OSError):
        Cgroups.remove([str(path) for path in (*parent.iterdir(), parent) if path.is_dir()])


def _write(path: Path, value: str) -> None:
    """Write a limit. A file with ``?`` before its name may be missing, as in a kernel without swap
    accounting."""
    if path.name.startswith("?"):
        with suppress(OSError):
            path.with_name(path.name[1:]).write_text(value, encoding="ascii")
        return
    path.write_text(value, encoding="ascii")

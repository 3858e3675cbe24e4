"""Limits a task's CPU time, memory and number of processes with control groups.

Version 2 is used where its controllers are available, else version 1, under ``pyswarm/`` in the
hierarchy of each controller. A task's groups are created before it starts and named by its node's
process id and its own id. The task's supervisor removes them after the task has ended, even if the
node was killed. If the supervisor was killed too, the next node removes them.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import attrs

from pyswarm.agent.executor import TaskRejected
from pyswarm.model.resources import NANO, ResourceRequirements

ROOT = Path("/sys/fs/cgroup")
PARENT = "pyswarm"
PERIOD_US = 100_000  # the kernel's default period of CPU time
QUOTA_MIN_US = 1_000  # the least that the kernel accepts
ATTEMPTS = 100  # to create a group: an attempt fails only if another node ends at that moment
CONTROLLERS = ("cpu", "memory", "pids")


@attrs.frozen
class Cgroups:
    """The host's control groups: ``version`` 1 or 2, or 0 if none are usable."""

    version: int
    root: Path = ROOT

    @classmethod
    def find(cls, root: Path = ROOT) -> Cgroups:
        """Find the control groups that this process may use."""
        with suppress(OSError):
            controllers = (root / "cgroup.controllers").read_text(encoding="ascii").split()
            if all(name in controllers for name in CONTROLLERS) and cls._delegate(root):
                return cls(2, root)
        if all((root / name / "cgroup.procs").exists() for name in CONTROLLERS):
            try:
                for name in CONTROLLERS:
                    (root / name / PARENT).mkdir(exist_ok=True)
                return cls(1, root)
            except OSError:
                pass
        return cls(0, root)

    @staticmethod
    def _delegate(root: Path) -> bool:
        """Enable the controllers for our child groups; False if other processes prevent it."""
        wanted = " ".join(f"+{name}" for name in CONTROLLERS)
        try:
            (root / "cgroup.subtree_control").write_text(wanted, encoding="ascii")
            (root / PARENT).mkdir(exist_ok=True)
            (root / PARENT / "cgroup.subtree_control").write_text(wanted, encoding="ascii")
        except OSError:
            return False
        return True

    def make(self, task_id: str, wanted: ResourceRequirements) -> tuple[str, ...]:
        """Create the groups for a task with these limits. Return their directories, none without a
        limit.

        Raises :class:`TaskRejected` for a limit that the kernel refuses.
        """
        values = self._values(wanted)
        made: list[str] = []
        name = f"{os.getpid()}.{task_id}"
        try:
            for controller, files in values.items():
                directory = self._make(controller, name)
                made.append(str(directory))
                for file, value in files.items():
                    _write(directory / file, value)
        except OSError as error:
            self.remove(made)
            raise TaskRejected(f"a limit cannot be set: {error}") from error
        return tuple(dict.fromkeys(made))

    def _make(self, controller: str, name: str) -> Path:
        """Create a group, whose parent another node on this host may be removing."""
        top = self.root / PARENT if self.version == 2 else self.root / controller / PARENT
        directory = top / name
        for _ in range(ATTEMPTS):
            with suppress(FileNotFoundError):
                directory.mkdir(parents=True, exist_ok=True)
                break
        if self.version == 2:
            self._delegate(self.root)  # only now: a parent with a group in it is not removed
        return directory

    def _values(self, wanted: ResourceRequirements) -> dict[str, dict[str, str]]:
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
            values["memory"] = self._memory(limits.memory_bytes, wanted)
        if limits.pids:
            values["pids"] = {"pids.max": str(limits.pids)}
        return values

    def _memory(self, memory: int, wanted: ResourceRequirements) -> dict[str, str]:
        """Return the memory limits. Docker's default for swap: as much as memory."""
        swap = memory if wanted.swap_bytes is None else wanted.swap_bytes
        files: dict[str, str] = {}
        if self.version == 2:
            files["memory.max"] = str(memory)
            files["?memory.swap.max"] = "max" if swap < 0 else str(swap)
            return files
        files["memory.limit_in_bytes"] = str(memory)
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

    def _tops(self) -> list[Path]:
        if self.version == 1:
            return [self.root / name / PARENT for name in CONTROLLERS]
        return [self.root / PARENT] if self.version else []

    def close(self) -> None:
        """Remove the parent groups, unless other nodes here have tasks in them."""
        self.remove([str(top) for top in self._tops()])

    def sweep(self) -> None:
        """Remove the groups of nodes whose process no longer exists."""
        for top in self._tops():
            # Another node on this host may remove the parent at any moment.
            with suppress(OSError), os.scandir(top) as entries:
                for entry in entries:
                    pid = entry.name.partition(".")[0]
                    if pid.isdecimal() and not os.path.exists(f"/proc/{pid}"):
                        self.remove([entry.path])


def _write(path: Path, value: str) -> None:
    """Write a limit. A file with ``?`` before its name may be missing, as in a kernel without swap
    accounting."""
    if path.name.startswith("?"):
        with suppress(OSError):
            path.with_name(path.name[1:]).write_text(value, encoding="ascii")
        return
    path.write_text(value, encoding="ascii")

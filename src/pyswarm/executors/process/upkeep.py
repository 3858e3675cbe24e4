"""Checks that running tasks still have their mounts, secrets and cgroups, and restores them.

When the host removes or replaces a file, the kernel detaches the mounts on that file in all other
namespaces. A task then sees the host's ``/etc/resolv.conf`` instead of its own, for example.

A task that is just ending also seems to have lost everything. So a loss is reported, and a secret
is written again, only if the previous round has seen the same loss.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path

from pyswarm._io.host.host_report import HostReport
from pyswarm._io.host.paths import native_path
from pyswarm._io.loops.thread import DedicatedThread
from pyswarm.executors.process.supervised import ProcessTask

FILES, LIMITS = "secrets or configs", "resource limits"

Loss = tuple[ProcessTask, str]  # the string is FILES, LIMITS or the target of a mount
FileId = tuple[int, int] | None  # the device and inode; None for a missing file


def host_mounts(plan: str) -> dict[str, Sequence[int]]:
    """Return the targets at which a plan covers a file of the host. Each has the arguments of
    ``SupervisedTask.remount``, or none if its mount cannot be created again."""
    found: dict[str, Sequence[int]] = {}
    mounts = json.loads(plan)["mounts"] if plan else []
    targets = [Path(mount["target"]) for mount in mounts]
    for number, mount in enumerate(mounts):
        if any(parent in targets for parent in targets[number].parents):
            continue  # its target is in another mount, and not the host's file of that name
        source = _file_id(native_path(mount["source"] + f"/{mount['subpath']}".rstrip("/")))
        if _file_id(native_path(mount["target"])) not in (None, source):
            is_plain = mount["given"] < 0 and not mount["follows"]
            found[mount["target"]] = (number, *source) if source and is_plain else ()
    return found


class Upkeep:
    """The check of one executor's tasks. ``restore_files`` writes a task's missing secrets and
    configs, and returns whether it could."""

    def __init__(self, restore_files: Callable[[ProcessTask], bool]) -> None:
        self._restore_files = restore_files
        self._losses: set[Loss] = set()
        # A mount's target may be on a file server that does not answer.
        self._thread = DedicatedThread("pyswarm upkeep")

    async def repair(self, tasks: Sequence[ProcessTask], report: HostReport) -> None:
        """Check these tasks once."""
        tasks = [task for task in tasks if task.host_mounts or task.files or task.launch.cgroups]
        losses = await self._thread.run_abandonable(self._check, tasks) if tasks else set()
        for task, what in losses | self._losses:
            if task.process is None or not task.process.is_live:
                continue
            service = task.context.task.service_name
            name = f"mount at {what}" if what in task.host_mounts else what
            if (task, what) not in losses:
                report.repaired.append(f"the {name} of {service}")
                continue
            if arguments := task.host_mounts.get(what):
                task.process.remount(*arguments)
            if (task, what) in self._losses:
                report.problems.append(
                    f"a change on the host has removed the {name} from a task of {service}; "
                    f"replace the task with a forced update of {service}"
                )
        self._losses = losses

    def close(self) -> None:
        """End the thread, without waiting for a check in progress."""
        (self._thread.stop if self._thread.is_idle else self._thread.stop_nowait)()

    def _check(self, tasks: Sequence[ProcessTask]) -> set[Loss]:
        find = partial(_find_losses, on_host=cache(_resolve))
        losses = {(task, what) for task in tasks for what in find(task)}
        lasting = [task for task, what in losses & self._losses if what == FILES]
        return losses - {(task, FILES) for task in lasting if self._restore_files(task)}


def _find_losses(task: ProcessTask, on_host: Callable[[str], tuple[str, FileId]]) -> Iterator[str]:
    if task.process is None or not task.process.is_live or not task.process.pid:
        return
    process = f"/proc/{task.process.pid}"
    for target in task.host_mounts:
        path, host_file = on_host(target)
        if _file_id(f"{process}/root{path}") in (host_file, None):
            with suppress(OSError):  # the process has ended, or may not be inspected
                if os.readlink(f"{process}/root") == "/":  # otherwise it has called chroot
                    yield target
    if not all(map(os.path.lexists, task.files)):
        yield FILES
    if task.launch.cgroups:
        with suppress(OSError):  # the process has ended
            groups = Path(process, "cgroup").read_bytes()
            if groups.count(f"/{task.context.id}".encode()) < len(task.launch.cgroups):
                yield LIMITS


def _resolve(target: str) -> tuple[str, FileId]:
    # Below /proc/PID/root, an absolute symbolic link would lead back to the host's tree.
    path = os.path.realpath(native_path(target))
    return path, _file_id(path)


def _file_id(path: str) -> FileId:
    try:
        info = os.stat(path)
    except OSError:
        return None
    return info.st_dev, info.st_ino

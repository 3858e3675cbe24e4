"""Identifies the owner of a container, so that abandoned ones are removed.

After a restart, a node recognises its tasks by its state directory. A node without one cannot
restart, so its containers have a label that names its process. If that process ended without
removing them (``kill -9``), the next executor on this host removes them. Processes that cannot be
seen from here (on another host, or in another container) are unknown, and their containers are left
alone.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import Any

from pyswarm._io.docker_client.engine import fields
from pyswarm._io.host.procfs import stat_fields

TASK_LABEL, NODE_LABEL = "org.pyswarm.task", "org.pyswarm.node"
"""The labels by which a node recognises its containers."""

HOLDER_LABEL = "org.pyswarm.network"
"""The label, in place of ``TASK_LABEL``, of a container that holds a task's network namespace."""

PROCESS_LABEL = "org.pyswarm.process"
RUNNING = ("running", "paused", "restarting")
_BOOT = Path("/proc/sys/kernel/random/boot_id")


@cache
def _host_identity() -> str:
    """Return the host's boot id, and the inode of this process's pid namespace."""
    try:
        return f"{_BOOT.read_text().strip()}/{os.stat('/proc/self/ns/pid').st_ino}"
    except OSError:
        return ""


def _start_time(pid: int) -> str:
    """Return when a process began, in the kernel's ticks; "" if it does not exist."""
    words = stat_fields(pid)
    return words[19].decode() if words else ""


def this_process() -> str:
    """Return this process's identity for the label."""
    return f"{_host_identity()}/{os.getpid()}/{_start_time(os.getpid())}"


def has_ended(process: str) -> bool:
    """Return whether the process of a label has certainly ended."""
    host, _, rest = process.rpartition("/")
    host, _, pid = host.rpartition("/")
    return (
        bool(host)
        and host == _host_identity()
        and pid.isdecimal()
        and _start_time(int(pid)) != rest
    )


def is_abandoned(labels: Mapping[str, str], node_id: str, tasks: Collection[str]) -> bool:
    """Return whether the node ``node_id`` has to remove a container with these labels. A node
    removes its own containers that belong to none of its ``tasks``, and the containers of dead
    nodes that cannot restart."""
    is_known = labels.get(TASK_LABEL) in tasks or labels.get(HOLDER_LABEL) in tasks
    is_leftover = labels.get(NODE_LABEL) == node_id and not is_known
    return is_leftover or has_ended(labels.get(PROCESS_LABEL, ""))


def abandoned_containers(
    rows: Collection[Mapping[str, Any]],
    node_id: str,
    tasks: Collection[str],
    inherited: Collection[str] = (),
) -> Iterable[str]:
    """Yield the ids of the containers, as the engine lists them, that the node ``node_id`` has to
    remove. These include the holders of ``inherited`` tasks that do not run. The holder of any
    other task stays, because that task may be about to start."""
    live = {fields(row, "Labels").get(TASK_LABEL) for row in rows if row.get("State") in RUNNING}
    for container in rows:
        labels = fields(container, "Labels")
        held_task = labels.get(HOLDER_LABEL)
        is_idle = held_task in inherited and held_task not in live
        if is_abandoned(labels, node_id, () if is_idle else tasks):
            yield str(container["Id"])

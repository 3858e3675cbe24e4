"""Decides whether a node is *sick*: it answers, but will probably fail to start a task.

Such a node has the fewest tasks, so it would attract all new work. The scheduler ranks it last.
A task preempts on a healthy node before it uses a sick one, and on a sick node only if it could run
on no healthy one. A job's task waits for other jobs to end, and an update's for its predecessor.
"""

from __future__ import annotations

from zlib import crc32

from pyswarm.model.objects import PROBLEM_LABEL, FailedStart, Node, NodeDescription
from pyswarm.model.settings.faults import (
    DISK_FULL,
    EXECUTOR_PLUGIN,
    TASK_STUCK,
    fault_subjects,
    reported_faults,
)
from pyswarm.model.specs import TaskSpec
from pyswarm.model.strings import abridged

SERVICES_MIN = 2  # the trouble of one service may be its own, even if no mark says so
NEEDS = "needs "  # in a record of 1.5, begins the `program` of a failure that blames no node

REJECTABLE = (
    *("image", "user", "groups", "dir", "mounts", "hostname", "hosts", "read_only", "tty"),
    *("privileges", "capability_add", "capability_drop", "sysctls", "ulimits", "stop_signal"),
)
"""The settings for which a node may reject one run, although it would start others."""


def sickness(node: Node) -> str:
    """Return why a node is sick, or "" if it is not."""
    return reported_sickness(node.description) or observed_sickness(node)


def reported_sickness(description: NodeDescription | None) -> str:
    """Return the fault of a disk or of the executor that a node reports itself, or ""."""
    if description is None or PROBLEM_LABEL not in description.engine_labels:
        return ""
    faults = reported_faults(description)
    if "plugin" in faults and EXECUTOR_PLUGIN in fault_subjects(description, "plugin"):
        return faults["plugin"]
    tasks = fault_subjects(description, TASK_STUCK) if TASK_STUCK in faults else []
    # A task's name begins with that of its service, whereas a mere id has no dot.
    if len({name.partition(".")[0] for name in tasks if "." in name}) >= SERVICES_MIN:
        return faults[TASK_STUCK]
    return disk_fault(description)


def disk_fault(description: NodeDescription | None) -> str:
    """Return the fault of a disk that a node reports, or ""."""
    faults = reported_faults(description) if description is not None else {}
    return faults.get("disk") or faults.get(DISK_FULL, "")


def blamed_failures(node: Node) -> list[FailedStart]:
    """Return the failed starts that count against a node."""
    proven = (failure for failure in node.failed_starts if failure.starts_elsewhere)
    return [failure for failure in proven if not failure.program.startswith(NEEDS)]


def observed_sickness(node: Node) -> str:
    """Describe the failed starts that make a node sick, or return ""."""
    if not node.failed_starts:
        return ""
    blamed = blamed_failures(node)
    if len(blamed) < SERVICES_MIN:
        return ""
    names = abridged([failure.service for failure in blamed])
    return f"tasks of {names} start on other nodes, but not on this one: {blamed[-1].error}"


def program_of_run(spec: TaskSpec) -> str:
    """Return the ``FailedStart.program`` of a ``run`` or ``call``. Each is a service of its own,
    with its own arguments."""
    container = spec.container
    parts = container and [getattr(container, name) for name in REJECTABLE]
    return f"run {crc32(repr((parts, spec.resources.limits)).encode()):x}"

"""The resources of the host, and a task's limits on a node without control groups."""

from __future__ import annotations

import os
import resource
import sys
from collections.abc import Sequence

import attrs

from pyswarm.agent.executor import TaskContext
from pyswarm.model.resources import NANO, GenericResource, ResourceRequirements, Resources


def limits_of(task: TaskContext) -> ResourceRequirements:
    """Return the task's limits; the older of the two fields for processes counts too."""
    wanted = task.task.spec.resources
    pids = wanted.limits.pids or task.container.pids_limit
    return attrs.evolve(wanted, limits=attrs.evolve(wanted.limits, pids=max(pids, 0)))


def address_limits(wanted: ResourceRequirements) -> tuple[tuple[int, int, int], ...]:
    """Return limits without control groups: memory per process, processes per user."""
    pids = wanted.limits.pids
    memory = wanted.limits.memory_bytes if sys.platform == "linux" else 0
    found = ((resource.RLIMIT_AS, memory, memory), (resource.RLIMIT_NPROC, pids, pids))
    return tuple(limit for limit in found if limit[1])


def host_resources(
    cpus: float | None, memory_bytes: int | None, generic: Sequence[GenericResource]
) -> Resources:
    """Return the resources for the scheduler: the given ones, or the host's."""
    if cpus is None:
        affinity = getattr(os, "sched_getaffinity", None)
        cpus = float(len(affinity(0)) if affinity else os.cpu_count() or 1)
    if memory_bytes is None:
        memory_bytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return Resources(round(cpus * NANO), memory_bytes, tuple(generic))

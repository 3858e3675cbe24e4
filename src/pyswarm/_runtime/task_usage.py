"""The measured usage of a task. It has its own module so that clients can import it without the
rest of the runtime."""

from __future__ import annotations

from pyswarm._base.exports import exported_by
from pyswarm.model.encoding.serializable import Serializable
from pyswarm.model.value import value


@exported_by("pyswarm")
@value
class TaskUsage(Serializable):
    """The resources that a task uses."""

    task_id: str
    """The task's id."""
    cpu_seconds: float = 0.0
    """The task's CPU time since it started."""
    memory_bytes: int = 0
    """The task's resident memory."""
    processes: int = 0
    """The number of the task's processes."""

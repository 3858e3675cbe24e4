"""How a stop-first update pulls a container's new image before it stops the old task.

The new task is placed as if the old one were stopping, and pulls when it is prepared. If it has to
wait for the old task's room or port, the old task's node is sent a *pull task* instead. That task
is not stored: the dispatcher derives it from the waiting task, which also receives its outcome.
"""

from __future__ import annotations

from pyswarm.model.objects import Task
from pyswarm.model.specs import ContainerSpec, TaskSpec
from pyswarm.model.states import TaskState

PULLS_LABEL = "pyswarm.pulls"  # the engine label of nodes that accept pull tasks
PULL_SUFFIX = "-pull"  # a pull task's id is that of the waiting task, with this suffix


def awaits_image(task: Task) -> bool:
    """Return whether a task's predecessor must keep running, because the image may be missing."""
    is_waiting = task.desired_state is TaskState.READY and task.state < TaskState.READY
    return bool(task.pull_node) and is_waiting


def pull_task_for(task: Task | None) -> Task | None:
    """Return the pull task of a task that has no node yet, if it needs one."""
    if task is None or not awaits_image(task) or task.state > TaskState.PENDING:
        return None
    container = task.spec.container
    assert container is not None
    return Task(
        task.id + PULL_SUFFIX,
        "",
        TaskSpec(ContainerSpec(container.image, registry_auth=container.registry_auth)),
        slot=task.slot,
        node_id=task.pull_node,
        desired_state=TaskState.READY,
        state=TaskState.ASSIGNED,
        service_name=task.service_name,
    )

"""Start order: the tasks of a new service wait until other services have started.

The tasks are created, placed and prepared at once, with the desired state READY, like the
successors of a restart. They start when each of those services has reached its condition. From then
on, the service no longer depends on the others.
"""

from __future__ import annotations

from pyswarm._core.orchestrator.task import is_wanted
from pyswarm._core.store import Reader
from pyswarm.model.objects import Service, Task
from pyswarm.model.specs import Replicated, ReplicatedJob, total_completions
from pyswarm.model.states import TaskState

STARTED, HEALTHY, COMPLETED = "started", "healthy", "completed"


def awaited_services(view: Reader, service: Service) -> list[str]:
    """Return the ids of the services that ``service`` is waiting for."""
    return [id for id, condition in service.after if not _is_met(view, id, condition)]


def _is_met(view: Reader, service_id: str, condition: str) -> bool:
    service = view.service(service_id)
    if service is None or service.spec.mode == Replicated(0):
        return True  # the service will never have tasks
    tasks = view.tasks_of_service(service_id)
    if condition == COMPLETED:
        mode = service.spec.mode
        needed = total_completions(mode) if isinstance(mode, ReplicatedJob) else 1
        return sum(task.state is TaskState.COMPLETE for task in tasks) >= needed
    return any(_counts_as_started(task, condition) for task in tasks)


def _counts_as_started(task: Task, condition: str) -> bool:
    """Return whether one task suffices for its service to count as started. With a health check, a
    task is RUNNING once it is healthy, and STARTING before."""
    if task.state is TaskState.COMPLETE:
        return True  # a job's task
    container = task.spec.container
    has_check = container is not None and container.healthcheck is not None
    required_state = TaskState.STARTING if condition == STARTED and has_check else TaskState.RUNNING
    return is_wanted(task) and required_state <= task.state <= TaskState.RUNNING

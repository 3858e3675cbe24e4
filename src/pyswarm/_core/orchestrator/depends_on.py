"""Start order: the tasks of a new service wait until other services have started.

The tasks are created, placed and prepared at once, with the desired state READY, like the
successors of a restart. They start when each of those services has reached its condition. From then
on, the service no longer depends on the others.

An *ordered* deployment sets such conditions again, and they then refer to the new specs. The next
run of a job waits in the same way. The update of any other service is *deferred*: it is paused
before its first slot, under the rules of :mod:`.approval`, until the conditions are met.
"""

import attrs

from pyswarm._core.orchestrator.conditions import is_cancelled, is_job, is_pinned
from pyswarm._core.orchestrator.job_state import read_run_status
from pyswarm._core.orchestrator.task import Outdated, is_live, is_wanted
from pyswarm._core.store import Reader
from pyswarm.model.encoding.format_gates import JOB_CONDITIONS_FORMAT
from pyswarm.model.objects import Service, Task
from pyswarm.model.replace import replace
from pyswarm.model.settings.label_settings import SCHEDULE
from pyswarm.model.specs import Replicated
from pyswarm.model.states import TaskState

STARTED, RUNNING, HEALTHY, COMPLETED = "started", "running", "healthy", "completed"
"""``STARTED`` is the default, for which a job must complete. ``RUNNING`` only needs its start."""


def awaited_services(view: Reader, service: Service) -> list[str]:
    """Return the ids of the services that ``service`` is waiting for."""
    conditions = service.ordered_after or [(*pair, 0) for pair in service.after]
    return [id for id, condition, since in conditions if not _is_met(view, id, condition, since)]


def rolled_back_dependencies(view: Reader, service: Service) -> list[str]:
    """Return the ids of the awaited services that have lost the spec that was waited for."""
    return [
        id
        for id, _, spec_version in service.ordered_after
        if (other := view.service(id)) is not None and other.spec_version < spec_version
    ]


def _updated_tasks(view: Reader, service: Service, tasks: list[Task]) -> list[Task]:
    """Return the tasks of the current spec or run; none while an update has slots left."""
    if service.job_status is not None:
        return [task for task in tasks if task.job_iteration == service.job_status.iteration]
    outdated, status = Outdated(service), service.update_status
    is_paused = status is not None and status.state.is_paused
    if is_paused or any(is_wanted(task) and outdated(task, view) for task in tasks):
        return []
    return [task for task in tasks if not outdated(task, view)]


def _is_met(view: Reader, service_id: str, condition: str, spec_version: int) -> bool:
    service = view.service(service_id)
    if service is None or service.spec_version < spec_version:
        # In an ordered deployment, removing or rolling back a failed migration is not its success.
        return not spec_version
    if service.spec.mode == Replicated(0):
        return True  # the service will never have tasks
    counts_live = (
        is_job(service) and condition != COMPLETED and view.swarm.format >= JOB_CONDITIONS_FORMAT
    )
    if counts_live and condition == STARTED:
        condition = COMPLETED
    if is_job(service) and (condition == COMPLETED or is_cancelled(service)):
        # The next scheduled run may begin at any moment, so an earlier one is good enough.
        accepts_earlier = not spec_version and SCHEDULE in service.spec.labels
        runs = _kept_runs(view, service) if accepts_earlier else [service]
        return any(_has_completed(view, run) for run in runs)
    tasks = view.tasks_of_service(service_id)
    if spec_version:
        tasks = _updated_tasks(view, service, tasks)
    if condition == COMPLETED:
        return any(task.state is TaskState.COMPLETE for task in tasks)
    if any(_counts_as_started(task, condition, counts_live) for task in tasks):
        return True
    return counts_live and _has_completed(view, service)  # it has no replicas


def _has_completed(view: Reader, job: Service) -> bool:
    """Return whether a job has completed. A global job need not run on nodes that have none of a
    device that it reserves, where its task would wait for ever."""
    run = read_run_status(view, job)
    if run.state.has_succeeded or not (is_pinned(job) and run.results) or is_cancelled(job):
        return run.state.has_succeeded
    return bool(run.unfinished) and all(
        slot and _lacks_device(view, slot[-1]) for slot in run.unfinished
    )


def _lacks_device(view: Reader, task: Task) -> bool:
    node = view.node(task.node_id)
    if task.state > TaskState.PENDING or node is None or node.description is None:
        return False
    offered = [device.kind for device in node.description.resources.generic]
    return any(device.kind not in offered for device in task.spec.resources.reservations.generic)


def _kept_runs(view: Reader, job: Service) -> list[Service]:
    """Return the job, and its earlier runs with a completed task as if they were current."""
    status = job.job_status
    assert status is not None
    completed = (t for t in view.tasks_of_service(job.id) if t.state is TaskState.COMPLETE)
    runs = dict.fromkeys(task.job_iteration or 0 for task in completed)
    runs.pop(status.iteration, None)
    earlier = (attrs.evolve(status, iteration=run, is_cancelled=False) for run in runs)
    return [job, *(replace(job, job_status=run) for run in earlier)]


def _counts_as_started(task: Task, condition: str, counts_live: bool) -> bool:
    """Return whether one task suffices for its service to count as started. With a health check, a
    task is RUNNING once it is healthy, and STARTING before."""
    if task.state is TaskState.COMPLETE:
        return True  # a job's task
    container = task.spec.container
    has_check = container is not None and container.healthcheck is not None
    required_state = TaskState.STARTING if condition != HEALTHY and has_check else TaskState.RUNNING
    return (is_live if counts_live else is_wanted)(
        task
    ) and required_state <= task.state <= TaskState.RUNNING

"""Decides whether a change of a job starts a new run. Every update and rollback passes this table.

A job's *work* is what it computes: its image, command, code, workdir, environment, mounts and
configs, and whether it has replicas and keeps results. A map's is its function, items and code.
Secrets, limits and placement are not work.

=========================  ================================================================
Change                     Effect
=========================  ================================================================
It is forced.              A new run. Only this and the schedule discard results.
The job has a schedule.    The run continues, and the schedule starts the next one.
A rotation, or new code    The run continues. The caller says so with ``keeps_run``.
for a run with results
Other work                 A new run, or ``FailedPrecondition`` if there are results.
The schedule is removed.   The run continues.
Anything else              The run continues, unless it has failed with nothing completed.
=========================  ================================================================
"""

from collections.abc import Sequence
from typing import Any

import attrs

from pyswarm._base.machine import Reason
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.handlers.batch import resolve_references
from pyswarm._core.orchestrator.conditions import has_never_run, is_pinned, slots_of_run
from pyswarm._core.orchestrator.job_state import JobState, is_given_up_on_node, read_run_status
from pyswarm._core.orchestrator.runs import SlotState, slot_state
from pyswarm._core.orchestrator.task import tasks_of_slot
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.model import JobStatus, ReplicatedJob, Service, ServiceSpec, Task, TaskState, replace
from pyswarm.model.encoding.format_gates import RUNS_FORMAT
from pyswarm.model.encoding.formats import within
from pyswarm.model.images import ImageReference
from pyswarm.model.keywords.change import changed
from pyswarm.model.objects import run_spec
from pyswarm.model.requests import (
    CreateService,
    RetryJob,
    RollBackService,
    ScaleService,
    SetReplicas,
    Together,
    UpdateService,
)
from pyswarm.model.rules.limits import check_spec
from pyswarm.model.settings.code import code_digest, is_part, parts_of
from pyswarm.model.settings.functions import items_of
from pyswarm.model.settings.label_settings import schedule_of
from pyswarm.model.settings.references import with_container
from pyswarm.model.settings.results import check_result_limit, result_limit
from pyswarm.model.specs import total_completions

FORCE_HINT = "update it with force=True to start a new run"


def starts_run(
    view: Reader,
    job: Service,
    spec: ServiceSpec,
    *,
    is_rollback: bool = False,
    undoes_kept_run: bool = False,
) -> bool:
    """Return whether ``job`` starts a new run when it gets ``spec``. Raises ``FailedPrecondition``
    if that would discard results without being forced.

    A rollback may restore a higher count of forced updates, which does not ask for a run. With
    ``undoes_kept_run``, it undoes a change that has continued the run, and so is no other work.
    """
    if not is_rollback and spec.task.force_update > job.spec.task.force_update:
        return True
    if schedule_of(spec) is not None:
        return False
    run, old = read_run_status(view, job), _work_of(job.spec)
    changed = [name for name, part in _work_of(spec).items() if part != old.get(name)]
    if undoes_kept_run or not changed:
        has_only_failed = run.state is JobState.FAILED and not run.completed
        return has_only_failed and schedule_of(job.spec) is None
    if any(task.packed_result for task in run.results):
        raise FailedPrecondition(
            f"job {job.spec.name} has results, which this change of its {' and '.join(changed)} "
            "would discard",
            hint=f"create a job with another name, or read the results and {FORCE_HINT}",
        )
    return True


def continues_with_code(view: Reader, job: Service, spec: ServiceSpec) -> bool:
    """Return whether ``update(code=…)`` continues the run of a job that keeps results, so that it
    can repair the remaining indexes. Any other way to give it new code is other work."""
    if not result_limit(job.spec.labels) or schedule_of(spec) or spec.task.container is None:
        return False
    configs = (one for one in spec.task.container.configs if not is_part(one))
    with_old_code = with_container(spec, configs=(*configs, *parts_of(job.spec.task)))
    return not starts_run(view, job, with_old_code)


def _work_of(spec: ServiceSpec) -> dict[str, object]:
    """Return the parts of a job's work, by the names that an error gives them."""
    work: dict[str, object] = {
        "runtime": spec.task.generic,
        "replicas": isinstance(spec.mode, ReplicatedJob) and not total_completions(spec.mode),
        "result_limit": bool(result_limit(spec.labels)),
    }
    if (container := spec.task.container) is None:
        return work
    work["command"], work["code"] = (
        (container.command, container.args),
        code_digest(container.configs),
    )
    if (items := items_of(container)) is not None:
        return work | {"items": items.secret_id}
    configs = [one for one in container.configs if not is_part(one)]
    return work | {
        "image": _image_of(container.image),
        "workdir": container.dir,
        "environment": dict(entry.partition("=")[::2] for entry in container.env),
        "mounts": container.mounts,
        "configs": sorted((one.config_id, one.target) for one in configs),
    }


def _image_of(image: str) -> object:
    """Clients spell one image in several ways. A tag that gains a digest may have moved, so that is
    another image."""
    try:
        reference = ImageReference.parse(image)
    except InvalidArgument:
        return image
    return reference.digest or reference.tagged


def status_after(
    tx: Transaction,
    job: Service,
    spec: ServiceSpec,
    wall: float,
    *,
    keeps_run: bool = False,
    is_rollback: bool = False,
    undoes_kept_run: bool = False,
) -> JobStatus | None:
    """Return the status of a job that gets ``spec``, or None for any other service."""
    if (status := job.job_status) is None:
        if keeps_run:
            name = job.spec.name
            raise InvalidArgument(f"service {name} is not a job, so it has no run to continue")
        return None
    items, new_items = items_of(job.spec.task.container), items_of(spec.task.container)
    if items and (not new_items or new_items.secret_id != items.secret_id):
        raise InvalidArgument(
            f"job {spec.name} is a map, whose function would no longer get its items",
            hint="use secret_add in place of secrets, and map another function under another name",
        )
    if items_of(spec.task.container) and replace(job, spec=spec).replicas != job.replicas:
        raise InvalidArgument(
            f"job {spec.name} is a map, which has one replica for each of its items",
            hint="change max_concurrent, or map further items under another name",
        )
    schedule = schedule_of(spec)
    if schedule is not None and schedule != schedule_of(job.spec):
        status = attrs.evolve(status, scheduled_until=wall, missed=0)
    elif schedule is None:  # a job that has never run is known by this time
        until = (status.scheduled_until or wall) if has_never_run(job) else 0.0
        status = attrs.evolve(status, scheduled_until=until, missed=0)
    is_forced = not is_rollback and spec.task.force_update != job.spec.task.force_update
    if keeps_run and is_forced:
        raise InvalidArgument(f"a forced update of job {spec.name} cannot continue its run")
    if tx.format < RUNS_FORMAT:  # the rule of 1.5, whose leader may take over at any time
        keeps_run = keeps_run or undoes_kept_run
        is_new = not keeps_run and (is_forced or schedule is None)
    else:
        is_new = not keeps_run and starts_run(
            tx, job, spec, is_rollback=is_rollback, undoes_kept_run=undoes_kept_run
        )
    if is_new:
        until = status.scheduled_until if schedule is not None else 0.0
        return JobStatus(status.iteration + 1, tx.now, until, status.missed)
    is_for_next_run = schedule is not None and not keeps_run
    if not is_for_next_run:
        _check_result_limit_stays(job, spec)
    if tx.format < RUNS_FORMAT and keeps_run:
        _check_format_12_continues(job, spec)
    status = _with_replicas(job, status, spec, is_for_next_run=is_for_next_run)
    if status.min_replicas:  # the limits apply to the run too
        as_run = run_spec(replace(job, spec=spec, job_status=status))
        check_spec(as_run, run_spec(job))
        check_result_limit(as_run)
    return status


def _with_replicas(
    job: Service, status: JobStatus, spec: ServiceSpec, *, is_for_next_run: bool
) -> JobStatus:
    """Return the status of a run that continues. It never loses replicas, unless the job is scaled
    to 0, and gains them only if no scheduled run is going to."""
    before, after = job.spec.mode, spec.mode
    if not isinstance(before, ReplicatedJob) or not isinstance(after, ReplicatedJob):
        return status
    slots, wanted = slots_of_run(job, before), total_completions(after)
    if wanted == total_completions(before) or has_never_run(job):
        return status
    began_with = total_completions(before) if status.replicas is None else status.replicas
    return attrs.evolve(
        status,
        replicas=began_with if is_for_next_run else None,
        min_replicas=slots if wanted > 0 and (wanted < slots or status.min_replicas) else 0,
    )


def _check_result_limit_stays(job: Service, spec: ServiceSpec) -> None:
    """The limit bounds the results that a run has stored, and those of its running tasks."""
    limit, new_limit = result_limit(job.spec.labels), result_limit(spec.labels)
    if not has_never_run(job) and (new_limit < limit or (new_limit and not limit)):
        raise InvalidArgument(
            f"the run of job {spec.name} can continue with a higher result_limit, but that setting "
            "cannot be added, lowered or removed",
            hint=FORCE_HINT,
        )


def failed_tasks(view: Reader, job: Service) -> list[str] | None:
    """Return the id of the last task in each slot of a job's run that has failed for good. Return
    None while the tasks of a cancelled run are stopping."""
    if job.job_status is None:
        raise InvalidArgument(
            f"service {job.spec.name} is not a job, so it has no indexes to retry",
            hint="update it with force=True to replace its tasks",
        )
    if (run := read_run_status(view, job)).state is JobState.STOPPING:
        return None
    return [tasks[-1].id for tasks in run.unfinished if _is_given_up(job, tasks)]


def _is_given_up(job: Service, tasks: Sequence[Task]) -> bool:
    if any(task.state is TaskState.COMPLETE for task in tasks):
        return False
    return is_given_up_on_node(tasks) if is_pinned(job) else slot_state(tasks) is SlotState.OVER


def retry_job(tx: Transaction, request: RetryJob, context: Context) -> Service:
    """Delete the tasks of slots that have failed, so that the reconciler fills them afresh."""
    job: Service = tx.need("service", request.service_id)
    if (status := job.job_status) is None:
        raise InvalidArgument(f"service {job.spec.name} is not a job")
    reason = Reason("update-service", (job.spec.name,))
    for last in filter(None, map(tx.task, request.task_ids)):
        slot = tasks_of_slot(tx, job, last.slot, last.node_id)
        tasks = [task for task in slot if task.job_iteration == status.iteration]
        if last in tasks and _is_given_up(job, tasks):
            for task in tasks:
                tx.delete("task", task.id, Reason("remove-task"))
    if not status.is_cancelled:
        return job
    return tx.change(job, reason, job_status=attrs.evolve(status, is_cancelled=False))


def for_format_12(view: Reader, request: Any) -> Any:
    """Return a request with which a leader in format 12 follows the table above, or raise if there
    is none. That leader starts a run for every update without ``keeps_run``."""
    if isinstance(request, Together):
        return attrs.evolve(request, steps=tuple([for_format_12(view, s) for s in request.steps]))
    if isinstance(request, CreateService | UpdateService | ScaleService):
        mode = within(request.spec.mode, RUNS_FORMAT - 1)
        request = attrs.evolve(request, spec=attrs.evolve(request.spec, mode=mode))
    if not isinstance(request, UpdateService | SetReplicas | RollBackService):
        return request
    if not is_needless_run(view, request):
        return request
    if not isinstance(request, RollBackService):
        return attrs.evolve(request, keeps_run=True)
    job = view.need("service", request.service_id)
    if job.previous_spec_version != job.spec_version:
        raise FailedPrecondition(
            f"a rollback would run job {job.spec.name} again, until the upgrade of the swarm has "
            "finished",
            hint="wait for that, or update the job with its earlier settings",
        )
    return request


def is_needless_run(
    view: Reader, request: UpdateService | ScaleService | SetReplicas | RollBackService
) -> bool:
    """Return whether the table continues a run that Docker or format 12 would start over."""
    if (job := view.service(request.service_id)) is None or job.job_status is None:
        return False
    match request:
        case UpdateService(keeps_run=True) | SetReplicas(keeps_run=True):
            return False
        case RollBackService():
            spec = job.previous_spec
        case SetReplicas():
            spec = changed(job.spec, {"replicas": request.replicas})
        case _:
            spec = resolve_references(view, request).spec  # a transaction names its configs
    if spec is None or schedule_of(spec) is not None:
        return False
    is_rollback = isinstance(request, RollBackService)
    is_kept = is_rollback and 0 < job.previous_spec_version == job.spec_version
    return not starts_run(view, job, spec, is_rollback=is_rollback, undoes_kept_run=is_kept)


def _check_format_12_continues(job: Service, spec: ServiceSpec) -> None:
    """Refuse the continued runs that a manager of 1.5 would read otherwise."""
    hint = f"wait until the upgrade of the swarm has finished, or {FORCE_HINT}"
    if has_never_run(job) and schedule_of(spec) is None:
        raise InvalidArgument(f"job {spec.name} has not run yet, so no run can continue", hint=hint)
    count, wanted = job.replicas or 0, replace(job, spec=spec).replicas or 0
    if wanted < count:
        raise InvalidArgument(
            f"the run of job {spec.name} cannot continue with {wanted} of its {count} replicas",
            hint=hint,
        )

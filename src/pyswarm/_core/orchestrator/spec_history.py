"""Remembers which specs of a service have worked, so that a rollback can end on one of them.

A *template* is the part of a spec whose change replaces tasks. Its verdict is read from the tasks
whenever the service gets a spec, its update fails, or a task of an unproven earlier spec crashes. A
service at rest is therefore never written.

A release that has only just started may still crash. The history therefore reaches back to the last
PROVEN spec. That is usually the previous spec, and then no further spec is stored.
"""

from collections.abc import Iterable

from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.task import Outdated, is_job, is_live, is_unplaced, reported_at
from pyswarm._core.orchestrator.update_state import Phase, phase_of
from pyswarm._core.store import Reader, Transaction
from pyswarm.model.defaults import monitor
from pyswarm.model.objects import JudgedSpec, Service, SpecHistory, Task
from pyswarm.model.replace import replace
from pyswarm.model.rules.backoff import ended_by_itself
from pyswarm.model.rules.spec_history import NO_HISTORY, has_same_template, known_specs
from pyswarm.model.specs import ServiceSpec
from pyswarm.model.states import SpecVerdict, TaskState


def reviewed(view: Reader, service: Service, now: float) -> Service:
    """Return the service with the verdicts that its tasks support now."""
    known = known_specs(service)
    if known[0].verdict is SpecVerdict.PROVEN:
        return service
    for index in reversed(range(len(known))):
        one = known[index]
        verdict = _judge(view, service, one, now, _has_alternative(known, one.spec))
        known[index] = replace(one, verdict=verdict)
    return _with_history(service, known)


def _has_alternative(known: Iterable[JudgedSpec], spec: ServiceSpec) -> bool:
    return any(one.verdict.is_good and not has_same_template(one.spec, spec) for one in known)


def _judge(
    view: Reader, service: Service, one: JudgedSpec, now: float, has_alternative: bool
) -> SpecVerdict:
    """Return the verdict on one spec. Without an alternative, any task that runs speaks for it."""
    if one.verdict is SpecVerdict.PROVEN:
        return one.verdict
    outdated = Outdated(Service(service.id, one.spec, spec_version=one.spec_version))
    everything = view.tasks_of_service(service.id)
    tasks = [task for task in everything if not outdated(task, view)]
    ended, live = [*filter(ended_by_itself, tasks)], [*filter(is_live, tasks)]
    if is_job(service):
        if any(task.state is TaskState.COMPLETE for task in ended):
            return SpecVerdict.PROVEN
        return SpecVerdict.FAILED if ended else one.verdict

    def has_lasted(task: Task) -> bool:
        until = now if task.state is TaskState.RUNNING else reported_at(task)
        return bool(task.running_at) and until - task.running_at >= monitor(one.spec.update)

    is_running = any(task.state is TaskState.RUNNING for task in live)
    is_current = has_same_template(one.spec, service.spec)
    # Scaling down can leave only the canaries, which nobody has approved.
    is_held = is_current and phase_of(service) is Phase.HELD
    has_all_slots = bool(live) and len(live) == sum(map(is_live, everything)) and not is_held
    is_eligible = has_all_slots or one.verdict.is_good or not has_alternative
    status = service.update_status
    if status and not status.state.has_ended and is_current:
        is_proven = has_all_slots and all(map(has_lasted, live))
    else:
        is_proven = is_eligible and any(map(has_lasted, (*live, *ended)))
    if is_proven:
        return SpecVerdict.PROVEN
    if is_running and not has_alternative and one.verdict is not SpecVerdict.FAILED:
        return SpecVerdict.STARTED
    if not all(map(has_lasted, ended)):
        return SpecVerdict.FAILED
    if one.verdict is not SpecVerdict.UNKNOWN:
        return one.verdict
    if live and all(is_unplaced(task) and task.err for task in live):
        return SpecVerdict.FAILED  # a rollback to it would wait for room forever
    return SpecVerdict.STARTED if is_running and has_all_slots else SpecVerdict.UNKNOWN


def judge_earlier_spec(tx: Transaction, ended: Task) -> None:
    """Store the verdict on an earlier spec that had only started, once a task of it has ended. The
    task's successors have the current spec, and may push it out of the slot's history."""
    service = tx.service(ended.service_id) if ended_by_itself(ended) else None
    if service is None or service.spec_history is None or ended.spec == service.spec.task:
        return
    known = known_specs(service)
    for index, one in enumerate(known):
        is_open = one.verdict is SpecVerdict.STARTED and one.spec.task == ended.spec
        if is_open and _has_alternative(known, one.spec):
            known[index] = replace(one, verdict=_judge(tx, service, one, tx.now, True))
    if known != known_specs(service):
        tx.update(_with_history(service, known), because("spec-judged", ended.id))


def with_failure(tx: Transaction, service: Service) -> Service:
    """Return a service whose update or rollback has just failed. A proven spec keeps its verdict,
    because it then fails for an outside cause, and is the best spec once that is over."""
    known = known_specs(reviewed(tx, service, tx.now))
    if known_specs(service)[0].verdict is not SpecVerdict.PROVEN:
        known[0] = replace(known[0], verdict=SpecVerdict.FAILED)
    return _with_history(service, known)


def inherit_history(old: Service, new: Service, *, is_rollback: bool = False) -> Service:
    """Return ``new``, which has other specs than the reviewed ``old``, with its history."""
    known = known_specs(old)
    if not is_rollback and not has_same_template(old.spec, new.spec):
        # An earlier release that is deployed again must prove itself again.
        for index, one in enumerate(known):
            is_repeated = one.verdict.is_good and has_same_template(one.spec, new.spec)
            if is_repeated and _has_alternative(known, one.spec):
                known[index] = replace(one, verdict=SpecVerdict.STARTED)
    return _with_history(new, known)


def _with_history(service: Service, known: list[JudgedSpec]) -> Service:
    """Store the verdicts of ``known``, newest first, and its specs that a rollback may need."""

    def verdict_on(spec: ServiceSpec | None) -> SpecVerdict:
        same = (one.verdict for one in known if spec and has_same_template(one.spec, spec))
        return next(same, SpecVerdict.UNKNOWN)

    verdicts = verdict_on(service.spec), verdict_on(service.previous_spec)
    seen, older = [service.spec, service.previous_spec or service.spec], []
    for one in known if SpecVerdict.PROVEN not in verdicts else ():
        if one.verdict.is_good and not any(has_same_template(one.spec, spec) for spec in seen):
            seen.append(one.spec)
            older.append(one)
            if one.verdict is SpecVerdict.PROVEN:
                break
    del older[1:-1]  # the latest and the safest are enough
    history = SpecHistory(*verdicts, tuple(older))
    return replace(service, spec_history=None if history == NO_HISTORY else history)


def is_good_now(view: Reader, service: Service) -> bool:
    """Return whether a reviewed service already has the last spec that worked. A release that has
    only just started, or whose tasks crash by now, is not preferred to an earlier one."""
    known, status = known_specs(service), service.update_status
    if not known[0].verdict.is_good or not _has_alternative(known, service.spec):
        return known[0].verdict.is_good
    if status is not None and status.state.name.startswith("ROLLBACK"):
        return True
    tasks = filter(is_live, view.tasks_of_service(service.id))
    crashes = any(task.failed_before and task.state < TaskState.RUNNING for task in tasks)
    return known[0].verdict is SpecVerdict.PROVEN and not crashes

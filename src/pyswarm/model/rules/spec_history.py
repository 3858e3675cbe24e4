"""Reads a service's ``spec_history``: where a rollback leads, and whether that spec has worked."""

from __future__ import annotations

from collections.abc import Callable

from pyswarm.model.objects import JudgedSpec, Service, SpecHistory
from pyswarm.model.replace import replace
from pyswarm.model.rules.causes import RollbackCause, rollback_cause
from pyswarm.model.rules.mistakes import Mistake
from pyswarm.model.specs import ServiceSpec
from pyswarm.model.states import SpecVerdict

NO_HISTORY = SpecHistory()


def has_same_template(one: ServiceSpec, other: ServiceSpec) -> bool:
    """Return whether two specs differ only in settings that replace no task."""
    return (one.task, one.endpoint) == (other.task, other.endpoint)


def known_specs(service: Service) -> list[JudgedSpec]:
    """Return the current spec, the previous spec if there is one, and the older specs."""
    history, previous = service.spec_history or NO_HISTORY, service.previous_spec
    known = [JudgedSpec(service.spec, service.spec_version, history.current)]
    if previous is not None:
        known.append(JudgedSpec(previous, service.previous_spec_version, history.previous))
    return [*known, *history.older]


def towards_last_good(
    service: Service, restored: Callable[[ServiceSpec], ServiceSpec] = lambda spec: spec
) -> Service | None:
    """Return the service with the last other spec that worked as its previous spec, with the
    current number of replicas; None if no such spec is known. ``restored`` returns a spec as a
    rollback would write it."""
    for one in known_specs(service):
        if one.verdict.is_good and not has_same_template(restored(one.spec), service.spec):
            spec = replace(one.spec, mode=service.spec.mode)
            return replace(service, previous_spec=spec, previous_spec_version=one.spec_version)
    return None


def towards_working(service: Service) -> Service | None:
    """Return the service with the target of an automatic rollback as its previous spec; None if it
    knows no other template."""
    previous = service.previous_spec
    if previous is None or has_same_template(previous, service.spec):
        return towards_last_good(service)
    has_failed = (service.spec_history or NO_HISTORY).previous is SpecVerdict.FAILED
    return (towards_last_good(service) if has_failed else None) or service


def needs_last_good(service: Service) -> bool:
    """Return whether a plain rollback would miss the last spec that worked."""
    good, previous = towards_last_good(service), service.previous_spec
    if good is None or good.previous_spec is None:
        return False
    return previous is None or not has_same_template(previous, good.previous_spec)


def is_doubtful(service: Service) -> bool:
    """Return whether the current spec has failed before, or a safer one is still kept."""
    history = service.spec_history or NO_HISTORY
    return history.current is SpecVerdict.FAILED or bool(history.older)


def is_rolled_back_automatically(service: Service) -> bool:
    """Return whether a rollback is in progress that a failure has started."""
    status = service.update_status
    return status is not None and rollback_cause(status.message) is RollbackCause.AUTOMATIC


def may_roll_back_further(service: Service) -> bool:
    """Return whether a rollback is in progress that goes on to a safer spec if its target fails."""
    status = service.update_status
    wants_good = status is not None and rollback_cause(status.message) is RollbackCause.LAST_GOOD
    return (wants_good or is_rolled_back_automatically(service)) and is_doubtful(service)


def rollback_warnings(service: Service) -> tuple[str, ...]:
    """Return the warnings about a service that was just rolled back."""
    if (service.spec_history or NO_HISTORY).current is not SpecVerdict.FAILED:
        return ()
    warning = f"service {service.spec.name} {Mistake.FAILED_SPEC} (version {service.spec_version})"
    if towards_last_good(service) is not None:
        warning += "; roll it back with last_good=True or --last-good for the last one that worked"
    return (warning,)


def idle_rollback_warnings(before: Service, after: Service) -> tuple[str, ...]:
    """Return a warning if a rollback to the last good spec has changed nothing."""
    resumed_at = [one.update_status and one.update_status.resumed_at for one in (before, after)]
    if before.spec_written != after.spec_written or resumed_at[0] != resumed_at[1]:
        return ()
    return (
        f"service {after.spec.name} {Mistake.ALREADY_GOOD} (version {after.spec_version}), so "
        "nothing was rolled back; if that spec fails, update the service to one that works",
    )


def has_returned_to_last_good(service: Service) -> bool:
    """Return whether the service's last rollback was one to the last good spec."""
    record = service.rolled_back
    return record is not None and rollback_cause(record.reason) is RollbackCause.LAST_GOOD

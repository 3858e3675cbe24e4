"""Records what a service waits for; :mod:`~pyswarm._core.orchestrator.depends_on` has the rules."""

from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.conditions import is_job
from pyswarm._core.orchestrator.depends_on import awaited_services, rolled_back_dependencies
from pyswarm._core.orchestrator.update_state import Event, advance
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import FailedPrecondition, NotFound
from pyswarm.model import Service, replace

NamedConditions = tuple[tuple[str, str], ...]


def resolve_conditions(view: Reader, after: NamedConditions) -> tuple[tuple[str, str, int], ...]:
    """Return the id, the condition and the spec version of each named service."""
    resolved = []
    for name, condition in after:
        if (service := view.by_name("service", name)) is None:
            raise NotFound(f"service {name} not found")
        resolved.append((service.id, condition, service.spec_version))
    return tuple(resolved)


def with_order(tx: Transaction, service: Service, after: NamedConditions | None) -> Service:
    """Return a service that has just got a new spec, waiting for ``after``. With None it keeps its
    conditions, so that a rotation or a manual update cannot overtake a migration."""
    if after is None and not service.ordered_after:
        return service
    conditions = service.ordered_after if after is None else resolve_conditions(tx, after)
    _check_no_cycle(tx, service, [id for id, _, _ in conditions])
    if is_job(service) or service.after:
        pairs = tuple([condition[:2] for condition in conditions])
        return replace(service, after=pairs, ordered_after=conditions)
    old, new = service.previous_spec or service.spec, service.spec
    if not conditions or (old.task, old.endpoint) == (new.task, new.endpoint):
        return replace(service, ordered_after=())
    names = ", ".join(tx.name_of("service", id) or id for id, _, _ in conditions)
    deferred = advance(service, Event.DEFER, tx.now, f"update waits for {names}")
    return replace(deferred, ordered_after=conditions)


def hold_dependents(tx: Transaction, service: Service, reason: Reason) -> None:
    """Keep those waiting whose awaited update of ``service`` was rolled back. Scaling or a rotation
    gives it a new spec version in this turn, which they would take for a corrected update."""
    for other in tx.services():
        if service.id in rolled_back_dependencies(tx, other):
            conditions = [
                (id, condition, tx.version + 1 if id == service.id else spec_version)
                for id, condition, spec_version in other.ordered_after
            ]
            tx.update(replace(other, ordered_after=tuple(conditions)), reason)


def release_dependents(tx: Transaction, service: Service, reason: Reason) -> None:
    """Record which conditions a service has met, before it is removed. A scheduled job, for
    example, checks them only at its next run."""
    for other in tx.services():
        if other.ordered_after and service.id not in awaited_services(tx, other):
            conditions = tuple(
                (id, condition, 0 if id == service.id else spec_version)
                for id, condition, spec_version in other.ordered_after
            )
            if conditions != other.ordered_after:
                tx.update(replace(other, ordered_after=conditions), reason)


def _check_no_cycle(view: Reader, service: Service, awaited: list[str]) -> None:
    """A stack's files have no cycle, but a service may still wait because of earlier files."""
    seen: dict[str, None] = {}
    while awaited:
        if (id := awaited.pop()) == service.id:
            raise FailedPrecondition(
                f"service {service.spec.name} would wait for a service that is waiting for it",
                hint="finish or roll back the earlier deployment first",
            )
        if id not in seen and (other := view.service(id)) is not None:
            seen[id] = None
            awaited += [condition[0] for condition in other.ordered_after or other.after]

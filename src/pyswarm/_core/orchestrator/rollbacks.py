"""Keeps a controller from reapplying a spec immediately after it was rolled back.

A rollback changes the service. That change triggers the service's controller, which applies the
failed spec again. Each iteration of this loop stops a healthy replica, so it needs a back-off.
"""

from typing import Any

import attrs

from pyswarm._base.backoff import backoff
from pyswarm._base.checksum import checksum
from pyswarm._core.orchestrator.task import is_job, is_updating
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import FailedPrecondition
from pyswarm.model import RolledBackSpec, Service, ServiceSpec
from pyswarm.model.settings.references import (
    Reference,
    reference_parts,
    with_id_and_name,
    with_references,
)
from pyswarm.model.wire import packed

PAUSE_FIRST_S, PAUSE_MAX_S = 10.0, 3600.0
"""The pause after a spec's first rollback, and the limit up to which it doubles with each further
rollback."""


def template_digest(view: Reader, spec: ServiceSpec) -> str:
    """Identify the parts of a spec whose change replaces tasks. Rotating its secrets or configs
    does not change the digest."""

    def unrotated(reference: Reference) -> Any:
        kind, id, name, file = reference_parts(reference)
        if (payload := view.get(kind, id)) is not None and payload.predecessors is not None:
            name = payload.predecessors.first_name
        return attrs.evolve(with_id_and_name(reference, "", name), target=file)

    tasks = ServiceSpec(spec.name, with_references(spec.task, unrotated), endpoint=spec.endpoint)
    return checksum(packed(tasks), 12).hex()


def keeps_rollback(view: Reader, service: Service, spec: ServiceSpec) -> bool:
    """Return whether a service may have been rolled back, and ``spec`` has the same tasks as it has
    now, apart from rotations and forced updates. A job keeps no record of its rollbacks."""
    if service.rolled_back is None and not is_job(service):
        return False
    task = attrs.evolve(spec.task, force_update=service.spec.task.force_update)
    return template_digest(view, attrs.evolve(spec, task=task)) == template_digest(
        view, service.spec
    )


def rollback_record(tx: Transaction, service: Service, reason: str) -> RolledBackSpec | None:
    """Return ``rolled_back`` for a service that is about to get its previous spec."""
    digest, last = template_digest(tx, service.spec), service.rolled_back
    if service.previous_spec is None or digest == template_digest(tx, service.previous_spec):
        return last
    count = last.count + 1 if last is not None and last.digest == digest else 1
    return RolledBackSpec(digest, count, tx.now, reason)


def check_not_rolled_back(tx: Transaction, service: Service, spec: ServiceSpec) -> None:
    """Raise ``FailedPrecondition`` if ``spec`` was rolled back, and either its pause has not ended
    or it would interrupt another update, such as that of a rotation."""
    if (last := service.rolled_back) is None:
        return
    pause = backoff(PAUSE_FIRST_S, PAUSE_MAX_S, last.count - 1)
    must_wait = tx.now < last.at + pause or is_updating(service)
    if must_wait and last.digest == template_digest(tx, spec) != template_digest(tx, service.spec):
        raise FailedPrecondition(
            f"this spec of service {spec.name} was rolled back ({last.reason}), and cannot be "
            f"started again until {pause:g} s after that, or during another update",
            hint="correct the spec, or wait for the next attempt",
            details={"rollbacks": last.count, "retry_at": last.at + pause},
        )

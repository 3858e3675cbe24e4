"""Refuses a job, such as a backup, that could miss the node of another service's local volume."""

from __future__ import annotations

from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import FailedPrecondition
from pyswarm.model.settings.policies import STICKY, volume_uses
from pyswarm.model.specs import ServiceSpec
from pyswarm.scheduler.matching.neighbours import on_neighbours


def check_shared_volumes(tx: Transaction, mark: int) -> None:
    """Raise ``FailedPrecondition`` if such a job, or its service, was written since ``mark``.
    An update that keeps its volumes and constraints passes, so a grown swarm stays manageable."""
    for change in tx.changes_since(mark):
        if change.kind == "service" and (service := tx.service(change.id)):
            _check(tx, service.spec, change.old and change.old.spec)


def _check(view: Reader, spec: ServiceSpec, old: ServiceSpec | None) -> None:
    uses, constraints = volume_uses(spec), spec.task.placement.constraints
    if old and (uses, constraints) == (volume_uses(old), old.task.placement.constraints):
        return
    for volume, is_job in uses:
        for other in view.select("service", "local_volume", (volume, not is_job)):
            job, writer = (spec, other.spec) if is_job else (other.spec, spec)
            if _leave_a_choice(view, job.task.placement.constraints):
                raise FailedPrecondition(
                    f"job {job.name} shares the local volume {volume} with service {writer.name}, "
                    "but may run on another node, where that volume is empty",
                    hint=f"give the job the constraint services=={writer.name}, constrain both to "
                    f"one node, or accept that with sticky=False (the label {STICKY}=false)",
                )


def _leave_a_choice(view: Reader, constraints: tuple[str, ...]) -> bool:
    """Return whether constraints ask for no neighbour, and leave several nodes to choose from."""
    if any(constraint.equal for constraint in on_neighbours(constraints)):
        return False
    return sum(meets_constraints(node, constraints) for node in view.nodes()) > 1

"""Refuses a job, such as a backup, that could miss the node of another service's local volume."""

from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import FailedPrecondition
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.settings.policies import STICKY, volume_uses
from pyswarm.model.specs import ServiceSpec
from pyswarm.scheduler.matching.constraint import Neighbours
from pyswarm.scheduler.matching.neighbours import ConstrainedService, mentions, on_neighbours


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
            if _may_miss(view, job, volume):
                raise FailedPrecondition(
                    f"job {job.name} shares the local volume {volume} with service {writer.name}, "
                    "but may run on another node, where that volume is empty",
                    hint=f"give the job the constraint services=={writer.name}, constrain both to "
                    f"one node, or accept that with sticky=False (the label {STICKY}=false)",
                )


def _may_miss(view: Reader, job: ServiceSpec, volume: str) -> bool:
    """Return whether a job has a choice of nodes, and its constraints can be met without a writer
    of the volume: by a node alone, or by the tasks of other services."""
    texts = job.task.placement.constraints
    calls = ConstrainedService("", job.name, job.labels.get(NAMESPACE, ""), texts).calls
    named = [one.spec for one in view.services() if any(mentions(texts, one.spec.name))]
    others = [one.name for one in named if volume not in dict(volume_uses(one))]
    seen = Neighbours([name for other in others for name in calls(other)], ())
    nodes = [node for node in view.nodes() if meets_constraints(node, texts)]
    return len(nodes) > 1 and any(
        all(constraint.matches(node, seen) for constraint in on_neighbours(texts)) for node in nodes
    )

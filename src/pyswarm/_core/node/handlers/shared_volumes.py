"""Refuses a job, such as a backup, that could miss the node of another service's local volume."""

from collections.abc import Iterable, Iterator

from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import FailedPrecondition
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.objects import Service
from pyswarm.model.settings.policies import STICKY, volume_uses
from pyswarm.model.specs import ServiceSpec
from pyswarm.scheduler.matching.constraint import Neighbours
from pyswarm.scheduler.matching.neighbours import ConstrainedService, mentions, on_neighbours
from pyswarm.scheduler.matching.values import OneOf


def check_shared_volumes(tx: Transaction, mark: int) -> Iterator[None]:
    """Raise ``FailedPrecondition`` if such a job, or its service, was written since ``mark``, and
    pause after each job. An update that keeps its volumes and constraints passes, so a grown swarm
    stays manageable."""
    shared: dict[tuple[str, str], tuple[ServiceSpec, str]] = {}
    for change in tx.changes_since(mark):
        new = tx.service(change.id) if change.kind == "service" else None
        if new is None or (change.old and _what_counts(change.old.spec) == _what_counts(new.spec)):
            continue
        for volume, is_job in volume_uses(new.spec):
            for other in tx.select("service", "local_volume", (volume, not is_job)):
                job, writer = (new.spec, other.spec) if is_job else (other.spec, new.spec)
                shared[job.name, volume] = job, writer.name
    for (name, volume), (job, writer_name) in shared.items():
        if _may_miss(tx, job, volume):
            raise FailedPrecondition(
                f"job {name} shares the local volume {volume} with service {writer_name}, "
                "but may run on another node, where that volume is empty",
                hint=f"give the job the constraint services=={writer_name}, constrain both to "
                f"one node, or accept that with sticky=False (the label {STICKY}=false)",
            )
        yield


def _what_counts(spec: ServiceSpec) -> object:
    return volume_uses(spec), spec.task.placement.constraints


def _may_miss(view: Reader, job: ServiceSpec, volume: str) -> bool:
    """Return whether a job has a choice of nodes, and its constraints can be met without a writer
    of the volume: by a node alone, or by the tasks of other services."""
    texts, stack = job.task.placement.constraints, job.labels.get(NAMESPACE, "")
    calls, wanted = ConstrainedService("", job.name, stack, texts).calls, on_neighbours(texts)
    named = [
        one.spec for one in _nameable(view, texts, stack) if any(mentions(texts, one.spec.name))
    ]
    others = [one.name for one in named if volume not in dict(volume_uses(one))]
    seen = Neighbours([name for other in others for name in calls(other)], ())
    nodes = [node for node in view.nodes() if meets_constraints(node, texts)]
    return len(nodes) > 1 and any(all(one.matches(node, seen) for one in wanted) for node in nodes)


def _nameable(view: Reader, texts: tuple[str, ...], stack: str) -> Iterable[Service]:
    """Return the services that constraints may name. Only a pattern requires reading them all."""
    tests = [one.test for each in on_neighbours(texts) for one in (each, *each.others)]
    values = [value for test in tests if isinstance(test, OneOf) for value in test.values]
    if any("*" in value for value in values):
        return view.services()
    names = (name for value in values for name in (value, f"{stack}_{value}"))
    return filter(None, (view.by_name("service", name) for name in names))

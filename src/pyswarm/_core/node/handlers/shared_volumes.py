"""Refuses services and jobs that share a local volume, but may not meet on one node."""

from collections.abc import Callable, Iterable, Iterator
from functools import cache

from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.orchestrator.task import is_job, is_pinned, nodes_of_volumes
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import FailedPrecondition
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.objects import Node, Service
from pyswarm.model.settings.local_volumes import VolumeUse
from pyswarm.model.settings.policies import STICKY, volume_uses
from pyswarm.model.specs import ServiceSpec
from pyswarm.scheduler.matching.constraint import Neighbours
from pyswarm.scheduler.matching.neighbours import ConstrainedService, mentions, on_neighbours
from pyswarm.scheduler.matching.values import OneOf

type Eligible = Callable[[tuple[str, ...]], dict[str, Node]]
"""Returns the nodes that meet some constraints regardless of their tasks, by id."""


def check_shared_volumes(tx: Transaction, mark: int) -> Iterator[None]:
    """Raise ``FailedPrecondition`` if such a service was written since ``mark``, and pause between
    services. An update that keeps its volumes and constraints passes, so a grown swarm stays
    manageable."""
    eligible: Eligible = cache(
        lambda texts: {node.id: node for node in tx.nodes() if meets_constraints(node, texts)}
    )
    checked: set[str] = set()
    for change in tx.changes_since(mark):
        new = tx.service(change.id) if change.kind == "service" else None
        if new is None or (change.old and _what_counts(change.old.spec) == _what_counts(new.spec)):
            continue
        checked.add(new.id)
        for volume, use in volume_uses(new.spec):
            # Jobs that all write need not meet: each run of a recurring job is such a job.
            uses = [one for one in VolumeUse if one is not use or use is VolumeUse.WRITES]
            sharing = (tx.select("service", "local_volume", (volume, one)) for one in uses)
            others = [other for some in sharing for other in some if other.id not in checked]
            if others and _follows(tx, new.spec, volume, eligible):
                yield
                continue
            for other in others:
                if not _follows(tx, other.spec, volume, eligible) and not (
                    _finds(tx, new, other, volume, eligible)
                    or _finds(tx, other, new, volume, eligible)
                ):
                    raise _refusal(new, other, volume)
                yield


def _what_counts(spec: ServiceSpec) -> object:
    return volume_uses(spec), spec.task.placement.constraints


def _use(service: Service, volume: str) -> VolumeUse:
    return dict(volume_uses(service.spec))[volume]


def _refusal(new: Service, other: Service, volume: str) -> FailedPrecondition:
    pair = sorted((new, other), key=lambda one: (not is_job(one), _use(one, volume)))
    guest, owner = (f"{'job' if is_job(one) else 'service'} {one.spec.name}" for one in pair)
    follow = f"give {guest} the constraint services=={pair[1].spec.name}, "
    return FailedPrecondition(
        f"{guest} shares the local volume {volume} with {owner}, "
        "but may run on another node, where that volume is empty",
        hint=f"{'' if is_job(pair[1]) else follow}constrain both to the node that has the data, "
        f"or accept that with sticky=False (the label {STICKY}=false)",
    )


def _finds(view: Reader, guest: Service, owner: Service, volume: str, eligible: Eligible) -> bool:
    """Return whether ``owner`` writes to the volume on every node that ``guest`` may get."""
    nodes, own = (eligible(one.spec.task.placement.constraints).keys() for one in (guest, owner))
    if len(nodes) <= 1 and nodes == own:
        return True
    if _use(owner, volume) < max(_use(guest, volume), VolumeUse.JOB_WRITES):
        return False
    if is_pinned(owner):
        return nodes <= own
    tasks = view.tasks_of_service(owner.id)
    return len(nodes) == 1 and nodes <= {*nodes_of_volumes(owner, [volume], tasks)}


def _follows(view: Reader, spec: ServiceSpec, volume: str, eligible: Eligible) -> bool:
    """Return whether a service's constraints can be met only beside a user of the volume: neither
    by a node alone, nor by the tasks of other services."""
    texts, stack = spec.task.placement.constraints, spec.labels.get(NAMESPACE, "")
    if not (wanted := on_neighbours(texts)):
        return False
    calls = ConstrainedService("", spec.name, stack, texts).calls
    named = [
        one.spec for one in _nameable(view, texts, stack) if any(mentions(texts, one.spec.name))
    ]
    others = [one.name for one in named if volume not in dict(volume_uses(one))]
    seen = Neighbours([name for other in others for name in calls(other)], ())
    nodes = eligible(texts).values()
    return not any(all(one.matches(node, seen) for one in wanted) for node in nodes)


def _nameable(view: Reader, texts: tuple[str, ...], stack: str) -> Iterable[Service]:
    """Return the services that constraints may name. Only a pattern requires reading them all."""
    tests = [one.test for each in on_neighbours(texts) for one in (each, *each.others)]
    values = [value for test in tests if isinstance(test, OneOf) for value in test.values]
    if any("*" in value for value in values):
        return view.services()
    names = (name for value in values for name in (value, f"{stack}_{value}"))
    return filter(None, (view.by_name("service", name) for name in names))

"""Refuses services and jobs that share a local volume, but may not meet on one node."""

from collections.abc import Iterable, Iterator

from pyswarm._core.node.handlers.stack_record import undo_plan
from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.orchestrator.task import is_job, is_pinned
from pyswarm._core.orchestrator.volume_nodes import nodes_of_volumes
from pyswarm._core.store import Reader, Transaction
from pyswarm._core.store.volume_names import needed_names
from pyswarm.errors import FailedPrecondition
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.objects import Node, Service
from pyswarm.model.requests import CreateService, UpdateService
from pyswarm.model.settings.label_settings import SCHEDULE
from pyswarm.model.settings.local_volumes import written_volumes
from pyswarm.model.settings.policies import STICKY, needed_volumes
from pyswarm.model.specs import ServiceSpec
from pyswarm.model.states import Availability, Role
from pyswarm.scheduler.matching.constraint import Neighbours
from pyswarm.scheduler.matching.neighbours import ConstrainedService, mentions, on_neighbours
from pyswarm.scheduler.matching.values import OneOf


def check_shared_volumes(tx: Transaction, mark: int, stack: str = "") -> Iterator[None]:
    """Raise ``FailedPrecondition`` if the writes since ``mark`` let two such services miss each
    other, and pause between pairs. A pair that could do so before passes, so that a grown swarm
    stays manageable, and so does a return to what ``stack`` had before its last deployment."""
    changes = [change for change in tx.changes_since(mark) if change.kind == "service"]
    before: dict[str, Service | None] = {change.id: change.old for change in reversed(changes)}
    changed = [
        new
        for id, old in reversed(before.items())
        if (new := tx.service(id))
        and not (old and _what_counts(old.spec) == _what_counts(new.spec))
    ]
    checked, sharing = set[str](), _Sharing(tx)
    for new in changed:
        checked.add(new.id)
        for volume in needed_names(new):
            for other in tx.select("service", "local_volume", volume):
                if other.id in checked:
                    continue
                was, other_was = before[new.id], before.get(other.id, other)
                if sharing.may_miss(new, other, volume) and not (
                    was and other_was and sharing.is_no_worse(new, was, other_was, volume)
                ):
                    if _are_restored(tx, stack, changed):
                        return
                    # Of two new services, the later one more likely depends on the other.
                    raise sharing.refusal((new, other) if other_was else (other, new), volume)
                yield


def _what_counts(spec: ServiceSpec) -> object:
    volumes = [(name, name in written_volumes(spec.task)) for name in needed_volumes(spec)]
    return volumes, spec.task.placement.constraints


def _source(service: Service, volume: str) -> str:
    """Return the name or template by which a service mounts a volume."""
    return volume if volume in needed_volumes(service.spec) else needed_names(service)[volume]


def _writes(service: Service, volume: str) -> bool:
    return _source(service, volume) in written_volumes(service.spec.task)


def _is_per_slot(service: Service, volume: str) -> bool:
    return ".Task.Slot" in _source(service, volume) and (service.replicas or 0) > 1


def _are_restored(view: Reader, stack: str, services: list[Service]) -> bool:
    steps = plan.steps if stack and (plan := undo_plan(view, stack)) else ()
    earlier = {
        one.spec.name: one.spec for one in steps if isinstance(one, CreateService | UpdateService)
    }
    return all(
        (spec := earlier.get(one.spec.name)) and _what_counts(spec) == _what_counts(one.spec)
        for one in services
    )


class _Sharing:
    """Judges pairs of services, and remembers what it has read about the nodes."""

    def __init__(self, view: Reader) -> None:
        self._view = view
        self._eligible: dict[tuple[str, ...], dict[str, Node]] = {}
        self._used: dict[tuple[str, str], set[str]] = {}

    def may_miss(self, one: Service, other: Service, volume: str) -> bool:
        """Return whether one writes to the volume, and they may get different nodes."""
        if len(nodes := self._nodes(one)) <= 1 and nodes.keys() == self._nodes(other).keys():
            return False
        is_templated = _source(one, volume) != volume or _source(other, volume) != volume
        if is_templated and self._view.select("node", "volume", volume):
            return False  # no constraint can pair slots, but their tasks go to existing data
        return (_writes(one, volume) or _writes(other, volume)) and not (
            self._finds(one, other, volume) or self._finds(other, one, volume)
        )

    def is_no_worse(self, new: Service, old: Service, other: Service, volume: str) -> bool:
        """Return whether a pair could miss each other before, or ``new`` gets its first node."""
        is_shared = all(volume in needed_names(each) for each in (old, other))
        gets_node = not self._nodes(old) and len(self._nodes(new)) <= 1
        return is_shared and (gets_node or self.may_miss(old, other, volume))

    def refusal(self, pair: tuple[Service, Service], volume: str) -> FailedPrecondition:
        """Return the error for a pair. Its hint leaves the service with the data where it is."""
        guest, owner = sorted(
            pair,
            key=lambda one: (
                bool(self._data(one, volume)),
                not is_job(one),
                _writes(one, volume),
            ),
        )
        first, second = (
            f"{'job' if is_job(one) else 'service'} {one.spec.name}" for one in (guest, owner)
        )
        return FailedPrecondition(
            f"{first} shares the local volume {volume} with {second}, "
            "but may run on another node, where that volume is empty",
            hint=f"{self._remedy(first, guest, owner, volume)}, "
            f"or accept that with sticky=False (the label {STICKY}=false)",
        )

    def _remedy(self, name: str, guest: Service, owner: Service, volume: str) -> str:
        if _is_per_slot(owner, volume):
            return f"create {name} after {owner.spec.name} has run"
        own, data = self._data(guest, volume), self._data(owner, volume)
        if own and not own & data:
            return "give one of them another volume, since each has data on its own node"
        hosts = [self._view.need("node", id).hostname for id in sorted(own & data or data)]
        ways = [f"node.hostname=={host}" for host in hosts[:1]]
        if ways and SCHEDULE in owner.spec.labels:
            return f"give both the constraint {ways[0]}"
        is_cycle = any(mentions(owner.spec.task.placement.constraints, guest.spec.name))
        if not (is_job(owner) or is_cycle or owner.replicas == 0):
            ways.insert(0, f"services=={owner.spec.name}")
        if not ways:
            return "constrain both to one node"
        either = f"give {name} the constraint {' or '.join(ways)}"
        return either if hosts else f"{either}, constrain both to one node"

    def _nodes(self, service: Service) -> dict[str, Node]:
        """Return the nodes that meet a service's constraints, by id. A drained worker may return,
        but a drained manager is usually meant to run no tasks."""
        if (texts := service.spec.task.placement.constraints) not in self._eligible:
            self._eligible[texts] = {
                node.id: node
                for node in self._view.nodes()
                if node.spec.availability is not Availability.DRAIN or node.role is not Role.MANAGER
                if meets_constraints(node, texts)
            }
        return self._eligible[texts]

    def _used_on(self, service: Service, volume: str) -> set[str]:
        """Return the ids of the nodes on which a service's slots last used the volume."""
        if (key := (service.id, volume)) not in self._used:
            tasks = self._view.tasks_of_service(service.id)
            nodes = nodes_of_volumes(self._view, service, [_source(service, volume)], tasks)
            self._used[key] = set(filter(self._view.node, nodes))
        return self._used[key]

    def _data(self, service: Service, volume: str) -> set[str]:
        return self._used_on(service, volume) if _writes(service, volume) else set()

    def _finds(self, guest: Service, owner: Service, volume: str) -> bool:
        """Return whether ``guest`` runs only where ``owner`` has the volume."""
        nodes = self._nodes(guest).keys()
        if _is_per_slot(owner, volume):
            return False
        if self._follows(guest, volume):  # unless that takes it away from its own data
            data = self._data(guest, volume)
            return not data or not data.isdisjoint(self._used_on(owner, volume))
        if not is_pinned(owner):  # each run of a recurring job may write on another node
            is_lasting = SCHEDULE not in owner.spec.labels
            return is_lasting and len(nodes) == 1 and nodes <= self._data(owner, volume)
        # A global job, such as a backup, may only be visiting the data of a service.
        is_visit = is_job(owner) and not is_job(guest) and _writes(guest, volume)
        return _writes(owner, volume) and not is_visit and nodes <= self._nodes(owner).keys()

    def _follows(self, service: Service, volume: str) -> bool:
        """Return whether a service's constraints can be met only beside a lasting user of the
        volume: not by a node alone, by a job, or by the tasks of other services."""
        spec = service.spec
        texts, stack = spec.task.placement.constraints, spec.labels.get(NAMESPACE, "")
        if not (wanted := on_neighbours(texts)):
            return False
        calls = ConstrainedService("", spec.name, stack, texts).calls
        others = [
            one.spec.name
            for one in _nameable(self._view, texts, stack)
            if one.id != service.id and any(mentions(texts, one.spec.name))
            if is_job(one) or volume not in needed_names(one)
        ]
        seen = Neighbours([name for other in others for name in calls(other)], ())
        nodes = self._nodes(service).values()
        return not any(all(one.matches(node, seen) for one in wanted) for node in nodes)


def _nameable(view: Reader, texts: tuple[str, ...], stack: str) -> Iterable[Service]:
    """Return the services that constraints may name. Only a pattern requires reading them all."""
    tests = [one.test for each in on_neighbours(texts) for one in (each, *each.others)]
    values = [value for test in tests if isinstance(test, OneOf) for value in test.values]
    if any("*" in value for value in values):
        return view.services()
    names = (name for value in values for name in (value, f"{stack}_{value}"))
    return filter(None, (view.by_name("service", name) for name in names))

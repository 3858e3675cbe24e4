"""Refuses services and jobs that may not meet the data of their local volumes on one node."""

from collections.abc import Iterable, Iterator

from pyswarm._core.node.handlers.stack_record import undo_plan
from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.orchestrator.task import is_job, is_pinned, tasks_of_slot
from pyswarm._core.orchestrator.volume_nodes import nodes_of_volumes, nodes_with_data, records_of
from pyswarm._core.store import Reader, Transaction
from pyswarm._core.store.volume_names import SLOTS_COMPARED, needed_names
from pyswarm.errors import FailedPrecondition
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.objects import Node, Service
from pyswarm.model.requests import CreateService, UpdateService
from pyswarm.model.settings.label_settings import SCHEDULE
from pyswarm.model.settings.local_volumes import written_volumes
from pyswarm.model.settings.policies import STICKY, needed_volumes
from pyswarm.model.specs import ReplicatedJob, ServiceSpec, concurrency, total_completions
from pyswarm.model.states import Availability, Role
from pyswarm.model.strings import abridged
from pyswarm.scheduler.matching.constraint import Neighbours
from pyswarm.scheduler.matching.neighbours import ConstrainedService, mentions, on_neighbours
from pyswarm.scheduler.matching.values import OneOf

ACCEPT = f"or accept that with sticky=False (the label {STICKY}=false)"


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
        error = _scattered_data(tx, new) or sharing.splitting_job(new, before[new.id])
        if error and not _are_restored(tx, stack, changed):
            raise error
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


def _scattered_data(view: Reader, service: Service) -> FailedPrecondition | None:
    """Return an error if no node has the data of all volumes of a slot. An update would otherwise
    stop a task whose successor cannot start."""
    sources, first = needed_volumes(service.spec), int(not is_job(service))
    count = min(service.replicas or 0, SLOTS_COMPARED) if len(sources) > 1 else 0
    for slot in range(first, first + count):
        earlier = tasks_of_slot(view, service, slot, "")
        found = {one: nodes_with_data(view, service, one, slot, earlier) for one in sources}
        if any(found.values()) and not set.intersection(*filter(None, found.values())):
            places = (
                f"{source} on {abridged(sorted(view.need('node', id).hostname for id in ids))}"
                for source, ids in found.items()
                if ids
            )
            return FailedPrecondition(
                f"no node has the data of all local volumes of {service.spec.name}: "
                + "; ".join(places),
                hint=f"copy it to one node, and constrain node.hostname to that, {ACCEPT}",
            )
    return None


def _what_counts(spec: ServiceSpec) -> object:
    volumes = [(name, name in written_volumes(spec.task)) for name in needed_volumes(spec)]
    return volumes, spec.task.placement.constraints, bool(volumes) and _is_parallel_job(spec)


def _is_parallel_job(spec: ServiceSpec) -> bool:
    mode = spec.mode
    return isinstance(mode, ReplicatedJob) and min(concurrency(mode), total_completions(mode)) > 1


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

    def splitting_job(self, job: Service, old: Service | None) -> FailedPrecondition | None:
        """Return an error if a job's tasks would begin a volume on several nodes at once, unless
        they could do so before. Once it has data, they all go there."""
        had = self._split_volumes(old) if old else []
        if not (volumes := [one for one in self._split_volumes(job) if one not in had]):
            return None
        return FailedPrecondition(
            f"the tasks of job {job.spec.name} may write to the local volume {volumes[0]} on "
            "several nodes, so that none has all the data",
            hint=f"constrain the job to one node, {ACCEPT}",
        )

    def _split_volumes(self, job: Service) -> list[str]:
        if not (needed := needed_volumes(job.spec)) or not _is_parallel_job(job.spec):
            return []
        found = {one: nodes_with_data(self._view, job, one, 0, ()) for one in needed}
        bound = (ids for one, ids in found.items() if ids and ".Task." not in one)
        if len({*self._nodes(job)}.intersection(*bound)) < 2 or self._needs_neighbour(job, []):
            return []
        new = (one for one in written_volumes(job.spec.task) if not found[one])
        return [one for one in new if ".Task." not in one and ".Node." not in one]

    def may_miss(self, one: Service, other: Service, volume: str) -> bool:
        """Return whether one writes to the volume, and they may get different nodes."""
        if len(nodes := self._nodes(one)) <= 1 and nodes.keys() == self._nodes(other).keys():
            return False
        is_templated = _source(one, volume) != volume or _source(other, volume) != volume
        if is_templated and records_of(self._view, volume):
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
            hint=f"{self._remedy(first, guest, owner, volume)}, {ACCEPT}",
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
            view, source = self._view, _source(service, volume)
            nodes = nodes_of_volumes(service, [source], view.tasks_of_service(service.id))
            own = (one for one in records_of(view, volume) if one.service == service.spec.name)
            if not nodes and any(one.slot == 1 for one in own):  # it was created again
                nodes = (*nodes_with_data(view, service, source, 1, ()),)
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
        texts = service.spec.task.placement.constraints
        others = [
            one.spec.name
            for one in _nameable(self._view, texts, service.spec.labels.get(NAMESPACE, ""))
            if one.id != service.id and any(mentions(texts, one.spec.name))
            if is_job(one) or volume not in needed_names(one)
        ]
        return self._needs_neighbour(service, others)

    def _needs_neighbour(self, service: Service, others: list[str]) -> bool:
        """Return whether no node with only the ``others`` meets a service's constraints."""
        spec = service.spec
        texts, stack = spec.task.placement.constraints, spec.labels.get(NAMESPACE, "")
        if not (wanted := on_neighbours(texts)):
            return False
        calls = ConstrainedService("", spec.name, stack, texts).calls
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

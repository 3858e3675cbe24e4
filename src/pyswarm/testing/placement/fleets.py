"""Fleets: immutable descriptions of a swarm, which the real reconcilers bring to rest.

A fleet has a *base*, which is the store as of the last :meth:`Fleet.settled`, and the nodes and
services that are wanted now. Its plan comes from applying the differences to a preview of the base
(:mod:`pyswarm.node.preview`): first the nodes and global services, then the others in order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from functools import cached_property, partial
from typing import Any, TypedDict

import attrs

from pyswarm.env import Rng
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    Availability,
    Global,
    GlobalJob,
    Network,
    Node,
    NodeState,
    Replicated,
    ReplicatedJob,
    Service,
    ServiceSpec,
    Task,
    replace,
)
from pyswarm.model.policies import GANG
from pyswarm.node.admission import Admission, AdmissionFunction, admission_functions
from pyswarm.node.context import Context
from pyswarm.node.preview import Preview, is_placed, missing_tasks, unfinished_updates
from pyswarm.scheduler import STRATEGIES, Filter, FilterFunction, Plan, Strategy
from pyswarm.scheduler.lookup import not_found
from pyswarm.scheduler.node import is_invalid_node
from pyswarm.scheduler.policy import scheduler_maker
from pyswarm.scheduler.strategy import strategy_of
from pyswarm.store import Transaction
from pyswarm.testing.placement import requests
from pyswarm.testing.placement.builders import LabelValues, select
from pyswarm.testing.placement.survival import Losses


class FleetOptions(TypedDict, total=False):
    """The plug-ins of a fleet, as for ``Cluster.init``."""

    strategy: Strategy | str
    filters: Sequence[Filter | FilterFunction]
    admission: Sequence[AdmissionFunction]


class Fleet:
    """Nodes, services, and the tasks that run already. Each change returns a new fleet.

    Nothing runs in a new fleet except ``existing``. Call :meth:`settled` before a change that
    should meet running tasks, such as an update or the loss of a node.
    """

    def __init__(
        self,
        nodes: Iterable[Node],
        services: Iterable[ServiceSpec] = (),
        *,
        existing: Iterable[Task] = (),
        networks: Iterable[Network] = (),
        strategy: Strategy | str = STRATEGIES["spread"],
        filters: Sequence[Filter | FilterFunction] = (),
        admission: Sequence[AdmissionFunction] = (),
    ) -> None:
        self.nodes: tuple[Node, ...] = tuple(nodes)
        self.services: tuple[ServiceSpec, ...] = tuple(map(_spec_of, services))
        self.existing: tuple[Task, ...] = tuple(existing)
        self.networks: tuple[Network, ...] = tuple(networks)
        self.strategy: Strategy = strategy_of(strategy)
        self.filters: tuple[Filter | FilterFunction, ...] = tuple(filters)
        self.admission: tuple[AdmissionFunction, ...] = admission_functions(admission)
        self._base = requests.initial_store(self.nodes, self.existing, self.networks)
        running = {task.service_name for task in self._base.tasks()}
        # The specs that the tasks of the base were created from.
        self._applied = {spec.name: spec for spec in self.services if spec.name in running}

    # -- results

    @cached_property
    def plan(self) -> Plan:
        """Where all tasks are once the swarm is at rest. Its ``assignments`` are the new ones."""
        return self._plan_of(self._preview)

    @property
    def missing(self) -> Mapping[str, int]:
        """How many tasks each incomplete service lacks, by name: those that wait for a place, and
        those that its restart policy does not replace."""
        return missing_tasks(self._preview.store)

    @property
    def unfinished_updates(self) -> Mapping[str, str]:
        """Where each update that cannot complete is stuck, by service name."""
        return unfinished_updates(self._preview.store)

    def settled(self) -> Fleet:
        """Return the fleet after its plan was carried out."""
        store = self._preview.store
        running = filter(is_placed, store.tasks())
        return self._with(
            _base=store,
            _applied={spec.name: spec for spec in self.services},
            existing=tuple(map(requests.as_given, running)),
        )

    @cached_property
    def _preview(self) -> Preview:
        return self._apply(self._new_preview())

    def _new_preview(self) -> Preview:
        make_scheduler = scheduler_maker(self.strategy, self.filters)
        rng = Rng(self._base.version)
        return Preview(self._base, 0.0, rng, make_scheduler, Admission(self.admission))

    def _apply(self, preview: Preview) -> Preview:
        requests.check_unique("node", (node.id for node in self.nodes))
        requests.check_unique("service", (spec.name for spec in self.services))
        wanted = {spec.name: spec for spec in self.services}
        first = {name: self._applied.get(name, spec) for name, spec in wanted.items()}
        new = [s for s in (first | self._applied).values() if not preview.store.service(s.name)]

        def begin(tx: Transaction, context: Context) -> None:
            requests.set_nodes(self.nodes, tx, context)
            for spec in filter(_is_global, new):
                requests.deploy(spec, tx, context)

        preview.settle(begin)
        for name, spec in (first | self._applied).items():
            if preview.store.service(name) is None:
                preview.settle(partial(requests.deploy, spec))
            if name not in wanted:
                preview.settle(partial(requests.remove, name))
            elif wanted[name] != spec:
                preview.settle(partial(requests.deploy, wanted[name]))
        preview.settle(requests.approve_updates)
        return preview

    def _plan_of(self, preview: Preview) -> Plan:
        store = preview.store
        before = {t.id: t for t in map(requests.as_given, filter(is_placed, self._base.tasks()))}
        staying = {task.id for task in store.tasks() if is_placed(task)}
        gone = (task for task in before.values() if task.id not in staying)
        lost = [task for task in gone if is_invalid_node(store.node(task.node_id))]
        evicted = [c.new for c in preview.decisions.values() if c.because.code == "evicted"]
        tasks = [task for task in preview.placed() if task.id not in before]
        tasks += preview.waiting(store.tasks())
        names = {spec.name: spec.name for spec in self.services}
        return Plan(preview.scheduler, tasks, names, lost, evicted)

    def _with(self, **changes: Any) -> Fleet:
        changed = copy(self)
        vars(changed).update(changes)
        for cached in ("plan", "_preview"):
            vars(changed).pop(cached, None)
        return changed

    # -- changes of nodes

    def lose(self, *names: str, **labels: LabelValues) -> Fleet:
        """Take nodes down, by name or all with these labels; their tasks are lost. The plan assumes
        that the managers keep their quorum, which :meth:`assert_survives` checks."""
        return self._change(names, labels, lambda one: replace(one, state=NodeState.DOWN))

    def drain(self, *names: str, **labels: LabelValues) -> Fleet:
        """Drain nodes; their tasks stop and go elsewhere."""
        return self._change(names, labels, partial(_with_availability, Availability.DRAIN))

    def pause(self, *names: str, **labels: LabelValues) -> Fleet:
        """Pause nodes; they keep their tasks and get no new ones."""
        return self._change(names, labels, partial(_with_availability, Availability.PAUSE))

    def restore(self, *names: str, **labels: LabelValues) -> Fleet:
        """Make nodes ready and active again; no task moves to them by itself."""

        def up(one: Node) -> Node:
            return replace(_with_availability(Availability.ACTIVE, one), state=NodeState.READY)

        return self._change(names, labels, up)

    def add(self, *more: Node) -> Fleet:
        """Add nodes."""
        return self._with(nodes=(*self.nodes, *more))

    def chosen(self, names: Sequence[str], labels: Mapping[str, LabelValues]) -> list[str]:
        """Return the names of nodes: those named, and those with all of these labels."""
        return [one.hostname for one in self._select(names, labels).values()]

    def _select(self, names: Sequence[str], labels: Mapping[str, LabelValues]) -> dict[str, Node]:
        found = [*select(self.nodes, names), *(select(self.nodes, labels) if labels else ())]
        return {one.id: one for one in found}

    def _change(
        self,
        names: Sequence[str],
        labels: Mapping[str, LabelValues],
        change: Callable[[Node], Node],
    ) -> Fleet:
        if not names and not labels:
            raise InvalidArgument("which nodes?", hint='name them, or give a label: rack="1"')
        old = self._select(names, labels)
        new = {id: change(one) for id, one in old.items()}
        left = {id for id, one in new.items() if is_invalid_node(one)}
        returning = (id for id, one in old.items() if is_invalid_node(one) and id not in left)
        # A loss that is undone before it was applied would otherwise stop no task.
        is_undone = any(is_placed(t) for id in returning for t in self._base.tasks_of_node(id))
        fleet = self.settled() if is_undone else self
        return fleet._with(
            nodes=tuple(new.get(one.id, one) for one in self.nodes),
            existing=tuple(task for task in fleet.existing if task.node_id not in left),
        )

    # -- changes of services

    def deploy(self, *specs: ServiceSpec) -> Fleet:
        """Create services, or update those that exist. An update that pauses for approval is
        resumed."""
        present = {spec.name: spec for spec in self.services}
        given = {spec.name: spec for spec in map(_spec_of, specs)}
        was_removed = any(name in self._applied and name not in present for name in given)
        fleet = self.settled() if was_removed else self
        return fleet._with(services=tuple((present | given).values()))

    def scale(self, name: str, replicas: int) -> Fleet:
        """Change the number of replicas of a replicated service or job."""
        spec = self._service(name)
        if _is_global(spec):
            raise InvalidArgument(f"service {name} is global, so it cannot be scaled")
        is_job = isinstance(spec.mode, ReplicatedJob)
        mode = ReplicatedJob(replicas, replicas) if is_job else Replicated(replicas)
        return self.deploy(attrs.evolve(spec, mode=mode))

    def remove(self, name: str) -> Fleet:
        """Remove a service, which frees the room of its tasks."""
        removed = self._service(name)
        return self._with(services=tuple(spec for spec in self.services if spec is not removed))

    def _service(self, name: str) -> ServiceSpec:
        specs = {spec.name: spec for spec in self.services}
        if name not in specs:
            raise not_found(f"service {name} is not in the fleet", name, specs)
        return specs[name]

    # -- questions

    def capacity(self, name: str, *, limit: int = 10_000) -> int:
        """Return how many replicas a service could have beside all others, at most ``limit``. This
        measures room, so an admission function's quota does not apply."""
        fleet = self.settled()._with(admission=())
        spec = fleet._base.need("service", self._service(name).name).spec  # as it was admitted
        if not isinstance(spec.mode, Replicated):
            fleet = fleet.remove(name).settled()
        labels = {key: value for key, value in spec.labels.items() if key != GANG}
        preview = fleet._new_preview()
        preview.scheduler.may_evict = False
        wanted = placed = sum(map(is_placed, preview.store.tasks_of_service(name)))
        while placed == wanted < limit:  # in steps, since each task that waits costs time too
            wanted = min(2 * wanted + 8, limit)
            larger = attrs.evolve(spec, mode=Replicated(wanted), labels=labels)
            preview.settle(partial(requests.deploy, larger))
            placed = sum(map(is_placed, preview.store.tasks_of_service(name)))
        return min(placed, limit)

    def assert_survives(
        self, any_of: str = "node", count: int = 1, *, services: str | Iterable[str] = ()
    ) -> None:
        """Assert that after any ``count`` losses, all tasks find room and the managers keep their
        quorum. The error describes a smallest case that fails.

        ``any_of`` is ``"node"``, or a label whose values fail as a whole, such as ``"zone"``. Nodes
        without that label are never lost. With ``services``, only these need to be complete.
        """
        __tracebackhide__ = True
        losses = self._losses(services)
        if (failure := losses.smallest_failure(any_of, count)) is None:
            return
        after = self.settled().lose(*failure.node_ids) if failure.node_ids else self
        if failure.quorum:
            raise AssertionError(f"{failure.description}, {failure.quorum}")
        raise after._incomplete(failure.description, losses.services)

    def weakest_point(self, name: str) -> tuple[str, ...]:
        """Return the names of a smallest set of nodes whose loss leaves a service short of tasks,
        for lack of room or of a quorum. It is empty if the service is short already.

        If there are too many sets to try, this warns and returns one that has no needless node.
        """
        mode = self._service(name).mode
        if not isinstance(mode, Replicated) or not mode.replicas:
            raise InvalidArgument(f"service {name} has no replica count to compare with")
        return self._losses(name).weakest_point()

    def assert_rolls_out(self, spec: ServiceSpec, *more: ServiceSpec) -> None:
        """Assert that every step of the rolling updates to these specs finds room, and that no
        other service loses tasks for good. The services must exist."""
        __tracebackhide__ = True
        names = [self._service(one.name).name for one in (spec, *more)]
        after, before = self.settled().deploy(spec, *more), self.missing
        names += [name for name, number in after.missing.items() if number > before.get(name, 0)]
        if any(name in after.missing or name in after.unfinished_updates for name in names):
            raise after._incomplete("after the update", names)

    def _losses(self, services: str | Iterable[str]) -> Losses:
        given = [services] if isinstance(services, str) else list(services)
        names = [self._service(name).name for name in given] or [s.name for s in self.services]
        return Losses(self._preview, self.settled()._new_preview, names)

    def _incomplete(self, when: str, names: Iterable[str]) -> AssertionError:
        missing, updates = self.missing, self.unfinished_updates
        problems, details = [], []
        for name in dict.fromkeys(names):
            if name in updates:
                problems.append(f"{name}: {updates[name]}")
            elif name in missing:
                problems.append(f"{name} lacks {missing[name]} of its tasks")
            else:
                continue
            why = self.plan.explain(name) or "its restart policy does not replace them"
            details.append(f"{name}: {why}")
        head = f"{when}, {'; '.join(problems)}"
        return AssertionError("\n\n".join([head, *details, str(self.plan)]))

    def __str__(self) -> str:
        return str(self.plan)

    def _repr_html_(self) -> str:
        return self.plan._repr_html_()

    def __repr__(self) -> str:
        return f"<Fleet of {len(self.nodes)} nodes, {len(self.services)} services>"


fleet = Fleet


def _spec_of(service: Service | ServiceSpec) -> ServiceSpec:
    return service.spec if isinstance(service, Service) else service


def _is_global(spec: ServiceSpec) -> bool:
    return isinstance(spec.mode, Global | GlobalJob)


def _with_availability(availability: Availability, node: Node) -> Node:
    return replace(node, spec=replace(node.spec, availability=availability))

"""The swarm's invariants, which the simulator, tests and ``cluster.check()`` use.

There are two kinds. A :class:`Checker` watches a simulated history event by event and remembers
what it needs. The functions below look at one store: ``check_view`` checks the invariants that
always hold, and ``check_settled`` adds the invariants that hold once everything has converged.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Protocol

import attrs

from pyswarm._base.env import Rng
from pyswarm._base.exports import exported_by
from pyswarm._base.machine import Effect
from pyswarm._core.node import Observed, Published
from pyswarm._core.node.turns.reconcilers import Reconcilers
from pyswarm._core.orchestrator.allocate import Allocator
from pyswarm._core.orchestrator.task import may_hold_node
from pyswarm._core.store import Change, Commit, Digest, Reader, Store
from pyswarm.ipam.cidr import parse_address
from pyswarm.model import (
    Availability,
    Global,
    Node,
    NodeState,
    Replicated,
    Service,
    Task,
    TaskState,
)
from pyswarm.model.encoding.serializable import Serializable
from pyswarm.model.replace import replace
from pyswarm.model.resources import UNIT
from pyswarm.model.rules.sickness import sickness
from pyswarm.model.settings.draining import is_graceful
from pyswarm.model.settings.policies import policy_of
from pyswarm.model.settings.references import names_in, with_names
from pyswarm.model.states import PublishMode, UpdateState

_COMPLETED = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


@exported_by("pyswarm")
@attrs.frozen
class Violation(Serializable):
    """A broken invariant: its name, and the evidence."""

    invariant: str
    message: str

    def __str__(self) -> str:
        return f"{self.invariant}: {self.message}"


class Checker(Protocol):
    """Watches a history. ``host`` has ``name`` and ``machine``."""

    def observe(self, now: float, host: Any, effect: Effect) -> Iterable[Violation]:
        """Check one effect of a node; yield any violations."""
        ...


class OneLeaderPerTerm:
    """Election safety: no term has two leaders."""

    def __init__(self) -> None:
        self._leaders: dict[int, str] = {}

    def observe(self, now: float, host: Any, effect: Effect) -> Iterable[Violation]:
        if not isinstance(effect, Observed) or effect.event != "leader.elected":
            return ()
        term = effect.fields["term"]
        other = self._leaders.setdefault(term, host.name)
        if other == host.name:
            return ()
        return (Violation("one leader a term", f"{other} and {host.name} in term {term}"),)


class SameCommits:
    """State machine safety: the changes at an index are the same on every member, forever.

    Whole stores are compared too, by digest, at every ``digest_every``-th version.
    """

    def __init__(self, digest_every: int = 16) -> None:
        self._commits: dict[int, Commit] = {}
        self._digests: dict[int, str] = {}
        self._digest_caches: dict[str, Digest] = {}
        self._digest_every = digest_every

    def observe(self, now: float, host: Any, effect: Effect) -> Iterator[Violation]:
        if not isinstance(effect, Published) or effect.commit is None:
            return
        commit = effect.commit
        first = self._commits.setdefault(commit.version, commit)
        if first is not commit and not _equal(first, commit):
            yield Violation("equal commits", f"version {commit.version} differs on {host.name}")
        if commit.version % self._digest_every == 0 and _is_at(host, commit.version):
            cache = self._digest_caches.setdefault(host.name, Digest())
            digest = host.machine.store.digest(cache)
            if self._digests.setdefault(commit.version, digest) != digest:
                yield Violation(
                    "equal digests", f"the store of {host.name} differs at {commit.version}"
                )


def _is_at(host: Any, version: int) -> bool:
    """Return whether the store is still at ``version``: effects are observed after their step."""
    return bool(host.machine.manager is not None and host.machine.store.version == version)


def _equal(first: Commit, second: Commit) -> bool:
    return (
        first.stamp == second.stamp
        and len(first.changes) == len(second.changes)
        and all(map(_is_same, first.changes, second.changes))
    )


def _is_same(first: Change, second: Change) -> bool:
    has_id = first.new is not None or first.id == second.id
    return has_id and first.kind == second.kind and first.new == second.new


class ForwardOnly:
    """A task's observed and desired states only grow; cluster time never goes back."""

    def __init__(self) -> None:
        self._stamp = 0.0
        self._version = 0

    def observe(self, now: float, host: Any, effect: Effect) -> Iterator[Violation]:
        if not isinstance(effect, Published) or effect.commit is None:
            return
        commit = effect.commit
        if commit.version <= self._version:
            return
        if commit.stamp < self._stamp:
            yield Violation("time", f"version {commit.version} is stamped before its predecessor")
        self._version, self._stamp = commit.version, commit.stamp
        for change in commit.changes:
            old, new = change.old, change.new
            if change.kind == "swarm" and old is not None and new is not None:
                self._stamp += new.clock_steps - old.clock_steps
            if change.kind != "task" or old is None or new is None:
                continue
            if new.state < old.state or new.desired_state < old.desired_state:
                yield Violation("states only grow", f"task {new.id}: {old.state} → {new.state}")


# -- one store ------------------------------------------------------------------------------


def check_view(view: Reader) -> list[Violation]:
    """Check the invariants of every committed store."""
    return [
        *_check_addresses(view),
        *_check_ports(view),
        *_check_references(view),
        *_check_reservations(view),
        *_check_units(view),
        *_check_completed_updates(view),
    ]


def check_settled(view: Reader) -> list[Violation]:
    """Check the further invariants of a store that has converged, after every node has reported."""
    return [*check_view(view), *_check_slots(view), *_check_lost_nodes(view)]


def _is_alive(task: Task) -> bool:
    return task.state <= TaskState.RUNNING


def _check_addresses(view: Reader) -> Iterator[Violation]:
    """Check that no address of a network is leased twice."""
    holders: dict[tuple[str, tuple[int, int]], str] = {}
    for network_id, address, holder in _leases(view):
        plain = address.partition("/")[0]
        other = holders.setdefault((network_id, parse_address(plain)), holder)
        if other != holder:
            yield Violation("addresses", f"{plain} is held by {other} and {holder}")


def _leases(view: Reader) -> Iterator[tuple[str, str, str]]:
    for service in view.services():
        for vip in service.endpoint.virtual_ips if service.endpoint else ():
            if vip.address:
                yield vip.network_id, vip.address, f"service {service.id}"
    for task in view.tasks():
        for attachment in task.networks if _is_alive(task) else ():
            for address in attachment.addresses:
                yield attachment.network_id, address, f"task {task.id}"
    for node in view.nodes():
        for attachment in node.attachments:
            for address in attachment.addresses:
                yield attachment.network_id, address, f"node {node.id}"


def _check_ports(view: Reader) -> Iterator[Violation]:
    """Check that no ingress port is published twice."""
    holders: dict[tuple[str, int], str] = {}
    for service in view.services():
        for port in service.endpoint.ports if service.endpoint else ():
            if port.publish_mode is not PublishMode.INGRESS or not port.published_port:
                continue
            key = (str(port.protocol), port.published_port)
            other = holders.setdefault(key, service.id)
            if other != service.id:
                yield Violation("ports", f"{key} is published by {other} and {service.id}")


def _check_references(view: Reader) -> Iterator[Violation]:
    """Check that no task runs on a removed node. A task that only waits for that node is stopped by
    the reconcilers, which run in a later commit if a recovery has removed the node."""
    for task in view.tasks():
        if may_hold_node(task) and view.node(task.node_id) is None:
            yield Violation("references", f"task {task.id} runs on a node that is gone")


def _check_reservations(view: Reader) -> Iterator[Violation]:
    """Check that no node has promised its tasks more resources than it has."""
    promised: dict[str, list[int]] = {}
    for task in view.tasks():
        if task.node_id and _is_alive(task) and task.state >= TaskState.ASSIGNED:
            reserved = task.spec.resources.reservations
            total = promised.setdefault(task.node_id, [0, 0])
            total[0] += reserved.nano_cpus
            total[1] += reserved.memory_bytes
    for node_id, (nano_cpus, memory_bytes) in promised.items():
        node = view.node(node_id)
        capacity = node.description.resources if node is not None and node.description else None
        if capacity is None:
            continue
        if nano_cpus > capacity.nano_cpus > 0 or memory_bytes > capacity.memory_bytes > 0:
            yield Violation("reservations", f"node {node_id} is over-committed")


def _check_units(view: Reader) -> Iterator[Violation]:
    """Check that no unit of a generic resource is over-committed."""
    promised: dict[tuple[str, str, str], int] = {}
    for task in view.tasks():
        for held in task.assigned_generic if _is_alive(task) else ():
            for name in held.names or held.numbered:
                key = (task.node_id, held.kind, name)
                promised[key] = promised.get(key, 0) + (held.thousandths or UNIT)
    for (node_id, kind, name), thousandths in promised.items():
        if thousandths > UNIT:
            yield Violation("reservations", f"{kind} {name} of node {node_id} is over-committed")


def _check_completed_updates(view: Reader) -> Iterator[Violation]:
    """Check that no slot has a live task of an earlier spec after an update or rollback has
    completed. An update leaves out a global service's tasks on nodes that are not active."""
    for service in view.services():
        status = service.update_status
        if status is None or status.state not in _COMPLETED:
            continue
        for task in wanted_tasks(view, service):
            if not _is_alive(task) or not _has_earlier_spec(task, service):
                continue
            node = view.node(task.node_id)
            # The task of a node that has just become active may be replaced only in a later turn.
            if task.slot or (node and _was_active(node, service)):
                text = f"task {task.name} has an earlier spec, but the status is {status.state}"
                yield Violation("completed updates", text)


def _was_active(node: Node, service: Service) -> bool:
    is_active = node.spec.availability is Availability.ACTIVE and node.state is not NodeState.DOWN
    return is_active and node.version < service.version


def _has_earlier_spec(task: Task, service: Service) -> bool:
    """Return whether a task differs from its service's spec in something that replaces tasks."""
    old, new = task.spec, service.spec.task
    if old is new or old == new:
        return False
    names = names_in(new)
    old = with_names(old, lambda kind, id: names.get((kind, id), ""))
    if old.container is not None and new.container is not None:
        container = replace(old.container, registry_auth=new.container.registry_auth)
        old = replace(old, container=container)
    return replace(old, placement=new.placement, given=new.given) != new


def _check_slots(view: Reader) -> Iterator[Violation]:
    """Check that each slot, or each node of a global service, has one task that should run."""
    for service in view.services():
        if isinstance(service.spec.mode, Replicated):
            yield from _check_replicas(view, service, service.spec.mode.replicas)
        elif isinstance(service.spec.mode, Global):
            yield from _check_one_per_node(view, service)


def wanted_tasks(view: Reader, service: Service) -> list[Task]:
    """Return the tasks of a service that should run."""
    tasks = view.tasks_of_service(service.id)
    return [task for task in tasks if task.desired_state <= TaskState.RUNNING]


def _slot_holders(view: Reader, service: Service) -> list[Task]:
    """Return the tasks that should run, without the successors that wait beside a running task."""
    wanted = wanted_tasks(view, service)
    running = {task.slot or task.node_id for task in wanted if task.state is TaskState.RUNNING}
    return [t for t in wanted if not (is_unplaceable(t) and (t.slot or t.node_id) in running)]


def _check_replicas(view: Reader, service: Service, replicas: int) -> Iterator[Violation]:
    wanted = _slot_holders(view, service)
    slots = sorted(task.slot for task in wanted)
    if len(slots) != replicas or len(dict.fromkeys(slots)) != replicas:
        yield Violation("slots", f"service {service.spec.name}: slots {slots} for {replicas}")
    for task in wanted:
        if task.state is not TaskState.RUNNING and not is_unplaceable(task):
            yield Violation("slots", f"task {task.name} is {task.state}: {task.err}")


def _check_one_per_node(view: Reader, service: Service) -> Iterator[Violation]:
    nodes: dict[str, str] = {}
    for task in _slot_holders(view, service):
        other = nodes.setdefault(task.node_id, task.id)
        if other != task.id:
            yield Violation("slots", f"{service.spec.name} has two tasks on {task.node_id}")


def _check_lost_nodes(view: Reader) -> Iterator[Violation]:
    """Check that every task on a removed, down or drained node has been told to stop. There are
    two exceptions on a drained node: a task whose successor cannot be placed, and a global
    service's task that waits for the replicated tasks to leave in a graceful drain."""
    for task in view.tasks():
        if task.node_id and task.state < TaskState.ASSIGNED and view.node(task.node_id) is None:
            yield Violation("lost nodes", f"task {task.id} waits for a node that is gone")
    for node in view.nodes():
        if node.state is NodeState.DOWN or node.spec.availability is Availability.DRAIN:
            for task in view.tasks_of_node(node.id):
                if task.slot:
                    waits = any(map(is_unplaceable, view.tasks_of_slot(task.service_id, task.slot)))
                else:
                    others = view.tasks_of_node(node.id) if is_graceful(node) else []
                    waits = any(t.slot and t.state is TaskState.RUNNING for t in others)
                may_stay = node.state is not NodeState.DOWN and task.state is TaskState.RUNNING
                stays = may_stay and waits
                if task.service_id and task.desired_state <= TaskState.RUNNING and not stays:
                    yield Violation("lost nodes", f"task {task.name} stays on {node.hostname}")


# -- reconcilers ----------------------------------------------------------------------------


def check_rebuilt_reconcilers(
    store: Store, now: float, live: Iterable[Any], rng: Rng
) -> list[Violation]:
    """Check that a reconciler rebuilt from the store makes the same decisions as the live
    reconciler.

    Call this when the live reconcilers have nothing to do. The rebuilt reconcilers must then have
    nothing to write either, and no deadline that the live reconcilers would miss. (A live
    reconciler may wake for an obsolete deadline, and do nothing.)
    """
    originals = list(live)
    for name in filter(None, (getattr(one, "missed_task", "") for one in originals)):
        return [Violation("missed wake-up", f"only a sweep has started or stopped {name}")]
    deadlines = [reconciler.wake_at() for reconciler in originals]
    if any(at is not None and at <= now for at in deadlines):
        return []
    tx = store.fork(now)
    rebuilt = [_rebuilt(reconciler, store, now) for reconciler in originals]
    Reconcilers((reconciler, rng.child(type(reconciler).__name__)) for reconciler in rebuilt).run(
        tx, now
    )
    if _only_leaves_sick_node(store, tx.changes()):
        return []
    violations = [
        Violation(
            "twins", f"a rebuilt reconciler writes {change.kind} {change.id}: {change.because}"
        )
        for change in tx.changes()
    ]
    for reconciler, at in zip(rebuilt, deadlines, strict=True):
        rebuilt_at = reconciler.wake_at()
        if rebuilt_at is not None and (at is None or rebuilt_at < at) and not violations:
            name = type(reconciler).__name__
            violations.append(Violation("twins", f"{name} wakes at {at}, rebuilt at {rebuilt_at}"))
    return violations or _check_leaks(originals, rebuilt)


def _only_leaves_sick_node(view: Reader, changes: Sequence[Change]) -> bool:
    """Return whether a rebuilt scheduler has started and stopped no task, but has moved a
    reservation off a sick node. A running one keeps that until the task's next turn."""
    if any(change.because.code != "unplaced" for change in changes):
        return False
    moved = (old for _, old, new, _ in changes if new.reserved_on not in ("", old.reserved_on))
    return any(map(sickness, filter(None, (view.node(task.reserved_on) for task in moved))))


def _rebuilt(live: Any, store: Store, now: float) -> Any:
    if not getattr(live, "parks_jobs", False):
        return type(live)(store, now)
    placer = type(live)(store, now, in_steps=True)
    for _ in placer.loading:
        pass
    return placer


def _check_leaks(live: Iterable[Any], rebuilt: Iterable[Any]) -> list[Violation]:
    """Check that the live allocator has no more and no fewer addresses in use than an allocator
    that is rebuilt from the store's objects."""
    return [
        Violation(
            "leases", f"{reconciler.used()} addresses are in use, {fresh.used()} have a holder"
        )
        for reconciler, fresh in zip(live, rebuilt, strict=True)
        if isinstance(reconciler, Allocator) and reconciler.used() != fresh.used()
    ]


def unconverged_services(store: Store) -> list[str]:
    """Describe everything that has not converged: updates in progress, and tasks that should run or
    stop."""
    reasons = []
    for service in store.services():
        status = service.update_status
        live = _slot_holders(store, service)
        if status is not None and status.state.is_under_way and not waits_for_room(store, service):
            reasons.append(f"{service.spec.name} is {status.state}")
        if isinstance(service.spec.mode, Replicated):
            lacking = service.spec.mode.replicas - len(live)
            if lacking:
                reasons.append(f"{service.spec.name} lacks {lacking} tasks")
        for task in live:
            if task.state is not TaskState.RUNNING and not is_unplaceable(task):
                reasons.append(f"{task.name} is {task.state} ({task.err})")
    for task in store.tasks():
        if task.desired_state > TaskState.COMPLETE and task.state <= TaskState.RUNNING:
            reasons.append(f"{task.name} should stop and is {task.state}")
    return reasons


def waits_for_room(view: Reader, service: Service) -> bool:
    """Return whether an update in progress has a task that cannot be placed. That is either a task
    of the new spec, or a task of the old spec that replaces a lost member of a gang."""
    status = service.update_status
    if status is None or not status.state.is_under_way:
        return False
    is_gang = policy_of(service.spec).is_gang
    return any(
        task.spec_version == service.spec_version
        or task.spec == service.spec.task
        or (is_gang and task.created_at >= status.started_at)
        for task in wanted_tasks(view, service)
        if is_unplaceable(task)
    )


def is_unplaceable(task: Task) -> bool:
    """Return whether ``task`` has no address, or the scheduler has found no node for it."""
    return task.state is TaskState.NEW or (task.state is TaskState.PENDING and bool(task.err))

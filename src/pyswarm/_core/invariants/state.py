"""The swarm's invariants, which the simulator, tests and ``cluster.check()`` use.

There are two kinds. A :class:`Checker` watches a simulated history event by event and remembers
what it needs. ``check_view`` looks at one store, and checks the invariants that always hold.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Protocol

import attrs

from pyswarm._base.exports import exported_by
from pyswarm._base.machine import Effect
from pyswarm._core.node import Observed, Published
from pyswarm._core.orchestrator.task import may_hold_node
from pyswarm._core.store import Change, Commit, Digest, Reader
from pyswarm.ipam.cidr import parse_address
from pyswarm.model import Availability, Node, NodeState, Service, Task, TaskState
from pyswarm.model.encoding.serializable import Serializable
from pyswarm.model.replace import replace
from pyswarm.model.resources import UNIT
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


def wanted_tasks(view: Reader, service: Service) -> list[Task]:
    """Return the tasks of a service that should run."""
    tasks = view.tasks_of_service(service.id)
    return [task for task in tasks if task.desired_state <= TaskState.RUNNING]


# -- reconcilers ----------------------------------------------------------------------------

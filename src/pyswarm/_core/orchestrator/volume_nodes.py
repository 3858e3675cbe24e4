"""Finds the nodes that have the data of a task's local volumes.

A slot knows its node from its earlier tasks. ``Node.volumes`` outlasts tasks and services, and so
leads a new service, a job or a reader to data that others have written.
"""

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import NamedTuple

from pyswarm._core.orchestrator.conditions import is_job, is_pinned
from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.store import Reader
from pyswarm._core.store.volume_names import volume_name
from pyswarm.model.encoding.format_gates import STICKY_VOLUMES_FORMAT
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.replace import replace
from pyswarm.model.rules.backoff import has_started
from pyswarm.model.rules.limits import KEEP_OUTPUT
from pyswarm.model.settings.local_volumes import named_local_volumes, written_volumes
from pyswarm.model.settings.policies import needed_volumes
from pyswarm.model.specs import Replicated
from pyswarm.model.states import TaskState


class Record(NamedTuple):
    """An item of ``Node.volumes``, with its node."""

    node: Node
    volume: str
    service: str
    slot: int


def records_of(view: Reader, name: str) -> list[Record]:
    """Return who has written to the volumes of this name, and where."""
    nodes: list[Node] = view.select("node", "volume", name)
    return [Record(node, *one) for node in nodes for one in node.volumes if one[0] == name]


def user_of(view: Reader, record: Record) -> Service | None:
    """Return the service of a record, unless it has been removed or has dropped the volume."""
    service: Service | None = view.by_name("service", record.service)
    if service is None:
        return None
    sources = named_local_volumes(service.spec.task)
    names = (volume_name(source, service, record.slot or None) for source in sources)
    return service if record.volume in names else None


def volume_node(service: Service, names: list[str], slot: int, earlier: Sequence[Task]) -> str:
    """Return the node on which a slot last used one of these local volumes; "" if none. A task that
    never ran passes that node on, since the slot's history is short."""
    nodes, is_current = service.volume_nodes, {*names} & {*named_local_volumes(service.spec.task)}
    recorded = nodes[slot - 1] if is_current and 0 < slot <= len(nodes) else ""
    if recorded:  # the newest of the removed tasks may be gone already
        earlier = [task for task in earlier if task.desired_state is not TaskState.REMOVE]
    for task in sorted(earlier, key=lambda task: task.created_at)[::-1]:
        node_id = task.node_id if task.running_at else task.volume_node
        if node_id and any(name in names for name in named_local_volumes(task.spec)):
            return node_id
    return recorded


def nodes_of_volumes(service: Service, names: list[str], tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return the node on which each slot last used one of these volumes; empty if no slot has. The
    slots of a job begin with 0, others with 1."""
    slots: dict[int, list[Task]] = {}
    for task in tasks:
        slots.setdefault(task.slot, []).append(task)
    numbers = range(0 if is_job(service) else 1, max([len(service.volume_nodes), *slots]) + 1)
    nodes = tuple([volume_node(service, names, slot, slots.get(slot, ())) for slot in numbers])
    return nodes if any(nodes) else ()


def with_volume_nodes(view: Reader, old: Service, new: Service) -> Service:
    """Return ``new``, which has another spec than ``old``, with the nodes of its volumes. Scaling
    down deletes the tasks from which a slot would know them."""
    had, names = named_local_volumes(old.spec.task), named_local_volumes(new.spec.task)
    before, after = old.spec.mode, new.spec.mode
    if not isinstance(before, Replicated) or not isinstance(after, Replicated):
        return new
    if names == had and not (names and after.replicas < before.replicas):
        return new
    return replace(new, volume_nodes=nodes_of_volumes(old, names, view.tasks_of_service(old.id)))


def data_nodes(
    view: Reader, service: Service, task: Task, earlier: Sequence[Task]
) -> tuple[str, ...] | None:
    """Return ``Task.data_nodes`` for a task that follows the ``earlier`` ones of its slot."""
    if not view.has_swarm or view.swarm.format < STICKY_VOLUMES_FORMAT:
        return None
    needed = [one for one in needed_volumes(service.spec) if one in named_local_volumes(task.spec)]
    own = ((volume_name(one, service, task.slot), service.spec.name, task.slot) for one in needed)
    if (home := view.node(task.volume_node)) and all(one in home.volumes for one in own):
        return None  # the usual case, without reading the records of all other replicas
    found = {one: nodes_with_data(view, service, one, task.slot, earlier) for one in needed}
    if any(_awaits_first_run(view, service, one) for one in needed if not found[one]):
        return ()
    if not any(found.values()):
        return None
    ids = set.intersection(*filter(None, found.values()))
    is_sticky = isinstance(service.spec.mode, Replicated) and written_volumes(task.spec)
    bound_to = task.volume_node if is_sticky else task.node_id
    return None if bound_to in ids else tuple(sorted(ids))


def nodes_with_data(
    view: Reader, service: Service, source: str, slot: int, earlier: Sequence[Task]
) -> set[str]:
    """Return the nodes on which a slot finds the data of a volume; none if it may begin empty."""
    name = volume_name(source, service, None if is_pinned(service) else slot)
    writes, records = source in written_volumes(service.spec.task), records_of(view, name)
    # Whoever chooses other nodes by name wants the volume there, for example after copying it.
    texts = _naming_nodes(service)
    allowed = {one.node.id for one in records if meets_constraints(one.node, texts)}
    if writes and isinstance(service.spec.mode, Replicated):
        return {one.node.id for one in _of_replica(view, service, source, slot, records)} & allowed
    if writes and (is_pinned(service) or "{{" in name):
        return set()  # it is meant to have a volume on each node
    if not allowed or _is_per_node(view, records):
        return set()
    # A job may have left a copy on the node that a service has moved away from.
    ids = allowed & {one.node.id for one in records if one.service} or allowed
    # The volume may have been filled by hand, so a slot can always go back to where it has run.
    users = (one for one in earlier if source in named_local_volumes(one.spec) and has_started(one))
    return {*ids, *filter(view.node, (one.node_id for one in users))}


def _of_replica(
    view: Reader, service: Service, source: str, slot: int, records: list[Record]
) -> list[Record]:
    """Return the records with data for a replica that writes, which is never another replica's."""
    own = [one for one in records if one.service == service.spec.name]
    if found := [one for one in own if one.slot == slot]:
        return found
    if _is_per_node(view, records):
        return []
    taken = {
        one.node.id
        for one in own
        if 0 < one.slot <= (service.replicas or 0) or view.tasks_of_slot(service.id, one.slot)
    }
    free = [one for one in records if one.node.id not in taken]
    if left := [one for one in free if one.slot == slot and not user_of(view, one)]:
        return left  # by the same slot of a service that has been renamed, for example
    is_first = slot == 1 or volume_name(source, service, slot) != volume_name(source, service, 1)
    return ([one for one in free if one.service] or free) if is_first else []


def _is_per_node(view: Reader, records: list[Record]) -> bool:
    """Return whether a writer of a volume has accepted a separate one on each node."""
    users = (user_of(view, one) for one in {one.service: one for one in records}.values())
    return any(user and not needed_volumes(user.spec) for user in users)


def _naming_nodes(service: Service) -> list[str]:
    texts = service.spec.task.placement.constraints
    return [one for one in texts if one.lstrip().lower().startswith(("node.id", "node.hostname"))]


def _awaits_first_run(view: Reader, service: Service, source: str) -> bool:
    """Return whether another ``run`` is about to write the first data of a run's volume. Nothing
    else makes them meet, since runs are not checked against each other."""
    is_run = KEEP_OUTPUT in service.spec.labels
    if not is_run or "{{" in source or _naming_nodes(service) or records_of(view, source):
        return False
    needs = attrgetter("placement", "resources")
    return any(
        # A run that finds no node holds up only those that would find none either.
        not task.err or needs(task.spec) == needs(service.spec.task)
        for other in view.select("service", "local_volume", (source, KEEP_OUTPUT))
        if other.id != service.id and source in written_volumes(other.spec.task)
        for task in view.tasks_of_service(other.id)
        if task.data_nodes != () and task.state <= TaskState.RUNNING and not has_started(task)
    )

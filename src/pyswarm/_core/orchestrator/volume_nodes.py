"""Finds the nodes that have the data of a task's local volumes.

A slot knows its node from its earlier tasks. ``Node.volumes`` outlasts tasks and services, and so
leads a new service, a job or a reader to data that others have written.
"""

from collections.abc import Iterable, Sequence

from pyswarm._core.orchestrator.conditions import is_job, is_pinned
from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.store import Reader
from pyswarm._core.store.volume_names import volume_name
from pyswarm.model.encoding.format_gates import STICKY_VOLUMES_FORMAT
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.replace import replace
from pyswarm.model.rules.backoff import has_started
from pyswarm.model.settings.local_volumes import named_local_volumes, written_volumes
from pyswarm.model.settings.policies import needed_volumes
from pyswarm.model.specs import Replicated
from pyswarm.model.states import TaskState


def volume_node(
    view: Reader, service: Service, names: list[str], slot: int, earlier: Sequence[Task]
) -> str:
    """Return the node on which a slot last used one of these local volumes; "" if none. A task that
    never ran passes that node on, since the slot's history is short."""
    recorded, spec = "", service.spec.task
    if 0 < slot <= len(service.volume_nodes) and {*names} & {*named_local_volumes(spec)}:
        recorded = service.volume_nodes[slot - 1]
    if not is_job(service):
        left = (_left_on(view, service, one, slot) for one in written_volumes(spec) if one in names)
        recorded = recorded or next(filter(None, left), "")
    if recorded:  # the newest of the removed tasks may be gone already
        earlier = [task for task in earlier if task.desired_state is not TaskState.REMOVE]
    for task in sorted(earlier, key=lambda task: task.created_at)[::-1]:
        node_id = task.node_id if task.running_at else task.volume_node
        if node_id and any(name in names for name in named_local_volumes(task.spec)):
            return node_id
    return recorded


def _left_on(view: Reader, service: Service, source: str, slot: int) -> str:
    """Return the node on which this slot has left a volume, or else the same slot of a service that
    no longer uses it, as after a change of the service's name."""
    name = volume_name(source, service, slot)
    if own := _holders(view, service, (name, service.spec.name, slot)):
        return own[0].id
    for node in _holders(view, service, (name, slot)):
        users = [user for volume, user, _ in node.volumes if volume == name and user]
        services = filter(None, (view.by_name("service", user) for user in users))
        if not any(source in named_local_volumes(one.spec.task) for one in services):
            return node.id
    return ""


def _holders(view: Reader, service: Service, key: object) -> list[Node]:
    """Return the nodes with a volume. Whoever chooses other nodes by name wants the volume there,
    for example because they have copied its data."""
    texts = service.spec.task.placement.constraints
    by_name = [one for one in texts if one.lstrip().lower().startswith(("node.id", "node.host"))]
    nodes: list[Node] = view.select("node", "volume", key)
    return sorted((one for one in nodes if meets_constraints(one, by_name)), key=lambda n: n.id)


def data_nodes(
    view: Reader, service: Service, task: Task, earlier: Sequence[Task]
) -> tuple[str, ...] | None:
    """Return ``Task.data_nodes`` for a task that follows the ``earlier`` ones of its slot."""
    if not view.has_swarm or view.swarm.format < STICKY_VOLUMES_FORMAT:
        return None
    needed = [one for one in needed_volumes(service.spec) if one in named_local_volumes(task.spec)]
    found = [ids for one in needed if (ids := _with_data(view, service, one, task.slot, earlier))]
    if not found:
        return None
    ids = set.intersection(*found)
    is_sticky = isinstance(service.spec.mode, Replicated) and written_volumes(task.spec)
    bound_to = task.volume_node if is_sticky else task.node_id
    return None if bound_to in ids else tuple(sorted(ids))


def _with_data(
    view: Reader, service: Service, source: str, slot: int, earlier: Sequence[Task]
) -> set[str]:
    """Return the nodes on which a slot finds the data of a volume; none if it may begin empty."""
    name = volume_name(source, service, None if is_pinned(service) else slot)
    writes = source in written_volumes(service.spec.task)
    if writes and is_pinned(service):
        return set()
    if writes and not is_job(service):  # each replica has data of its own
        if view.node(home := volume_node(view, service, [source], slot, earlier)):
            return {home}
        if home or (slot > 1 and name == volume_name(source, service, 1)):
            return set()
        own = (name, service.spec.name)
        nodes = _holders(view, service, name)
        return {node.id for node in nodes if all(one[:2] != own for one in node.volumes)}
    if not (nodes := _holders(view, service, name)):
        return set()
    # The volume may have been filled by hand, so a slot can always go back to where it has run.
    users = (one for one in earlier if source in named_local_volumes(one.spec) and has_started(one))
    return {*(node.id for node in nodes), *filter(view.node, (one.node_id for one in users))}


def nodes_of_volumes(
    view: Reader, service: Service, names: list[str], tasks: Iterable[Task]
) -> tuple[str, ...]:
    """Return the node on which each slot last used one of these volumes; empty if no slot has. The
    slots of a job begin with 0, others with 1."""
    slots: dict[int, list[Task]] = {}
    for task in tasks:
        slots.setdefault(task.slot, []).append(task)
    last = max([1, len(service.volume_nodes), *slots])
    numbers = range(0 if is_job(service) else 1, last + 1)
    nodes = tuple([volume_node(view, service, names, n, slots.get(n, ())) for n in numbers])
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
    nodes = nodes_of_volumes(view, old, names, view.tasks_of_service(old.id))
    return replace(new, volume_nodes=nodes)

"""Records which nodes have data in which local volumes, and tells the tasks that wait for it."""

from collections.abc import Iterator

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.loading import LoadsInSteps
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.task import is_live, tasks_of_slot
from pyswarm._core.orchestrator.volume_nodes import data_nodes, records_of, user_of
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm._core.store.volume_names import volume_name
from pyswarm.model.encoding.format_gates import STICKY_VOLUMES_FORMAT
from pyswarm.model.objects import Node, Task
from pyswarm.model.replace import replace
from pyswarm.model.rules.backoff import has_started
from pyswarm.model.settings.local_volumes import named_local_volumes, written_volumes
from pyswarm.model.states import TaskState

RECORDS_MAX = 1000  # for each node; the swarm does not learn when a volume is deleted


class LocalVolumes(LoadsInSteps):
    """Keeps ``Node.volumes`` and ``Task.data_nodes`` up to date."""

    watches: frozenset[str] = frozenset({"node", "service", "swarm", "task"})

    def __init__(self, view: Reader, now: float, *, in_steps: bool = False) -> None:
        self._due: dict[str, None] = {}  # tasks
        self._waiting: dict[str, None] = {}  # the tasks with `data_nodes` that are not placed yet
        self._start_loading(self._load(view), in_steps)

    def _load(self, view: Reader, *, with_ended: bool = False) -> Iterator[None]:
        """Tasks that have ended count only when recording begins, since records can be dropped."""
        for service in view.services():
            has_volumes = named_local_volumes(service.spec.task)
            for task in view.tasks_of_service(service.id) if has_volumes else ():
                if _waits_for_data(task):
                    self._waiting[task.id] = None
                counts = with_ended or task.state <= TaskState.RUNNING
                if counts and any(_corrections(view, task)):
                    self._due[task.id] = None
                yield
            yield

    def wake_at(self) -> float | None:
        return 0.0 if self._due else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Process the tasks that have started, and those whose data may be on other nodes now. That
        includes a run that waits for another, which has ended without starting."""
        may_have_moved = False
        for kind, old, new, _ in changed:
            if kind == "task":
                container = (new or old).spec.container
                if container is not None and container.mounts:
                    self._note(old, new)
                    has_ended = new is None or new.state > TaskState.RUNNING
                    may_have_moved |= has_ended and not has_started(new or old)
            elif kind == "node":
                may_have_moved |= bool(old and (not new or old.volumes != new.volumes))
            elif kind == "service":
                may_have_moved |= bool(old and new and old.spec != new.spec)
            elif kind == "swarm" and old and new and old.format != new.format:
                list(self._load(tx, with_ended=True))
        if may_have_moved:
            self._due |= self._waiting
        while self._due and tx.writes_left > 0 and not tx.must_pause():
            task = tx.task(self._due.popitem()[0])
            for correction in _corrections(tx, task) if task else ():
                tx.update(correction, because("local-volumes"))

    def _note(self, old: Task | None, new: Task | None) -> None:
        if new and _waits_for_data(new):
            self._waiting[new.id] = None
        elif old:
            self._waiting.pop(old.id, None)
        if new and has_started(new) and (old is None or old.state <= TaskState.RUNNING):
            self._due[new.id] = None


def _waits_for_data(task: Task) -> bool:
    return task.data_nodes is not None and task.state <= TaskState.PENDING and is_live(task)


def _corrections(view: Reader, task: Task) -> Iterator[Node | Task]:
    """Yield the objects that must be written for a task, each before the next is computed."""
    if _waits_for_data(task) and (service := view.service(task.service_id)):
        slot = tasks_of_slot(view, service, task.slot, task.node_id)
        nodes = data_nodes(view, service, task, [one for one in slot if one.id != task.id])
        if nodes != task.data_nodes:
            yield replace(task, data_nodes=nodes)
    elif _has_written(task) and view.has_swarm and view.swarm.format >= STICKY_VOLUMES_FORMAT:
        for source in written_volumes(task.spec):
            yield from _record(view, task, source)


def _has_written(task: Task) -> bool:
    """A slot that is scaled away is left alone, since its newest task may be gone already."""
    return has_started(task) and task.desired_state is not TaskState.REMOVE


def _record(view: Reader, task: Task, source: str) -> Iterator[Node]:
    """Yield the nodes whose records change, because a task has written to a volume."""
    name = volume_name(source, task, task.slot if task.has_slot_number else None)
    new = (name, task.service_name, task.slot) if task.job_iteration is None else (name, "", 0)
    if new[2]:
        slot = filter(_has_written, view.tasks_of_slot(task.service_id, task.slot))
        writers = (one for one in slot if source in written_volumes(one.spec))
        task = max(writers, key=lambda one: (is_live(one), one.created_at))
    if (node := view.node(task.node_id)) is None or new in node.volumes:
        return
    for old in records_of(view, name) if new[2] else ():  # the slot has moved, or was taken over
        if old.slot == task.slot and (old.service == task.service_name or not user_of(view, old)):
            other = view.need("node", old.node.id)
            yield replace(other, volumes=tuple([one for one in other.volumes if one != old[1:]]))
    records = [*(node := view.need("node", node.id)).volumes, new]
    if len(records) > RECORDS_MAX:  # jobs, which tend to have many volumes, are forgotten first
        records.remove(next((one for one in records if not one[1]), records[0]))
    yield replace(node, volumes=tuple(records))

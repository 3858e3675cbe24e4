"""Records which nodes have data in which local volumes, and tells the tasks that wait for it."""

from collections.abc import Iterator

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.loading import LoadsInSteps
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.task import is_job, is_live, tasks_of_slot
from pyswarm._core.orchestrator.volume_nodes import data_nodes, records_of, user_of
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm._core.store.volume_names import volume_name
from pyswarm.model.encoding.format_gates import STICKY_VOLUMES_FORMAT
from pyswarm.model.objects import Node, Task
from pyswarm.model.replace import replace
from pyswarm.model.rules.backoff import has_started
from pyswarm.model.rules.limits import KEEP_OUTPUT
from pyswarm.model.settings.local_volumes import disk_mounts, written_volumes
from pyswarm.model.states import TaskState

RECORDS_MAX = 1000  # for each node; the swarm does not learn when a volume is deleted


class LocalVolumes(LoadsInSteps):
    """Keeps ``Node.volumes`` and ``Task.data_nodes`` up to date."""

    watches: frozenset[str] = frozenset({"node", "service", "swarm", "task"})

    def __init__(self, view: Reader, now: float, *, in_steps: bool = False) -> None:
        self._started: dict[str, None] = {}  # tasks to record, on which the due ones depend
        self._due: dict[str, None] = {}
        self._waiting: dict[str, None] = {}  # the tasks with volumes that are not placed yet
        self._start_loading(self._load(view), in_steps)

    def _load(self, view: Reader, *, with_ended: bool = False) -> Iterator[None]:
        """Tasks that have ended count only when recording begins, since records can be dropped."""
        for service in view.services():
            has_volumes = disk_mounts(service.spec.task)
            for task in view.tasks_of_service(service.id) if has_volumes else ():
                if _may_need_data(task):
                    self._waiting[task.id] = None
                counts = with_ended or task.state <= TaskState.RUNNING
                if counts and any(_corrections(view, task)):
                    (self._started if has_started(task) else self._due)[task.id] = None
                yield
            yield

    def wake_at(self) -> float | None:
        return 0.0 if self._started or self._due else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Process the tasks that have started, and those whose data may be on other nodes now."""
        may_have_moved = False
        for kind, old, new, _ in changed:
            if kind == "task":
                container = (new or old).spec.container
                if container is not None and container.mounts:
                    self._note(old, new)
                    may_have_moved |= _may_release_runs(old, new)
            elif kind == "node":
                may_have_moved |= bool(old and (not new or old.volumes != new.volumes))
            elif kind == "service" and self._waiting:  # the records of a job do not name it
                is_edited = old.spec != new.spec if old and new else not is_job(old or new)
                may_have_moved |= is_edited and bool(disk_mounts((old or new).spec.task))
            elif kind == "swarm" and old and new and old.format != new.format:
                list(self._load(tx, with_ended=True))
        if may_have_moved:
            self._due |= self._waiting
        while (due := self._started or self._due) and tx.writes_left > 0 and not tx.must_pause():
            task = tx.task(due.popitem()[0])
            for correction in _corrections(tx, task) if task else ():
                tx.update(correction, because("local-volumes"))

    def _note(self, old: Task | None, new: Task | None) -> None:
        if new and _may_need_data(new):
            self._waiting[new.id] = None
        elif old:
            self._waiting.pop(old.id, None)
        if new and has_started(new) and (old is None or old.state <= TaskState.RUNNING):
            self._started[new.id] = None


def _may_need_data(task: Task) -> bool:
    return task.state <= TaskState.PENDING and is_live(task) and bool(disk_mounts(task.spec))


def _may_release_runs(old: Task | None, new: Task | None) -> bool:
    """Return whether a ``run``, for which others may wait, has started, ended or found no node."""
    if old is None or KEEP_OUTPUT not in old.service_labels or has_started(old):
        return False
    return new is None or new.state >= TaskState.RUNNING or bool(old.err) != bool(new.err)


def _corrections(view: Reader, task: Task) -> Iterator[Node | Task]:
    """Yield the objects that must be written for a task, each before the next is computed."""
    if _may_need_data(task) and (service := view.service(task.service_id)):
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

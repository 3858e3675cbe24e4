"""Brings back the old version of a rotated secret or config if the new version fails.

A rotation removes the old version as soon as the new tasks run, but their update monitors them for
longer. Until then the version is *retired*: it is kept, still sealed, in a resource that clients do
not list, whose labels are the ids of the updating services. It returns with its id if one of those
updates is paused or rolled back, and is deleted when its successor has proved itself everywhere.

Another change of a service ends the rotation's update and replaces the previous spec. The tasks are
then monitored here. If one fails, and the other change cannot be the cause because it replaced no
task or was rolled back, the service gets a previous spec with the old version again.
"""

import math
from typing import Any

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.spec_history import inherit_history
from pyswarm._core.orchestrator.task import is_job, is_wanted
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm._core.store.reader import free_id
from pyswarm.model import (
    Config,
    Resource,
    ResourceSpec,
    Secret,
    Service,
    TaskSpec,
    TaskState,
    UpdateState,
    replace,
)
from pyswarm.model.custom_objects.kinds import RETIRED_VERSION
from pyswarm.model.defaults import monitor
from pyswarm.model.rules.backoff import ended_by_itself
from pyswarm.model.rules.spec_history import has_same_template
from pyswarm.model.settings.references import (
    Reference,
    names_in,
    reference_parts,
    with_id_and_name,
    with_references,
)
from pyswarm.model.wire import packed, unpacked


def retire(tx: Transaction, kind: str, version: Secret | Config, rng: Rng) -> None:
    """Keep a version that is being removed, if its successor has not proved itself yet."""
    if users := {
        one.id: "" for one in tx.services() if _needed_until(tx, one, kind, version) > tx.now
    }:
        spec = ResourceSpec(_name(kind, version.id), RETIRED_VERSION, packed(version), users)
        tx.create(Resource(free_id(tx, "resource", rng), spec), because("version-retired"))


def restore_versions(tx: Transaction, spec: TaskSpec) -> None:
    """Bring back the retired versions that a spec refers to."""
    for kind, id in names_in(spec):
        if (record := tx.by_name("resource", _name(kind, id))) is not None:
            _restore(tx, record)


def version_in(record: Resource) -> Secret | Config:
    """Return the version that a record holds."""
    data = record.spec.payload
    return unpacked(Secret, data) if _key(record)[0] == "secret" else unpacked(Config, data)


def _name(kind: str, id: str) -> str:
    return f"{RETIRED_VERSION}.{kind}.{id}"


def _key(record: Resource) -> tuple[str, str]:
    *_, kind, id = record.spec.name.split(".")
    return kind, id


def _restore(tx: Transaction, record: Resource) -> None:
    tx.delete("resource", record.id, because("version-restored"))
    version = version_in(record)
    if tx.by_name(_key(record)[0], version.spec.name) is None:
        tx.create(version, because("version-restored"))


def _successors(view: Reader, spec: TaskSpec, kind: str, version: Secret | Config) -> list[str]:
    """Return the ids of the versions in a spec that rotations have made to replace ``version``."""
    used = (view.get(*key) for key in names_in(spec) if key[0] == kind)
    return [
        one.id
        for one in used
        if one and one.predecessors
        if version.spec.name.lower() in map(str.lower, one.predecessors.names)
    ]


def _needed_until(view: Reader, service: Service, kind: str, version: Secret | Config) -> float:
    """Return the time at which a successor of ``version`` will have proved itself in a service."""
    successors = _successors(view, service.spec.task, kind, version)
    if not successors or is_job(service):
        return 0.0
    if _update_from(service, kind, version.id):
        return math.inf
    tasks = view.tasks_of_service(service.id)
    running = (task for task in tasks if task.state is TaskState.RUNNING)
    starts = [task.running_at for task in running if (kind, successors[0]) in names_in(task.spec)]
    if not any(map(is_wanted, tasks)):  # it may have been scaled to zero for a moment
        starts.append(view.need(kind, successors[0]).created_at)
    return min(starts, default=math.inf) + monitor(service.spec.update)


def _fails_without_update(view: Reader, service: Service) -> bool:
    """Return whether a task has failed since a change that replaced no task, or a rollback."""
    status = service.update_status
    if status is not None and not status.state.name.startswith("ROLLBACK"):
        previous = service.previous_spec
        if not (status.state.is_paused and previous and has_same_template(previous, service.spec)):
            return False
    tasks = view.tasks_of_service(service.id)
    return any(ended_by_itself(task) and task.spec == service.spec.task for task in tasks)


def _offer_rollback(tx: Transaction, service: Service, records: list[Resource]) -> list[Resource]:
    """Give a service a previous spec with its latest retired versions; return their records."""
    latest = {
        (_key(record)[0], id): record
        for record in sorted(records, key=lambda record: record.created_at)
        for id in _successors(tx, service.spec.task, _key(record)[0], version_in(record))
    }
    # A rollback may already lead to a version that is newer than the retired one.
    for kind, id in names_in((service.previous_spec or service.spec).task):
        if (other := tx.get(kind, id)) is not None:
            for successor in _successors(tx, service.spec.task, kind, other):
                latest.pop((kind, successor), None)
    versions = {key: version_in(record) for key, record in latest.items()}

    def unrotated(reference: Reference) -> Any:
        old = versions.get(reference_parts(reference)[:2])
        return with_id_and_name(reference, old.id, old.spec.name) if old else reference

    if versions:
        spec = replace(service.spec, task=with_references(service.spec.task, unrotated))
        # Any spec version from before the rotation will do, since no task has it any more.
        number = min(old.version for old in versions.values())
        changed = replace(service, previous_spec=spec, previous_spec_version=number)
        tx.update(inherit_history(service, changed), because("version-restored"))
    return list(latest.values())


def _update_from(service: Service, kind: str, id: str) -> UpdateState | None:
    """Return the state of an unfinished update whose previous spec has a version; else None."""
    if service.previous_spec is None or service.update_status is None:
        return None
    state = service.update_status.state
    is_unfinished = state in (UpdateState.UPDATING, UpdateState.PAUSED)
    return state if is_unfinished and (kind, id) in names_in(service.previous_spec.task) else None


class RetiredVersions:
    """Restores or deletes each retired version once its successor has failed or proved itself."""

    watches: frozenset[str] = frozenset({"service", "secret", "config", "task"})

    def __init__(self, view: Reader, now: float) -> None:
        self._wake_at: float | None = (
            0.0 if view.select("resource", "kind", RETIRED_VERSION) else None
        )

    def wake_at(self) -> float | None:
        return self._wake_at

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Check every record. There are none, except shortly after a rotation."""
        deadlines: list[float] = []
        failing: dict[str, list[Resource]] = {}  # by service
        wanted: dict[str, Resource] = {}
        for record in tx.select("resource", "kind", RETIRED_VERSION):
            (kind, id), version, is_needed = _key(record), version_in(record), False
            for service in filter(None, map(tx.service, record.spec.labels)):
                if (until := _needed_until(tx, service, kind, version)) <= now:
                    continue
                is_needed = True
                deadlines.append(until)
                if _update_from(service, kind, id) is UpdateState.PAUSED:
                    wanted[record.id] = record
                elif _fails_without_update(tx, service):
                    failing.setdefault(service.id, []).append(record)
            if not is_needed:
                tx.delete("resource", record.id, because("version-proved"))
        for id, records in failing.items():
            wanted |= {one.id: one for one in _offer_rollback(tx, tx.need("service", id), records)}
        for record in wanted.values():
            _restore(tx, record)
        self._wake_at = min(filter(math.isfinite, deadlines), default=None)

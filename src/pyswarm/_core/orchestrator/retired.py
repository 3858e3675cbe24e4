"""Brings back the old version of a rotated secret or config if the new version fails.

A rotation removes the old version as soon as the new tasks run, but their update monitors them for
longer. Until then the version is *retired*: it is kept, still sealed, in a resource that clients do
not list, whose labels are the ids of the updating services. It returns with its id if one of those
updates is paused or rolled back, and is deleted when all have completed.
"""

from __future__ import annotations

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm._core.store.reader import free_id
from pyswarm.model import Config, Resource, ResourceSpec, Secret, Service, TaskSpec, UpdateState
from pyswarm.model.kinds import RETIRED_VERSION
from pyswarm.model.references import names_in
from pyswarm.model.wire import packed, unpacked


def retire(tx: Transaction, kind: str, version: Secret | Config, rng: Rng) -> None:
    """Keep a version that is being removed, if an update to its successor is unfinished."""
    updating = (one for one in tx.services() if _update_from(one, kind, version.id))
    if users := {one.id: "" for one in updating if _has_successor(tx, one, kind, version)}:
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


def _has_successor(view: Reader, service: Service, kind: str, version: Secret | Config) -> bool:
    """Return whether a service uses a version that a rotation has made to replace ``version``."""
    used = (view.get(*key) for key in names_in(service.spec.task) if key[0] == kind)
    replaced = (name for one in used if one and one.predecessors for name in one.predecessors.names)
    return version.spec.name.lower() in map(str.lower, replaced)


def _update_from(service: Service | None, kind: str, id: str) -> UpdateState | None:
    """Return the state of an unfinished update whose previous spec has a version; else None."""
    if service is None or service.previous_spec is None or service.update_status is None:
        return None
    state = service.update_status.state
    is_unfinished = state in (UpdateState.UPDATING, UpdateState.PAUSED)
    return state if is_unfinished and (kind, id) in names_in(service.previous_spec.task) else None


class RetiredVersions:
    """Restores or deletes each retired version when its updates have ended."""

    watches: frozenset[str] = frozenset({"service", "secret", "config"})

    def __init__(self, view: Reader, now: float) -> None:
        """There is nothing to rebuild, since a record changes in the same turn as its services."""

    def wake_at(self) -> float | None:
        return None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Check every record. There are none, except shortly after a rotation."""
        for record in tx.select("resource", "kind", RETIRED_VERSION):
            states = [_update_from(tx.service(id), *_key(record)) for id in record.spec.labels]
            if UpdateState.PAUSED in states:
                _restore(tx, record)
            elif UpdateState.UPDATING not in states:
                tx.delete("resource", record.id, because("version-proved"))

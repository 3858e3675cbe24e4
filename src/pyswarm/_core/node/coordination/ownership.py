"""Decides who owns what a controller's request has written.

Something that several objects use passes to their nearest common owner, or to nobody. It therefore
outlives each of them. :mod:`pyswarm._core.orchestrator.owners` removes what has lost its owner.
"""

from collections.abc import Iterator
from typing import Any

from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.owners import owner_exists
from pyswarm._core.store import Reader, Transaction
from pyswarm._core.store.indexes import OWNABLE_KINDS
from pyswarm.errors import NotFound
from pyswarm.model import GlobalJob, ReplicatedJob, Resource, replace
from pyswarm.model.encoding.format_gates import OBJECTS_FORMAT
from pyswarm.model.requests import CreateService, RequestScope
from pyswarm.model.settings.code import has_code


def adopt(tx: Transaction, mark: int, scope: RequestScope) -> None:
    """Give the scope's owner everything that a request has created since ``mark``. A rotated secret
    or config keeps the owner of the version that it replaces. Of a finalizer's work, only jobs are
    owned, since a finished job would keep the next object of that name from running its own.

    Raises ``NotFound`` if the request has created something and the owner is gone.
    """
    owner, is_finalizer = scope.owner, _is_finalizer(tx, scope)
    for kind, old, new, because in tx.changes_since(mark):
        if old is None and kind in OWNABLE_KINDS and (created := tx.get(kind, new.id)) is not None:
            if getattr(created, "predecessors", None) is not None:
                continue
            if kind == "config" and has_code(created.spec):
                continue  # services of other owners may have the same code
            if is_finalizer and not getattr(created, "job_status", None):
                continue
            if not owner_exists(tx, owner):
                raise NotFound(
                    f"the object that would own {kind} {created.spec.name} was removed",
                    hint="if the owner is a lease, it was released or has expired",
                )
            tx.change(created, because, owner=owner)


def _is_finalizer(view: Reader, scope: RequestScope) -> bool:
    """A finalizer may also create things for another owner, such as a lease."""
    owner: Resource | None = view.get("resource", scope.owner) if scope.is_finalizer else None
    return owner is not None and owner.pending_delete


def scope_in_format_12(view: Reader, scope: RequestScope, request: Any) -> RequestScope:
    """Return a scope for a leader that would remove a finalizer's work with its object. Such a
    request names that owner only if it creates a job."""
    creates_job = any(
        isinstance(step, CreateService) and isinstance(step.spec.mode, ReplicatedJob | GlobalJob)
        for step in getattr(request, "steps", (request,))
    )
    owner = "" if _is_finalizer(view, scope) and not creates_job else scope.owner
    return replace(scope, owner=owner, is_finalizer=False)


def note_write(tx: Transaction, kind: str, id: str, scope: RequestScope) -> None:
    """Keep what an object writes from being removed with another object of its kind, and keep a
    record that a finalizer writes. A controller of another kind may only be managing the thing, as
    a scheduler does, so its update changes no owner."""
    if kind not in OWNABLE_KINDS or tx.swarm.format < OBJECTS_FORMAT or id == scope.owner:
        return
    written = tx.get(kind, id)
    owner, writer = tx.get("resource", written.owner), tx.get("resource", scope.owner)
    if owner is None or writer is None or owner.spec.kind != writer.spec.kind:
        return
    if owner.id != writer.id:
        share(tx, kind, id, writer.id)
    elif _is_finalizer(tx, scope) and kind == "resource" and _is_record(tx, written):
        tx.change(written, Reason("owner-finalized"), owner="")


def _is_record(view: Reader, resource: Resource) -> bool:
    """Return whether an object is only data. Otherwise it is a part that is being shut down."""
    has_parts = any(view.select(kind, "owner", resource.id) for kind in OWNABLE_KINDS)
    return not (has_parts or view.by_name("extension", resource.spec.kind).has_finalizer)


def share(tx: Transaction, kind: str, id: str, user: str) -> None:
    """Let something outlive both its owner and the object with the id ``user``."""
    thing: Any = tx.get(kind, id) if kind in OWNABLE_KINDS else None
    if thing is None or tx.get("resource", thing.owner) is None:
        return
    users = [*_lineage(tx, user)]
    if users and id not in users:
        common = next((one for one in _lineage(tx, thing.owner) if one in users), "")
        tx.change(thing, Reason("owner-shared"), owner=common)


def outlives(view: Reader, kind: str, id: str, user: str) -> bool:
    """Return whether something exists, and no other object's removal takes it from ``user``."""
    if (thing := view.get(kind, id)) is None:
        return False
    if not thing.owner or view.get("lock", thing.owner) is not None:
        return True
    return any(one in (id, thing.owner) for one in _lineage(view, user))


def _lineage(view: Reader, id: str) -> Iterator[str]:
    """Yield the id of an object, and those of the objects that own it, from the nearest."""
    seen: set[str] = set()  # inheritance can make a cycle of owners
    while id not in seen and (resource := view.get("resource", id)) is not None:
        seen.add(id)
        yield id
        id = resource.owner

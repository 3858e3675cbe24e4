"""The request handlers for objects of the kinds that an application defines.

An object is a ``Resource`` named ``Kind/name``, which makes names unique within a kind. The kind is
an ``Extension``, registered with its first object. Specs and statuses are JSON that managers store
without reading it, so managers need none of the application's classes.

Updates are checked against an object's ``generation`` rather than its version, so that a status
that a controller has written meanwhile causes no conflict.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from pyswarm.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
)
from pyswarm.machine import Reason
from pyswarm.model import Extension, ExtensionSpec, Resource, ResourceSpec, replace
from pyswarm.model.limits import NAME_CHARACTERS, OBJECT_BYTES, STATUS_BYTES, check_spec
from pyswarm.model.requests import (
    CreateObject,
    RecordOutcomes,
    RemoveObject,
    SetFinalizer,
    UpdateObject,
)
from pyswarm.node.lookup import free_id
from pyswarm.orchestrator.owners import discard, owner_exists
from pyswarm.store import Reader, Transaction
from pyswarm.store.indexes import OWNABLE_KINDS

if TYPE_CHECKING:  # clients use this module's checks, and must not load the scheduler
    from pyswarm.node.context import Context

RESERVED_PREFIX = "pyswarm."  # the prefix of the kinds that pyswarm itself stores as resources
_KIND = re.compile(r"\w[\w.-]{0,63}")


def stored_name(kind: str, name: str) -> str:
    """Return the name of the resource that holds an object."""
    return f"{kind}/{name}"


def object_name(resource: Resource) -> str:
    """Return the name of an object within its kind."""
    return resource.spec.name.partition("/")[2]


def find_object(view: Reader, kind: str, name: str) -> Resource | None:
    """Return the object of this kind with this name, ignoring the case of the name."""
    resource: Resource | None = view.by_name("resource", stored_name(kind, name))
    return resource if resource is not None and resource.spec.kind == kind else None


def objects_of(view: Reader, kind: str) -> list[Resource]:
    """Return the objects of a kind, in order of creation."""
    return view.select("resource", "kind", kind)


def check_kind(kind: str) -> None:
    """Raise ``InvalidArgument`` unless an application may use this name for a kind."""
    if not isinstance(kind, str) or not _KIND.fullmatch(kind):
        raise InvalidArgument(
            f"invalid name of a kind: {kind!r}",
            hint="use 1 to 64 letters, digits, '_', '.' and '-'",
        )
    if kind.lower().startswith(RESERVED_PREFIX):
        raise InvalidArgument(
            f"kinds that begin with '{RESERVED_PREFIX}' are reserved", hint="choose another name"
        )


def create_object(tx: Transaction, request: CreateObject, context: Context) -> Resource:
    """Create an object, and register its kind if that is new."""
    kind, name = request.kind, request.name
    NAME_CHARACTERS.check(len(name))
    if not name or not name.isprintable():
        raise InvalidArgument(
            f"invalid name of an object: {name!r}", hint="use one or more printable characters"
        )
    _register(tx, kind, context)
    if (existing := find_object(tx, kind, name)) is not None:
        hint = "it is being removed; wait for its finalizer" if existing.pending_delete else ""
        raise AlreadyExists(f"{kind} {name} already exists", hint=hint)
    spec = _checked_spec(
        ResourceSpec(stored_name(kind, name), kind, request.payload, request.labels)
    )
    resource = Resource(free_id(tx, "resource", context.rng), spec, generation=1)
    return tx.create(resource, Reason("create-object", (spec.name,)))


def update_object(tx: Transaction, request: UpdateObject, context: Context) -> Resource:
    """Replace the spec and labels of an object. An update that changes nothing writes nothing."""
    current = _get_at_generation(tx, request.id, request.generation)
    if current.pending_delete:
        raise FailedPrecondition(
            f"{current.spec.kind} {object_name(current)} is being removed",
            hint="wait for its finalizer, then create it again",
        )
    spec = _checked_spec(
        replace(current.spec, payload=request.payload, labels=request.labels), current.spec
    )
    if spec == current.spec:
        return current
    because = Reason("update-object", (spec.name,))
    return tx.change(current, because, spec=spec, generation=current.generation + 1)


def remove_object(tx: Transaction, request: RemoveObject, context: Context) -> None:
    """Remove an object, or mark it for its finalizer."""
    current = _get_at_generation(tx, request.id, request.generation)
    discard(tx, current, Reason("remove-object", (current.spec.name,)), force=request.force)


def set_finalizer(tx: Transaction, request: SetFinalizer, context: Context) -> None:
    """Record whether removed objects of a kind wait for their controller."""
    extension = _register(tx, request.kind, context)
    because = Reason("set-finalizer", (request.kind,))
    tx.update(replace(extension, has_finalizer=request.enabled), because)


def record_outcomes(tx: Transaction, request: RecordOutcomes, context: Context) -> None:
    """Store what a controller reports. Objects that were removed meanwhile are skipped."""
    for id, seconds in request.running:
        if (current := tx.get("resource", id)) is not None:
            because = Reason("reconcile-slow", (f"{seconds:.0f}",))
            tx.change(current, because, running_since=tx.now - seconds)
    for id, observed_generation, status, error in request.outcomes:
        STATUS_BYTES.check(len(status))
        if (current := tx.get("resource", id)) is not None:
            because = Reason("reconcile-failed", (error,)) if error else Reason("reconciled")
            tx.change(
                current,
                because,
                observed_generation=observed_generation,
                status=status,
                error=error,
                running_since=0.0,
            )


def adopt(tx: Transaction, mark: int, owner: str) -> None:
    """Make the object with the id ``owner`` the owner of everything that a request has created
    since ``mark``.

    Raises ``NotFound`` if the request has created something and the owner is gone.
    """
    for kind, old, new, because in tx.changes_since(mark):
        if old is None and kind in OWNABLE_KINDS and (created := tx.get(kind, new.id)) is not None:
            if not owner_exists(tx, owner):
                raise NotFound(f"the object that would own {kind} {created.spec.name} was removed")
            tx.change(created, because, owner=owner)


def _register(tx: Transaction, kind: str, context: Context) -> Extension:
    check_kind(kind)
    extension: Extension | None = tx.by_name("extension", kind)
    if extension is None:
        new_extension = Extension(free_id(tx, "extension", context.rng), ExtensionSpec(kind))
        return tx.create(new_extension, Reason("create-extension", (kind,)))
    if extension.spec.name != kind:
        raise AlreadyExists(
            f"the kinds {kind} and {extension.spec.name} differ only in case",
            hint="choose another name for the kind",
        )
    return extension


def _checked_spec(spec: ResourceSpec, stored: ResourceSpec | None = None) -> ResourceSpec:
    OBJECT_BYTES.check(len(spec.payload))
    if spec.labels:
        check_spec(spec, stored)
    return spec


def _get_at_generation(tx: Transaction, id: str, generation: int) -> Resource:
    """Return an object if it has this generation; a generation of 0 matches any."""
    current: Resource | None = tx.get("resource", id)
    if current is None:
        raise NotFound(f"object {id} not found", hint="it was removed")
    check_kind(current.spec.kind)
    if generation and generation != current.generation:
        raise OutOfSequence(
            f"{current.spec.kind} {object_name(current)} was changed by another writer",
            hint="read the object again and repeat the change",
        )
    return current

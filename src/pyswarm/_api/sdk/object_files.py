"""Reads objects from JSON or YAML files, and writes them without the application's classes.

A file has the form in which ``ObjectHandle.to_dict`` returns objects, so an object can be printed,
edited and applied again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import attrs

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import Backend
from pyswarm._api.sdk.handles import retry_on_conflict
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm._api.sdk.objects import (
    APPLY_ATTEMPTS,
    checked_name,
    optional_arguments,
    requested_ttl,
    warn_about_spelling,
)
from pyswarm._api.sdk.transactions import TransactionRequests, Write
from pyswarm._base.document import Place, ScalarNode, read_documents
from pyswarm._base.document.place import check_not_octal
from pyswarm.errors import AlreadyExists, InvalidArgument, OutOfSequence
from pyswarm.model import Resource
from pyswarm.model.converters import dumps
from pyswarm.model.object_codec import TYPES_KEY, plain_json
from pyswarm.model.requests import PERMANENT
from pyswarm.model.value import INT_MAX

OUTPUT_FIELDS = (
    *("id", "status", "error", "running_since", "created_at", "updated_at", "updated_by"),
    *("version", "generation", "observed_generation", "pending_delete", "owner", "expires_at"),
)
"""The fields that the swarm sets. A file may have them, but they are not written."""


@attrs.frozen
class ObjectDocument:
    """One object of a file. Without ``labels``, ``class_version`` or ``ttl``, the stored ones are
    kept."""

    kind: str
    name: str
    spec: Mapping[str, Any]
    labels: Mapping[str, str] | None = None
    class_version: int | None = None
    ttl: float = 0.0
    """As in ``UpdateObject``."""


def parse_objects(text: bytes, file: str) -> list[ObjectDocument]:
    """Return the objects of a file, which may have several documents, each an object or a list of
    objects. Raises ``InvalidArgument``."""
    places: list[Place] = []
    for node in read_documents(text, file):
        place = Place(node, file)
        places += place.items() if isinstance(node, list) else [place]
    if not places:
        raise InvalidArgument(f"{file} has no objects", hint="give kind, name and spec for each")
    return [_document(place) for place in places]


def _document(place: Place) -> ObjectDocument:
    readers = {
        "kind": lambda at: at.parse(_checked_kind),
        "name": lambda at: at.parse(lambda _: checked_name(at.text())),
        "spec": _spec,
        "labels": Place.labels,
        "class_version": _class_version,
        "ttl": _ttl,
    }
    if isinstance(place.value, Mapping) and "apiVersion" in place.value:
        raise place.refuse(
            "apiVersion belongs to Kubernetes, whose files pyswarm does not read",
            "give kind, name and spec for each object",
        )
    fields: dict[str, Any] = place.fields(readers | dict.fromkeys(OUTPUT_FIELDS, lambda _: None))
    if missing := [name for name in ("kind", "name", "spec") if name not in fields]:
        raise place.refuse(f"the object has no {missing[0]}", "give kind, name and spec for each")
    return ObjectDocument(**{name: fields[name] for name in readers if name in fields})


def _checked_kind(kind: Any) -> str:
    core.objects.check_kind(kind)
    return str(kind)


def _class_version(place: Place) -> int:
    if not (version := place.number(INT_MAX)):
        raise place.wrong("a positive integer")
    return version


def _ttl(place: Place) -> float:
    """Read seconds, a duration or ``never``. A null cannot be used, since it counts as missing."""
    value = _json_data(place)
    return place.parse(lambda _: requested_ttl(None if value == "never" else value))


def _spec(place: Place) -> dict[str, Any]:
    if TYPES_KEY in place.pairs():
        raise place.refuse(f"the key {TYPES_KEY} is reserved", "leave it out")
    spec: dict[str, Any] = _json_data(place)
    return spec


def _json_data(place: Place) -> Any:
    node: Any = place.value
    if isinstance(node, ScalarNode):
        if isinstance(node.value, int):
            check_not_octal(place)
        return node.value
    if isinstance(node, list):
        return [_json_data(item) for item in place.items()]
    return {str(key): _json_data(place.at(key)) for key in node}


async def apply_objects(backend: Backend, documents: Sequence[ObjectDocument]) -> list[str]:
    """Create or replace the objects in one transaction. Return ``"created"``, ``"updated"``,
    ``"renewed"`` or ``"unchanged"`` for each."""
    seen: set[tuple[str, str]] = set()
    for document in documents:
        if (key := (document.kind, document.name.lower())) in seen:
            raise InvalidArgument(
                f"{document.kind} {document.name} is given twice", hint="remove one of the two"
            )
        seen.add(key)

    async def attempt() -> list[str]:
        find = ObjectRequests(backend)._find_to_write
        found = [(one, await find(one.kind, one.name)) for one in documents]
        planned = [_plan(backend, document, stored) for document, stored in found]
        if writes := [write for _, write in planned if write]:
            await TransactionRequests(backend)._commit(writes)
        for document, stored in found:
            if stored is not None:
                warn_about_spelling(backend, stored, document.name)
        return [result for result, _ in planned]

    return await retry_on_conflict(attempt, (AlreadyExists, OutOfSequence), APPLY_ATTEMPTS)


def _plan(backend: Backend, document: ObjectDocument, stored: Resource | None) -> tuple[str, Write]:
    """Return the result, and the change that makes ``stored`` equal to ``document``, or ()."""
    payload = dumps(document.spec).encode()
    ttl = 0.0 if document.ttl == PERMANENT and not (stored and stored.ttl) else document.ttl
    if stored is None:
        optional = optional_arguments(backend, document.class_version or 1, ttl=ttl)
        labels = dict(document.labels or {})
        creation = document.kind, document.name, payload, labels, *optional
        return "created", ("create", "object", *creation)
    current = stored.spec
    if payload == dumps(plain_json(current.payload)).encode():
        payload = current.payload  # this keeps its type tags
    labels = dict(current.labels if document.labels is None else document.labels)
    wanted = document.class_version or current.class_version
    is_same = (payload, labels, wanted) == (current.payload, current.labels, current.class_version)
    if is_same and not (stored.pending_delete or stored.ttl or ttl):
        return "unchanged", ()
    optional = optional_arguments(backend, wanted, current.class_version, ttl)
    write = "update", "object", stored.id, stored.generation, payload, labels, *optional
    return "renewed" if is_same and ttl != PERMANENT else "updated", write

"""Reads objects from JSON or YAML files, and writes them without the application's classes.

A file has the form in which ``ObjectHandle.to_dict`` returns objects, so an object can be printed,
edited and applied again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

import attrs

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import Backend
from pyswarm._api.sdk.data.object_arguments import (
    KEEP,
    NEVER,
    UNCHANGED,
    Expiry,
    affects_expiry,
    checked_name,
    creation_arguments,
    requested_expiry,
    update_arguments,
    warn_about_spelling,
)
from pyswarm._api.sdk.data.objects import APPLY_ATTEMPTS
from pyswarm._api.sdk.data.transactions import TransactionRequests, Write
from pyswarm._api.sdk.handles import retry_on_conflict
from pyswarm._api.sdk.object_requests import ObjectRequests, case_option
from pyswarm._base.document import Place, ScalarNode, read_documents
from pyswarm._base.document.place import check_not_octal
from pyswarm.errors import AlreadyExists, InvalidArgument, NotFound, OutOfSequence, PermissionDenied
from pyswarm.model import Resource
from pyswarm.model.converters import dumps
from pyswarm.model.object_codec import TYPES_KEY, plain_json
from pyswarm.model.object_names import KEYS_FORMAT, name_key, shown_name
from pyswarm.model.value import INT_MAX

OUTPUT_FIELDS = (
    *("id", "status", "error", "running_since", "created_at", "updated_at", "updated_by"),
    *("version", "generation", "observed_generation", "pending_delete", "owner"),
)
"""The fields that the swarm sets. A file may have them, but they are not written."""


@attrs.frozen
class ObjectDocument:
    """One object of a file. Without ``labels``, ``class_version`` or ``expiry``, the stored ones
    are kept."""

    kind: str
    name: str
    spec: Mapping[str, Any]
    labels: Mapping[str, str] | None = None
    class_version: int | None = None
    expiry: Expiry = UNCHANGED
    case_sensitive: bool | None = None
    """None stands for the rule of the stored kind."""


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
        "name": Place.text,
        "spec": _spec,
        "labels": Place.labels,
        "class_version": _class_version,
        "ttl": _ttl,
        "expires_at": _deadline,
        "case_sensitive": _flag,
    }
    if isinstance(place.value, Mapping) and "apiVersion" in place.value:
        raise place.refuse(
            "apiVersion belongs to Kubernetes, whose files pyswarm does not read",
            "give kind, name and spec for each object",
        )
    fields: dict[str, Any] = place.fields(readers | dict.fromkeys(OUTPUT_FIELDS, lambda _: None))
    if missing := [name for name in ("kind", "name", "spec") if name not in fields]:
        raise place.refuse(f"the object has no {missing[0]}", "give kind, name and spec for each")
    ttl, deadline = fields.pop("ttl", None), fields.pop("expires_at", None)
    # A printed object with a ttl also has an `expires_at`, which follows from the ttl.
    given = {name: fields[name] for name in readers if name in fields}
    return ObjectDocument(**given, expiry=ttl or deadline or UNCHANGED)


def _checked_kind(kind: Any) -> str:
    core.objects.check_kind(kind)
    return str(kind)


def _class_version(place: Place) -> int:
    if not (version := place.number(INT_MAX)):
        raise place.wrong("a positive integer")
    return version


def _ttl(place: Place) -> Expiry:
    """Read seconds, a duration or ``never``. A null cannot be used, since it counts as missing."""
    value = _json_data(place)
    return place.parse(lambda _: requested_expiry(None if value == "never" else value, KEEP))


def _deadline(place: Place) -> Expiry:
    """Read seconds since the Unix epoch, or a time in the format of ISO 8601."""
    value = _json_data(place)
    with suppress(TypeError, ValueError):
        value = datetime.fromisoformat(value)
    return place.parse(lambda _: requested_expiry(KEEP, value))


def _flag(place: Place) -> bool:
    if not isinstance(value := _json_data(place), bool):
        raise place.wrong("true or false")
    return value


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


async def is_case_sensitive(backend: Backend, kind: str, stale: bool = False) -> bool:
    """Return the rule of a stored kind, for a caller that does not have its class."""
    if backend.peer_format >= KEYS_FORMAT:
        with suppress(PermissionDenied):  # the caller's next request names the grant that it needs
            return await ObjectRequests(backend)._is_case_sensitive(kind, stale)
    return False


async def remove_named(backend: Backend, kind: str, name: str, force: bool) -> None:
    """Remove an object, even one that reads hide while it waits for its finalizer."""
    requests, exact = ObjectRequests(backend), await is_case_sensitive(backend, kind)
    if (
        found := await requests._find(kind, checked_name(name, exact), **case_option(exact))
    ) is None:
        raise NotFound(f"{kind} {shown_name(name)} not found")
    await requests._remove(found.id, force)


async def _with_rules(
    backend: Backend, documents: Sequence[ObjectDocument]
) -> list[ObjectDocument]:
    """Give each document the rule of its kind, and the name that follows from that rule."""
    rules = {one.kind: one.case_sensitive for one in documents if one.case_sensitive is not None}
    completed = []
    for one in documents:
        if one.kind not in rules:
            rules[one.kind] = await is_case_sensitive(backend, one.kind)
        rule = rules[one.kind] if one.case_sensitive is None else one.case_sensitive
        warn_about_spelling(backend, one.kind, name := checked_name(one.name, rule), one.name)
        completed.append(attrs.evolve(one, name=name, case_sensitive=rule))
    return completed


async def apply_objects(backend: Backend, documents: Sequence[ObjectDocument]) -> list[str]:
    """Create or replace the objects in one transaction. Return ``"created"``, ``"updated"``,
    ``"renewed"`` or ``"unchanged"`` for each."""
    documents = await _with_rules(backend, documents)
    seen: set[tuple[str, str]] = set()
    for document in documents:
        key = document.kind, name_key(document.name, bool(document.case_sensitive))
        if key in seen:
            raise InvalidArgument(
                f"{document.kind} {shown_name(document.name)} is given twice",
                hint="remove one of the two",
            )
        seen.add(key)

    async def attempt() -> list[str]:
        find = ObjectRequests(backend)._find_to_write
        found = [
            (one, await find(one.kind, one.name, bool(one.case_sensitive))) for one in documents
        ]
        planned = [_plan(backend, document, stored) for document, stored in found]
        if writes := [write for _, write in planned if write]:
            await TransactionRequests(backend)._commit(writes)
        for document, stored in found:
            if stored is not None:
                name = core.objects.object_name(stored)
                warn_about_spelling(backend, document.kind, name, document.name)
        return [result for result, _ in planned]

    return await retry_on_conflict(attempt, (AlreadyExists, OutOfSequence), APPLY_ATTEMPTS)


def _plan(backend: Backend, document: ObjectDocument, stored: Resource | None) -> tuple[str, Write]:
    """Return the result, and the change that makes ``stored`` equal to ``document``, or ()."""
    payload = dumps(document.spec).encode()
    expiry, version = document.expiry, document.class_version or 1
    if stored is None:
        optional = creation_arguments(backend, version, expiry, bool(document.case_sensitive))
        labels = dict(document.labels or {})
        creation = document.kind, document.name, payload, labels, *optional
        return "created", ("create", "object", *creation)
    # The `expires_at` that was printed for an object with a ttl is not a new deadline.
    if not affects_expiry(expiry, stored) or 0 < expiry.deadline == stored.expires_at:
        expiry = UNCHANGED
    current = stored.spec
    if payload == dumps(plain_json(current.payload)).encode():
        payload = current.payload  # this keeps its type tags
    labels = dict(current.labels if document.labels is None else document.labels)
    wanted = document.class_version or current.class_version
    is_same = (payload, labels, wanted) == (current.payload, current.labels, current.class_version)
    if is_same and not (stored.pending_delete or affects_expiry(expiry, stored)):
        return "unchanged", ()
    optional = update_arguments(backend, wanted, expiry, stored)
    write = "update", "object", stored.id, stored.generation, payload, labels, *optional
    return "renewed" if is_same and expiry != NEVER else "updated", write

"""Keeps a rotated secret or config in use when a deployment names an earlier version.

A rotation replaces ``key`` by ``key_v2``, but controllers, scripts and stack files still refer to
``key``. The new version therefore records its predecessors, so that their names resolve to it.
Only such records make two objects versions of each other: ``token`` and ``token_v2`` may well be
unrelated.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import attrs

from pyswarm._core.store import Reader
from pyswarm.errors import AlreadyExists
from pyswarm.model import Config, Predecessors, Secret, Service, ServiceSpec
from pyswarm.model.keywords.change import REFERENCE_REMOVALS, edit_items
from pyswarm.model.rules.limits import recorded_names
from pyswarm.model.settings.references import (
    Reference,
    ReferenceParts,
    names_in,
    reference_parts,
    references,
    version_stem,
    with_id_and_name,
    with_references,
)
from pyswarm.secretstore.rules import version_of

DIGESTS_MAX = 16
"""How many replaced payloads a version remembers: the first, which a stack file is most likely to
have, and the latest."""

Payload = Secret | Config


def first_name(payload: Payload) -> str:
    """Return the name of the first version, in lower case, which all versions have in common."""
    recorded = payload.predecessors.first_name if payload.predecessors else payload.version_of
    return (recorded or payload.spec.name).lower()


def lacks_record(payload: Payload) -> bool:
    """Return whether this may be a later version that Docker or an early release has stored, which
    record nothing about the earlier versions."""
    return not (payload.has_recorded_origin or payload.predecessors or payload.version_of)


def similarly_named(view: Reader, kind: str, name: str) -> list[Payload]:
    """Return the objects that have a name which a version of ``name`` could have, highest number
    first."""
    base, first = version_of(name.lower())
    numbered = [(version_of(obj.spec.name.lower()), obj) for obj in view.all(kind)]
    stem = version_stem(base)
    found = [obj for (other, n), obj in numbered if version_stem(other) == stem and n >= first]
    return sorted(found, key=_number, reverse=True)


def later_versions(view: Reader, kind: str, old: Payload) -> list[Payload]:
    """Return the versions after ``old``, latest first."""
    names = {first_name(old), old.spec.name.lower()}
    return [
        other
        for other in similarly_named(view, kind, old.spec.name)
        if other.id != old.id
        and (
            first_name(other) == first_name(old)
            or (lacks_record(other) and has_replaced(view, kind, other, names))
        )
    ]


def mounts_of(view: Reader, kind: str, service: Service) -> list[ReferenceParts]:
    """Return the secrets or configs that a service has, or had in its previous spec or a task."""
    specs = [spec.task for spec in (service.spec, service.previous_spec) if spec is not None]
    specs += [task.spec for task in view.tasks_of_service(service.id)]
    mounts = (reference_parts(reference) for spec in specs for reference in references(spec))
    return [parts for parts in dict.fromkeys(mounts) if parts.kind == kind]


def has_replaced(view: Reader, kind: str, new: Payload, names: Collection[str]) -> bool:
    """Return whether a service has ``new`` in the place of an object with one of these lower-case
    names: in a file of that name, or in a file that an earlier spec has filled from that object.
    This is the only trace of a rotation that left no record."""
    for service in view.services_using(kind, new.id):
        files = {
            parts.file
            for parts in mounts_of(view, kind, service)
            if parts.id != new.id and parts.name.lower() in names
        }
        for parts in map(reference_parts, references(service.spec.task)):
            if parts.id == new.id and (parts.file in files or parts.file.lower() in names):
                return True
    return False


def predecessors_of(view: Reader, kind: str, replaced: Sequence[Payload]) -> Predecessors:
    """Return the record for a new version that replaces these versions, given oldest first."""
    oldest = replaced[0]
    earlier = oldest.predecessors or Predecessors(oldest.version_of or oldest.spec.name)
    added = [version.payload.digest for version in replaced if version.payload is not None]
    digests = [*dict.fromkeys([*earlier.digests, *added])]
    kept = (*digests[:1], *digests[1:][1 - DIGESTS_MAX :])
    names = [earlier.first_name, *earlier.names]
    if oldest.predecessors and not earlier.names:
        base, first = version_of(earlier.first_name)
        between = range(first + 1, _number(oldest))  # this is long if a number is a date
        possible = [f"{base}_v{number}" for number in (*between[:100], *between[-100:])]
        unrelated = {
            name
            for other in similarly_named(view, kind, earlier.first_name)
            if first_name(other) != first_name(oldest)
            for name in (first_name(other), other.spec.name.lower())
        }
        names += [name for name in possible if name.lower() not in unrelated]
    names += [version.spec.name for version in replaced]
    return Predecessors(earlier.first_name, kept, recorded_names(names))


def rotated_versions(view: Reader, kind: str, name: str) -> list[Any]:
    """Return the rotated versions of the secret or config called ``name``, latest first."""
    base, number = version_of(name.lower())
    later = [
        one for one in view.select(kind, "rotated", version_stem(base)) if number < _number(one)
    ]
    exact = view.by_name(kind, name)
    first = name.lower() if exact is None else first_name(exact)
    if exact is not None or any(first_name(one) == first for one in later):
        later = [one for one in later if first_name(one) == first]
    else:  # it may be the name of a version in between
        later = [one for one in later if _had_name(one.predecessors, name)]
    return sorted(later, key=_number, reverse=True)


def _had_name(predecessors: Predecessors, name: str) -> bool:
    if predecessors.names:
        return name.lower() in map(str.lower, predecessors.names)
    return version_of(predecessors.first_name.lower())[1] < version_of(name.lower())[1]


def _number(version: Payload) -> int:
    return version_of(version.spec.name)[1]


def current_version(view: Reader, kind: str, versions: Sequence[Payload]) -> Payload | None:
    """Return the latest of ``versions`` (latest first) that is in use, or else the latest. A
    version whose rollout was rolled back is not in use, so other services do not get it."""
    used = (version for version in versions if view.services_using(kind, version.id))
    return next(used, versions[0] if versions else None)


def by_name(view: Reader, kind: str, name: str) -> Any:
    """Return the object with this name. If a rotation has removed it, return its current
    version."""
    found = view.by_name(kind, name)
    if found is None and kind in ("secret", "config"):
        return current_version(view, kind, rotated_versions(view, kind, name))
    return found


def check_not_rotated(view: Reader, kind: str, name: str) -> None:
    """Raise ``AlreadyExists`` if the name of a new secret or config stands for a rotated one."""
    if not view.by_name(kind, name) and (rotated := by_name(view, kind, name)):
        raise AlreadyExists(
            f"{kind} {name} already exists, and was rotated to {rotated.spec.name}",
            hint=f"rotate it again to change its content, or remove {rotated.spec.name} first",
        )


def with_current_versions(
    view: Reader, spec: ServiceSpec, current: ServiceSpec | None
) -> ServiceSpec:
    """Return ``spec`` with the current version of each secret and config that it refers to only by
    name. A service keeps the version that it has in ``current``, because only a rotation may change
    it."""
    named = {(parts.kind, parts.name) for parts in map(reference_parts, references(spec.task))}

    def change(reference: Reference) -> Any:
        kind, id, name, _ = reference_parts(reference)
        if id or not (versions := rotated_versions(view, kind, name)):
            return reference
        if (exact := view.by_name(kind, name)) is not None:
            # A spec that names two versions wants both, as a server that accepts either key does.
            versions = [*(one for one in versions if (kind, one.spec.name) not in named), exact]
        version = _mounted(current, reference, versions) or current_version(view, kind, versions)
        return _referring_to(reference, version)

    return attrs.evolve(spec, task=with_references(spec.task, change))


def with_surviving_versions(view: Reader, spec: ServiceSpec) -> ServiceSpec:
    """Return an earlier spec with the current versions of what rotations have removed since."""

    def change(reference: Reference) -> Any:
        kind, id, name, _ = reference_parts(reference)
        later = [] if view.get(kind, id) else rotated_versions(view, kind, name)
        return _referring_to(reference, current_version(view, kind, later))

    return attrs.evolve(spec, task=with_references(spec.task, change))


def with_current_removals(
    view: Reader, changes: Mapping[str, Any], current: ServiceSpec
) -> Mapping[str, Any]:
    """Return the keywords of an update, with the versions that ``current`` has in place of the
    names of rotated secrets and configs in the remove options."""
    used = names_in(current.task)

    def change(item: object, reference: Reference | None) -> object:
        if reference is None:
            return item
        kind, id, name, _ = reference_parts(reference)
        if id or ((exact := view.by_name(kind, name)) and (kind, exact.id) in used):
            return item
        for version in rotated_versions(view, kind, name):
            if (kind, version.id) in used:
                return attrs.evolve(reference, **{f"{kind}_name": version.spec.name})
        return item

    removals = {
        key: [change(item, parse(item)) for item in edit_items(key, changes[key])]
        for key, parse in REFERENCE_REMOVALS.items()
        if key in changes
    }
    return {**changes, **removals}


def without_reverted_rotations(
    view: Reader, spec: ServiceSpec, current: ServiceSpec
) -> ServiceSpec:
    """Return ``spec`` with the rotated versions that ``current`` has, in place of any earlier
    versions for the same files."""

    def change(reference: Reference) -> Any:
        kind, _, name, _ = reference_parts(reference)
        later = rotated_versions(view, kind, name)
        return _referring_to(reference, _mounted(current, reference, later))

    return attrs.evolve(spec, task=with_references(spec.task, change))


def _mounted(
    spec: ServiceSpec | None, reference: Reference, versions: Sequence[Payload]
) -> Payload | None:
    """Return the version that ``spec`` mounts at the target of ``reference``, if it is in
    ``versions``."""
    kind, _, _, file = reference_parts(reference)
    mounted = map(reference_parts, references(spec.task)) if spec is not None else ()
    ids = [parts.id for parts in mounted if (parts.kind, parts.file) == (kind, file)]
    return next((version for version in versions if version.id in ids), None)


def _referring_to(reference: Reference, version: Payload | None) -> Any:
    return with_id_and_name(reference, version.id, version.spec.name) if version else reference

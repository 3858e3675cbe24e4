"""The request handlers for secrets and configs. A payload is encrypted before it arrives, and never
decrypted here.

The runtime checks a payload's size before encrypting it; names, duplicates and uses are checked
here.
"""

from typing import Any

from pyswarm._base.machine import Reason
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.handlers.lookup import check_version
from pyswarm._core.node.handlers.rotations import check_not_rotated, predecessors_of
from pyswarm._core.orchestrator.code import needed_parts
from pyswarm._core.orchestrator.retired import retire
from pyswarm._core.store import Transaction
from pyswarm._core.store.reader import free_id
from pyswarm.errors import AlreadyExists, InvalidArgument, NotFound
from pyswarm.model import Config, Secret, SecretSpec, replace
from pyswarm.model.requests import (
    CreateConfig,
    CreateSecret,
    RemoveConfig,
    RemoveSecret,
    UpdateConfigMetadata,
    UpdateSecret,
)
from pyswarm.model.settings.code import has_code
from pyswarm.secretstore import Kind
from pyswarm.secretstore.rules import (
    already_exists_error,
    check_name,
    check_payload_size,
    in_use_error,
)


def create_payload(
    tx: Transaction, request: CreateSecret | CreateConfig, context: Context
) -> Secret | Config:
    """Create a secret or config. A secret that a driver provides has no stored payload."""
    kind: Kind = "secret" if isinstance(request, CreateSecret) else "config"
    spec = request.spec
    check_name(spec.name)
    driver = getattr(spec, "driver", None)
    if driver is None:
        check_payload_size(kind, request.payload.length if request.payload else 0)
    cls: Any = Secret if isinstance(spec, SecretSpec) else Config
    id = free_id(tx, kind, context.rng)
    created: Secret | Config = cls(
        id, spec, request.payload, tx.version, tx.now, tx.now, version_of=request.version_of
    )
    created = replace(created, has_recorded_origin=True)
    if request.replaces:
        replaced = [tx.need(kind, replaced_id) for replaced_id in request.replaces]
        if has_code(replaced[0].spec):
            raise InvalidArgument(
                f"config {replaced[0].spec.name} holds code, so it cannot be rotated",
                hint="update the service with the new code",
            )
        created = replace(
            created,
            predecessors=predecessors_of(tx, kind, replaced),
            owner=replaced[0].owner,
            has_recorded_origin=replaced[0].has_recorded_origin,
        )
    else:
        check_not_rotated(tx, kind, spec.name)
    try:
        return tx.create(created, Reason(f"create-{kind}", (spec.name,)))
    except AlreadyExists:  # the conflict is in the name, since the id is new
        raise already_exists_error(kind, spec.name) from None


def update_payload(
    tx: Transaction, request: UpdateSecret | UpdateConfigMetadata, context: Context
) -> Secret | Config:
    """Update the labels of a secret or config, or swap names between two versions of it."""
    kind: Kind = "secret" if isinstance(request, UpdateSecret) else "config"
    obj: Secret | Config = tx.need(kind, request.id)
    spec = replace(obj.spec, labels=request.labels)
    changed = replace(obj, spec=spec)
    if request.is_deployed and obj.predecessors is not None:
        changed = replace(changed, predecessors=replace(obj.predecessors, digests=()))
    because = Reason(f"update-{kind}", (spec.name,))
    if request.name and request.name != spec.name:
        check_version(obj.version, request.version)
        return _swap_names(tx, kind, changed, request.name, because)
    return tx.update(changed, because, expect=request.version)


def _swap_names(
    tx: Transaction, kind: Kind, version: Secret | Config, name: str, because: Reason
) -> Secret | Config:
    """Rename the secret or config ``version`` to ``name``, the base name of which it is a version.
    The object that currently has that name gets the old name of ``version``."""
    if version.version_of.lower() != name.lower():
        raise InvalidArgument("only updates to Labels are allowed")
    holder = tx.by_name(kind, name)
    if holder is not None:  # names must stay unique, so the holder's name is cleared first
        tx.update(replace(holder, spec=replace(holder.spec, name="")), because)
    spec: Any = replace(version.spec, name=name)
    written: Secret | Config = tx.update(replace(version, spec=spec, version_of=""), because)
    if holder is not None:
        spec = replace(holder.spec, name=version.spec.name)
        tx.update(replace(holder, spec=spec, version_of=name), because)
    return written


def remove_payload(tx: Transaction, request: RemoveSecret | RemoveConfig, context: Context) -> None:
    """Delete a secret or config. Refused while a service's current spec refers to it."""
    kind: Kind = "secret" if isinstance(request, RemoveSecret) else "config"
    id = request.id
    if not id:
        raise InvalidArgument(f"{kind} ID must be provided")
    obj = tx.get(kind, id)
    if obj is None:
        raise NotFound(f"could not find {kind} {id}")
    users = [service.spec.name for service in tx.services_using(kind, id)]
    if users:
        raise in_use_error(kind, obj.spec.name, users)
    if has_code(obj.spec) and obj.spec.name in needed_parts(tx):
        raise InvalidArgument(
            f"config {obj.spec.name} holds code that a rollback or an unfinished task needs",
            hint="the swarm removes it by itself once it is unused",
        )
    tx.delete(kind, id, Reason(f"remove-{kind}", (obj.spec.name,)))
    if request.is_rotated:
        retire(tx, kind, obj, context.rng)

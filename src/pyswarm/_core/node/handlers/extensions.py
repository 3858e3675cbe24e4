"""The request handlers for extensions (kinds of custom objects) and resources (their instances)."""

from pyswarm._base.machine import Reason
from pyswarm._core.node.base.context import Context
from pyswarm._core.store import Transaction
from pyswarm._core.store.reader import free_id
from pyswarm.errors import AlreadyExists, InvalidArgument, NotFound, OutOfSequence
from pyswarm.model import Extension, Resource, replace
from pyswarm.model.requests import (
    CreateExtension,
    CreateResource,
    RemoveExtension,
    RemoveResource,
    UpdateResource,
)
from pyswarm.model.rules.validate import validate_name

RESOURCES_NAMED_MAX = 10
"""How many resources an error names: Swarm's own limit, which keeps the message readable."""


def create_extension(tx: Transaction, request: CreateExtension, context: Context) -> Extension:
    """Create an extension: a new kind of resource."""
    spec = request.spec
    validate_name("extension", spec.name)
    if tx.by_name("extension", spec.name) is not None:
        raise AlreadyExists(f"extension {spec.name} already exists")
    extension = Extension(id=request.id or free_id(tx, "extension", context.rng), spec=spec)
    return tx.create(extension, Reason("create-extension", (spec.name,)))


def remove_extension(tx: Transaction, request: RemoveExtension, context: Context) -> None:
    """Delete an extension. Raises ``InvalidArgument`` while resources of this kind exist."""
    if not request.id:
        raise InvalidArgument("extension ID must be provided")
    extension: Extension | None = tx.get("extension", request.id)
    if extension is None:
        raise NotFound(f"could not find extension {request.id}")
    name = extension.spec.name
    users = [resource.spec.name for resource in tx.all("resource") if resource.spec.kind == name]
    if users:
        raise InvalidArgument(
            f"extension '{name}' is in use by the following resource(s): "
            + ", ".join(users[:RESOURCES_NAMED_MAX])
        )
    tx.delete("extension", extension.id, Reason("remove-extension", (name,)))


def create_resource(tx: Transaction, request: CreateResource, context: Context) -> Resource:
    """Create a resource of a registered kind."""
    spec = request.spec
    validate_name("resource", spec.name)
    if not spec.kind:
        raise InvalidArgument("Resource must belong to an Extension")
    extension: Extension | None = tx.by_name("extension", spec.kind)
    if extension is None or extension.spec.name != spec.kind:
        raise InvalidArgument(f"Kind {spec.kind} is not registered")
    if tx.by_name("resource", spec.name) is not None:
        raise AlreadyExists(f"A resource with name {spec.name} already exists")
    resource = Resource(id=request.id or free_id(tx, "resource", context.rng), spec=spec)
    return tx.create(resource, Reason("create-resource", (spec.name,)))


def update_resource(tx: Transaction, request: UpdateResource, context: Context) -> Resource:
    """Update the payload and labels of a resource. An outdated version raises ``InvalidArgument``
    here, as in Swarm."""
    if not request.id or not request.version:
        raise InvalidArgument("must include ID and version")
    resource: Resource = tx.need("resource", request.id)
    if request.spec.name != resource.spec.name:
        raise InvalidArgument("cannot change resource name")
    if request.spec.kind != resource.spec.kind:
        raise InvalidArgument("cannot change resource kind")
    try:
        return tx.update(
            replace(resource, spec=request.spec),
            Reason("update-resource", (resource.spec.name,)),
            expect=request.version,
        )
    except OutOfSequence as stale:
        raise InvalidArgument(stale.message, hint=stale.hint) from None


def remove_resource(tx: Transaction, request: RemoveResource, context: Context) -> None:
    """Delete a resource. No check is needed, since no object refers to a resource."""
    if not request.id:
        raise InvalidArgument("resource ID must be provided")
    resource: Resource = tx.need("resource", request.id)
    tx.delete("resource", resource.id, Reason("remove-resource", (resource.spec.name,)))

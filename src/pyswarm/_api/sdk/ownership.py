"""The keyword ``owner``, which ties a new service, secret, config or network to a lease or object.

The owner's id travels in the scope of the request, as it does for the requests of a controller.
"""

from __future__ import annotations

from typing import Any, TypeVar

import attrs

import pyswarm
from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend, require
from pyswarm._base.arguments import check_type
from pyswarm.errors import InvalidArgument

S = TypeVar("S")  # the spec of an object that is an owner


async def prepare_owner(collection: object, arguments: dict[str, Any]) -> None:
    """Replace the owner, which lives in the client's process, by a scope with its id."""
    if arguments.get("owner") is not None:
        arguments["owner"] = core.requests.RequestScope(owner=id_of_owner(arguments["owner"]))


def id_of_owner(owner: object) -> str:
    """Return the id of the lock or object that stands for ``owner``, or "" for None."""
    if owner is None:
        return ""
    if isinstance(owner, core.requests.RequestScope):
        return owner.owner
    if isinstance(owner, pyswarm.ObjectHandle):
        return owner.id
    check_type("owner", owner, pyswarm.Lease, "a lease or the handle of an object")
    assert isinstance(owner, pyswarm.Lease)
    if owner._fence.partition is not None:
        raise InvalidArgument(
            "the lease of a partition cannot be an owner",
            hint="hold a lock within the partition's function, and pass its lease",
        )
    return owner._id


def with_owner(backend: StoreBackend, owner_id: str) -> StoreBackend:
    """Return a backend whose new objects belong to this owner, unless the id is empty."""
    if not owner_id:
        return backend
    require(backend, "owners")
    scope = backend.scope or core.requests.RequestScope()
    return backend.scoped(attrs.evolve(scope, owner=owner_id))

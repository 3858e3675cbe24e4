"""Ties new services, secrets, configs, networks and objects to a lease or object, or to none.

The owner's id travels in the scope of the request, as it does for the requests of a controller.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, TypeVar, cast

import attrs

import pyswarm
from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import Backend, StoreBackend, require
from pyswarm._base.arguments import check_type
from pyswarm.errors import InvalidArgument

if TYPE_CHECKING:
    from pyswarm.model import Resource, Service

S = TypeVar("S")  # the spec of an object that is an owner
A = TypeVar("A", bound=Callable[..., Coroutine[Any, Any, Any]])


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
    return backend.scoped(attrs.evolve(scope, owner=owner_id, is_finalizer=False))


def without_owner(backend: Backend) -> Backend:
    """Return a backend with the same fences, whose new objects belong to nobody."""
    if backend.scope is None or not backend.scope.owner:
        return backend
    view = backend.scoped(attrs.evolve(backend.scope, owner=""))
    if backend.fenced_views is not None:
        backend.fenced_views.add(view)
        vars(view)["_itself"] = view  # that set is weak, and `with_timeout` keeps only these fields
    return view


def notes_applied(method: A, /) -> A:
    """Tell a controller what a declared method has applied. This runs in the caller's process."""

    @functools.wraps(method)
    async def apply(collection: Any, /, *args: Any, **kwargs: Any) -> Any:
        handle = await method(collection, *args, **kwargs)
        if (note := collection._backend.note_applied) is not None:
            await note(collection._backend, *_applied_by(handle))
        return handle

    return cast("A", apply)


def _applied_by(handle: Any) -> tuple[str, Sequence[Resource | Service]]:
    if isinstance(handle, pyswarm.ObjectHandle):
        return "resource", [handle._resource]
    if isinstance(handle, pyswarm.StackHandle):
        return "service", handle._deployed_services()
    return "service", [handle.value]

"""Finds and stops the tasks of a lease, so that they do not overlap with its next holder."""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Coroutine, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar, cast

import pyswarm
from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend
from pyswarm._base.steps import Steps
from pyswarm.errors import DeadlineExceeded, NotFound

if TYPE_CHECKING:
    from pyswarm._core.store import Store

A = TypeVar("A", bound=Callable[..., Coroutine[Any, Any, Any]])


def notes_service(method: A, /) -> A:
    """Tell the lease that is a declared method's ``owner`` about the service that it returns. This
    runs in the caller's process."""

    @functools.wraps(method)
    async def create(services: Any, /, *args: Any, **kwargs: Any) -> Any:
        if not isinstance(lease := kwargs.get("owner"), pyswarm.Lease):
            return await method(services, *args, **kwargs)
        lease._dependents.note_service("", lease._id)  # a call that fails may still be applied
        service = await method(services, *args, **kwargs)
        lease._dependents.note_service(service.name, lease._id)
        return service

    return cast("A", create)


async def stop_tasks(backend: StoreBackend, owners: Iterable[str], names: Collection[str]) -> None:
    """Remove the services of ``owners``. Wait for their tasks, and for those of the services with
    these ``names`` that were removed earlier, except on nodes that are down."""
    from pyswarm._api.sdk.workloads.convergence import wait_tasks_gone  # few leases have tasks

    def find_owned(store: Store) -> list[str]:
        return [one.id for owner in owners for one in store.select("service", "owner", owner)]

    def find_removed(store: Store) -> Steps[list[str]]:
        ids = set()
        for task in store.all("task"):
            if task.service_name in names and store.service(task.service_id) is None:
                ids.add(task.service_id)
            yield None
        return sorted(ids)

    for id in (owned := await backend.read(find_owned)):
        with suppress(NotFound):
            await backend.request(core.requests.RemoveService(id))
    removed = await backend.read_in_steps(find_removed)
    await wait_tasks_gone(backend, [*owned, *removed], None, lambda: DeadlineExceeded(""))

"""What was started under a lease and ends with it: blocks, services and jobs."""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Coroutine, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar, cast

import pyswarm
from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend
from pyswarm._base.steps import Steps
from pyswarm._io.ioutil.observe import log_event
from pyswarm._io.ioutil.startable import StartedBlocks
from pyswarm.errors import DeadlineExceeded, FailedPrecondition, LeaseLost, NotFound, SwarmError

if TYPE_CHECKING:
    from pyswarm._core.store import Store

A = TypeVar("A", bound=Callable[..., Coroutine[Any, Any, Any]])

SERVICES_MAX = 16_384
"""How many services and unfinished jobs a lease remembers. It forgets the oldest, whose tasks have
most likely ended."""

INNER_HINT = "release it first, or start it through the cluster itself if it must outlive the lease"


class Dependents(StartedBlocks):
    """The dependents of one lease on the lock ``name``."""

    def __init__(self, node: str, name: str) -> None:
        super().__init__()
        self._node, self._name = node, name
        self._ended_early: str | None = None  # the first inner lock or held object that was open
        self.services: dict[str, str] = {}
        """The id of each service's owner, by the service's name. The store cannot tell that a task
        belonged to the lease once its service has been removed."""

    def note_service(self, name: str, owner_id: str) -> None:
        """Remember a service or job that may have tasks. Any thread may call this."""
        self.services[name] = owner_id
        if len(self.services) > SERVICES_MAX:
            self.services.pop(next(iter(self.services.copy())), None)

    def on_lost(self, inner: Any) -> SwarmError:
        self._ended_early = self._ended_early or inner.name
        log_event(self._node, "lock.lost", "warning", {"lock": inner.name, "outer": self._name})
        return LeaseLost(
            f"{inner.name} is no longer held: it was started through a lease on the lock "
            f"{self._name}, which has ended",
            hint=INNER_HINT,
            details={"lock": self._name},
        )

    def check_none_was_open(self) -> None:
        """Raise ``FailedPrecondition``, once, if the release has ended an inner lock or hold."""
        inner, self._ended_early = self._ended_early, None
        if inner is not None:
            raise FailedPrecondition(
                f"lock {self._name} was released while {inner}, which was started through its "
                "lease, was still held; that has ended too",
                hint=INNER_HINT,
            )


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

"""Controllers: the application's ``reconcile`` function, called for each object that needs it.

A controller is a singleton, so one instance is active and its writes are fenced. That instance runs
three tasks: one follows the objects and fills a :class:`WorkQueue`, one starts calls, and one
stores their outcomes, many in one request. An object stays busy until its outcome is stored.
Nothing polls.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import TYPE_CHECKING, Generic

import attrs
import trio

from pyswarm.errors import FailedPrecondition, InvalidArgument, NotFound, Unavailable
from pyswarm.exports import exported_by
from pyswarm.ioutil.errorgroups import plain_errors
from pyswarm.ioutil.loops import call_user, is_async, user_loop
from pyswarm.ioutil.observe import log_event
from pyswarm.model import Resource, replace
from pyswarm.model.limits import MIB, STATUS_BYTES, truncated
from pyswarm.model.object_codec import encode_status
from pyswarm.model.parse import parse_duration
from pyswarm.sdk import core
from pyswarm.sdk.locks import Lease
from pyswarm.sdk.object_requests import ObjectRequests, ObjectUpdates
from pyswarm.sdk.objects import ObjectHandle, Objects, S
from pyswarm.sdk.singletons import Singleton, singleton
from pyswarm.sdk.sync import to_blocking

if TYPE_CHECKING:
    from pyswarm import Cluster

ERROR_CHARACTERS_MAX = 2048  # of an object's `error`; the log has the whole traceback
BATCH_OUTCOMES_MAX, BATCH_BYTES_MAX = 1000, MIB  # of one request; a turn takes about as much
BATCH_S = 0.02  # how long an outcome waits for those of other calls, to share their commit
RECORD_AGAIN_S = 0.5  # the pause after a request that found no leader


@exported_by("pyswarm")
@attrs.frozen
class Requeue:
    """Return this from ``reconcile`` or ``finalize`` to be called again after a delay."""

    after: float | str
    """Seconds, or a duration such as ``"5m"``."""
    status: object = None
    """The new status, as ``reconcile`` would have returned it."""


@attrs.frozen
class ControllerOptions(Generic[S]):
    """The arguments of ``cluster.controller``."""

    objects: Objects[S]
    reconcile: Callable[..., object]
    finalize: Callable[..., object] | None
    concurrency: int

    @property
    def lock(self) -> str:
        """The name of the lock that the active instance holds."""
        return f"controller/{self.objects.kind}"

    def __attrs_post_init__(self) -> None:
        if not callable(self.reconcile):
            raise InvalidArgument(f"reconcile must be a function, not {self.reconcile!r}")
        if self.finalize is not None and not callable(self.finalize):
            raise InvalidArgument(f"finalize must be a function, not {self.finalize!r}")
        if type(self.concurrency) is not int or self.concurrency < 1:
            raise InvalidArgument(f"concurrency must be 1 or more, not {self.concurrency!r}")


@attrs.frozen
class _Outcome:
    """The result of one call for the object ``seen``."""

    seen: Resource
    observed_generation: int
    status: bytes
    error: str = ""
    again_at: float | None = None

    def applied_to(self, resource: Resource) -> Resource:
        return replace(
            resource,
            observed_generation=self.observed_generation,
            status=self.status,
            error=self.error,
        )


def _outcome_of(result: object, resource: Resource, observed_generation: int) -> _Outcome:
    """Interpret a function's result. Raises ``InvalidArgument`` if it cannot be stored."""
    again_at = None
    if isinstance(result, Requeue):
        again_at = trio.current_time() + parse_duration(result.after)
        result = result.status
    status = resource.status if result is None else encode_status(result)
    STATUS_BYTES.check(len(status))
    return _Outcome(resource, observed_generation, status, again_at=again_at)


class _ActiveController(Generic[S]):
    """A controller for as long as it holds its lock."""

    def __init__(self, control: ControllerOptions[S], lease: Lease) -> None:
        self._control = control
        self._lease = lease
        self._backend = lease.cluster._backend
        self._requests = ObjectRequests(self._backend)
        self._mirror = core.ObjectMirror()
        self._queue = core.WorkQueue()
        self._has_work = trio.Event()
        self._calls = 0
        self._finished, self._unrecorded = trio.open_memory_channel[_Outcome](math.inf)
        self._recorded: dict[str, _Outcome] = {}
        """Outcomes that are stored, until the watch shows them."""

    async def run(self) -> None:
        kind = self._control.objects.kind
        await self._requests._set_finalizer(kind, self._control.finalize is not None)
        with plain_errors():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._dispatch, nursery)
                nursery.start_soon(self._record)
                await self._follow(kind)
                nursery.cancel_scope.cancel()

    async def _follow(self, kind: str) -> None:
        objects, queue = self._mirror.objects, self._queue
        with closing(ObjectUpdates(self._backend, kind, owned=True)) as source:
            while (updates := await source.take()) is not None:
                for verb, content in updates:
                    before = objects.get(content.id) if verb == "put" else None
                    for action, resource in self._mirror.apply((verb, content)):
                        self._note(action, before, resource)
                    if verb in ("owned", "list"):  # a new list follows changes that were missed
                        for id in (content,) if verb == "owned" else content:
                            if id in objects:
                                queue.owned_changed(id)
                self._has_work.set()

    def _note(self, action: str, before: Resource | None, resource: Resource) -> None:
        recorded = self._recorded.get(resource.id)
        if recorded and (action == "remove" or recorded.applied_to(resource) == resource):
            del self._recorded[resource.id]
        if action == "remove":
            self._queue.forget(resource.id)
        elif before is None or before.generation != resource.generation:
            self._queue.changed(resource.id)

    async def _dispatch(self, nursery: trio.Nursery) -> None:
        while True:
            self._has_work, due = trio.Event(), None
            while self._calls < self._control.concurrency:
                if (id := self._queue.take(trio.current_time())) is None:
                    due = self._queue.wake_at()
                    break
                resource = self._mirror.objects[id]
                if (recorded := self._recorded.get(id)) is not None:
                    resource = recorded.applied_to(resource)
                self._calls += 1
                nursery.start_soon(self._work, resource)
            with trio.move_on_at(math.inf if due is None else due):
                await self._has_work.wait()

    async def _work(self, resource: Resource) -> None:
        try:
            outcome = await self._attempt(resource)
        except Exception as problem:
            error = truncated(f"{type(problem).__name__}: {problem}", ERROR_CHARACTERS_MAX)
            outcome = _Outcome(resource, resource.observed_generation, resource.status, error)
            if error != resource.error:
                about = {"kind": resource.spec.kind, "object": core.object_name(resource)}
                fields = {**about, "error": error, "exc": problem}
                log_event(self._backend.node_id, "controller.failed", "warning", fields)
        self._calls -= 1
        self._has_work.set()
        if outcome is None:
            return  # the object is gone, and stays busy until the watch shows that
        if outcome.applied_to(resource) == resource:
            self._release(outcome)
        else:
            self._finished.send_nowait(outcome)

    async def _attempt(self, resource: Resource) -> _Outcome | None:
        """Reconcile or finalize an object; return None once it is removed."""
        if not resource.pending_delete:
            result = await self._call(self._control.reconcile, resource)
            return _outcome_of(result, resource, resource.generation)
        if self._control.finalize is not None:
            result = await self._call(self._control.finalize, resource)
            if isinstance(result, Requeue):
                return _outcome_of(result, resource, resource.observed_generation)
        with suppress(NotFound):
            await self._requests._remove(resource.id, True)
        return None

    def _call(self, function: Callable[..., object], resource: Resource) -> Awaitable[object]:
        cluster = self._lease._cluster_for(resource.id)
        arguments = ObjectHandle(cluster._backend, self._control.objects._codec, resource), cluster
        if user_loop() is None and not is_async(function):  # blocking code, in a worker thread
            arguments = to_blocking(self._backend.loop, arguments)
        return call_user(function, *arguments)

    async def _record(self) -> None:
        async for first in self._unrecorded:
            if self._calls or self._queue.has_ready:
                await trio.sleep(BATCH_S)
            batch, size = [first], len(first.status)
            with suppress(trio.WouldBlock):
                while len(batch) < BATCH_OUTCOMES_MAX and size < BATCH_BYTES_MAX:
                    batch.append(self._unrecorded.receive_nowait())
                    size += len(batch[-1].status) + 2 * len(batch[-1].error)
            await self._store(batch)
            for outcome in batch:
                current = self._mirror.objects.get(outcome.seen.id)
                if current is not None and (
                    outcome.applied_to(current) != current or current.id in self._recorded
                ):
                    self._recorded[current.id] = outcome
                self._release(outcome)

    async def _store(self, batch: list[_Outcome]) -> None:
        rows = [(one.seen.id, one.observed_generation, one.status, one.error) for one in batch]
        while True:
            try:
                return await self._requests._record(rows)
            except Unavailable:  # if this lasts, the lease ends and cancels the controller
                await trio.sleep(RECORD_AGAIN_S)

    def _release(self, outcome: _Outcome) -> None:
        id = outcome.seen.id
        if outcome.error:
            current = self._mirror.objects.get(id, outcome.seen)
            is_outdated = current.generation != outcome.seen.generation
            self._queue.failed(id, trio.current_time(), is_outdated=is_outdated)
        else:
            self._queue.succeeded(id, outcome.again_at)
        self._has_work.set()


@asynccontextmanager
async def controller(
    cluster: Cluster, control: ControllerOptions[S], ttl: float
) -> AsyncIterator[Singleton]:
    """Stand by as the controller of a kind during this block, and run it when elected."""
    kind = control.objects.kind
    if control.finalize is not None:  # before the block begins, so that no removal overtakes it
        with suppress(FailedPrecondition):  # on a worker, which stands by until it is promoted
            await ObjectRequests(cluster._backend)._set_finalizer(kind, True)

    async def run(lease: Lease) -> None:
        await _ActiveController(control, lease).run()

    async with singleton(cluster, control.lock, run, ttl, in_node_loop=True) as status:
        yield status

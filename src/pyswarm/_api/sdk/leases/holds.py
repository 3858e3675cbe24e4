"""Held objects: objects that a lease owns, so that they end with their block or their process.

The blocks of one cluster that hold objects of the same kind with the same ``ttl`` share a
*session*. It has one lease, so the cost of renewals does not grow with the number of objects. It
also has one watch, through which it learns that a name has become free, that someone has removed a
held object, or that the lease owns an object which no block holds any more.

Callers that want the same name queue for an ordinary lock, and release it once they have created
their object.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import Backend, with_timeout
from pyswarm._api.sdk.deadlines import TRY_TIMEOUT_S, run_shielded
from pyswarm._api.sdk.leases.locks import RELEASE_TIMEOUT_S, RETRY_MAX_S, RETRY_S, Lease, hold_lock
from pyswarm._api.sdk.object_requests import ObjectRequests, ObjectUpdates, register_finalizers
from pyswarm._api.sdk.time_limit import CLEAN_UP_S
from pyswarm._base.backoff import backoffs
from pyswarm._io.failures.errorgroups import plain_errors, prevailing_error
from pyswarm._io.loops.stop_signal import StopSignal
from pyswarm._io.loops.waiter import checked_timeout
from pyswarm.errors import (
    AlreadyExists,
    DeadlineExceeded,
    LeaseLost,
    NotFound,
    SwarmError,
    Unavailable,
)
from pyswarm.model import Resource
from pyswarm.model.custom_objects.object_filter import ObjectFilter
from pyswarm.model.custom_objects.object_names import name_of, shown_name

if TYPE_CHECKING:
    from pyswarm import Cluster


class Holds:
    """The sessions of one cluster, which its views share."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._sessions: dict[tuple[str, float], _Session] = {}

    @asynccontextmanager
    async def hold(
        self,
        view: Backend,
        creation: tuple[Any, ...],
        case_sensitive: bool | None,
        ttl: float,
        timeout: float | None,
    ) -> AsyncIterator[Claim]:
        """Hold the object that ``creation`` describes, with the timeout and the fences of
        ``view``; see :meth:`Objects.hold`."""
        kind, name, *_ = creation
        wait = timeout is None or checked_timeout(timeout) > 0

        def timeout_error() -> SwarmError:
            if not wait:  # DeadlineExceeded would mean that the name is held
                return Unavailable(
                    f"{kind} {shown_name(name)} was not created: the swarm did not answer"
                )
            return DeadlineExceeded(
                f"{kind} {shown_name(name)} could not be held within {timeout:g} s"
            )

        claim = await with_timeout(
            lambda: self._acquire(view, creation, case_sensitive, ttl, wait),
            timeout if wait else TRY_TIMEOUT_S,
            timeout_error,
        )
        try:
            with plain_errors(), claim.block:
                yield claim
        except Exception as problem:
            if not claim.is_held and prevailing_error(problem, lost := claim.lost_error()) is lost:
                raise lost from problem
            raise
        else:
            if not claim.is_held:
                raise claim.lost_error()
        finally:
            await claim.release()

    async def _acquire(
        self,
        view: Backend,
        creation: tuple[Any, ...],
        case_sensitive: bool | None,
        ttl: float,
        wait: bool,
    ) -> Claim:
        kind, name, *_ = creation
        while True:
            if (session := self._sessions.get((kind, ttl))) is None or session.is_ending:
                session = _Session(self.cluster, kind, case_sensitive, ttl)
                self._sessions[kind, ttl] = session
                session.backend.loop.spawn(session.run, on_done=partial(self._forget, session))
            claim = Claim(session, name, view)
            try:
                # The stored kind decides, so that all classes of the kind share their queues.
                if (rule := case_sensitive) is None:
                    rule = await ObjectRequests(view)._case_rule(kind) is not False
                queue = core.objects.hold_queue(kind, name, rule)
                async with hold_lock(self.cluster._view(view), queue, ttl, None if wait else 0):
                    await session.create(claim, creation, wait)
                if claim.is_held:
                    return claim
            except BaseException as error:
                await claim.release(CLEAN_UP_S)
                if not (wait and self._is_transient(view, error)):
                    raise
            else:
                await claim.release()
            await trio.sleep(RETRY_S)

    def _forget(self, session: _Session) -> None:
        if self._sessions.get((session.kind, session.ttl)) is session:
            del self._sessions[session.kind, session.ttl]

    def _is_transient(self, view: Backend, error: BaseException) -> bool:
        """Return whether an election or a partition may have caused ``error``."""
        cluster, scope = self.cluster, view.scope
        if not isinstance(error, LeaseLost | Unavailable | DeadlineExceeded):
            return False
        enclosing = [fence.name for fence in scope.fences] if scope is not None else []
        is_final = "admission" in error.details or error.details.get("lock") in enclosing
        return not (is_final or cluster._closed.is_set() or cluster._backend.has_stopped)


class Claim:
    """One block's use of a session, from its wait for the name to the removal of its object."""

    resource: Resource
    backend: Backend
    """The backend for the object's handle, whose writes are fenced."""

    def __init__(self, session: _Session, name: str, view: Backend) -> None:
        self.name = name
        self.view = view
        self.block: trio.CancelScope = trio.CancelScope()
        self.ended: StopSignal = StopSignal(session.backend.loop)
        self.was_removed = False
        self._session = session
        session.users += 1

    @property
    def is_held(self) -> bool:
        """Whether the object is still held."""
        lease = self._session.lease
        return not self.ended.is_set and lease is not None and lease.is_held

    def lose(self) -> None:
        """Cancel the block."""
        self.ended.set()
        self.block.cancel()

    def lost_error(self) -> LeaseLost:
        """Return the error for a block that has lost its object."""
        kind, lease = self._session.kind, self._session.lease
        assert lease is not None
        if self.was_removed:
            reason, hint = "it was removed", "hold it again"
        else:
            error = lease._lost_error()
            reason, hint = error.message, error.hint
        details = {"kind": kind, "name": self.name}
        return LeaseLost(
            f"{kind} {shown_name(self.name)} is no longer held: {reason}",
            hint=hint,
            details=details,
        )

    async def release(self, timeout: float = RELEASE_TIMEOUT_S) -> None:
        """Remove the object, if there is one. If that takes long, it goes on in the background."""
        self.ended.set()

        async def leave() -> None:
            with trio.move_on_after(min(self._session.ttl, timeout)):
                await self._session.leave(self)

        with suppress(DeadlineExceeded, Unavailable):
            await run_shielded(self.view, leave)


class _Session:
    """A lease that owns held objects, and a watch on their kind. It ends with its last user."""

    def __init__(
        self, cluster: Cluster, kind: str, case_sensitive: bool | None, ttl: float
    ) -> None:
        self.backend: Backend = cluster._backend
        self.kind = kind
        self._case_sensitive = case_sensitive
        self.ttl = ttl
        self.lease: Lease | None = None
        self.users: int = 0
        self.is_ending: bool = False
        self._cluster = cluster
        self._mirror = core.ObjectMirror()
        self._version = 0  # the version of the store that the mirror shows
        self._creating: set[str] = set()  # the names whose creation is in progress
        self._held: dict[str, Claim] = {}  # by the object's id
        self._removals: dict[str, trio.Event] = {}  # by the object's id
        self._nursery: trio.Nursery | None = None
        self._error: Exception | None = None
        self._scope = trio.CancelScope()
        self._changed, self._ended = trio.Event(), trio.Event()

    async def run(self) -> None:
        """Hold the lease and follow the objects, until the session ends."""
        name = f"held/{self.kind}/{self.backend.entropy(8).hex()}"
        try:
            with self._scope:
                async with hold_lock(self._cluster, name, self.ttl, None) as self.lease:
                    try:
                        with plain_errors():
                            async with trio.open_nursery() as self._nursery:
                                await self._follow()
                                self._nursery.cancel_scope.cancel()
                    finally:
                        self._end()  # the blocks must stop before the lease is released
        except Exception as error:
            self._error = error
        finally:
            self._end()
            self._ended.set()
            self._changed.set()

    def _end(self) -> None:
        self.is_ending, self._nursery = True, None
        for claim in self._held.values():
            claim.lose()
        for removed in self._removals.values():
            removed.set()

    async def _follow(self) -> None:
        where = ObjectFilter(case_sensitive=self._case_sensitive)
        with closing(ObjectUpdates(self.backend, self.kind, where=where)) as stream:
            while (updates := await stream.take()) is not None:
                ids = [obj.id for update in updates for _, obj in self._mirror.apply(update)]
                self._version = updates[-1][1][1]
                is_listed = any(update[0] == "list" for update in updates)
                for id in [*ids, *self._held] if is_listed else ids:
                    self._check(id)
                self._changed, changed = trio.Event(), self._changed
                changed.set()

    def _check(self, id: str) -> None:
        """Cancel a block if its object was removed, and remove an object if its block has ended."""
        resource, claim = self._mirror.objects.get(id), self._held.get(id)
        is_present = resource is not None and not resource.pending_delete
        if claim is not None:
            if not is_present and self._version >= claim.resource.version:
                claim.was_removed = self.lease is not None and self.lease.is_held
                claim.lose()
        elif is_present and resource is not None and self._is_abandoned(resource):
            self._start_removal(id)

    def _is_abandoned(self, resource: Resource) -> bool:
        is_own = self.lease is not None and resource.owner == self.lease._id
        return is_own and name_of(resource.spec) not in self._creating

    async def _wait_changed(self) -> None:
        if not self._ended.is_set():
            await self._changed.wait()
        if self._ended.is_set():
            raise self._error or Unavailable("the node has stopped")

    async def create(self, claim: Claim, creation: tuple[Any, ...], wait: bool) -> None:
        """Create the object of ``claim`` as soon as its name is free."""
        while not self._version or self.is_ending:
            await self._wait_changed()
        while not await self._try_create(claim, creation):
            requests = ObjectRequests(self.backend)
            other = await requests._find(self.kind, claim.name, False, self._case_sensitive)
            if other is None:
                continue
            if await ObjectRequests(self.backend)._is_permanent(other.id):
                raise AlreadyExists(
                    f"{self.kind} {shown_name(claim.name)} already exists, "
                    "and is not a held object",
                    hint="remove it, or choose another name",
                )
            if not wait:
                raise DeadlineExceeded(
                    f"{self.kind} {shown_name(claim.name)} is held by another block",
                    hint="pass a longer timeout to wait for it",
                )
            while self._version < other.version or other.id in self._mirror.objects:
                await self._wait_changed()

    async def _try_create(self, claim: Claim, creation: tuple[Any, ...]) -> bool:
        assert self.lease is not None
        requests = ObjectRequests(self.lease._cluster_for(self.lease._id, claim.view)._backend)
        self._creating.add(claim.name)
        try:
            claim.resource = await requests._create(*creation)
            claim.backend = self.lease._cluster_for(None, claim.view)._backend
            self._held[claim.resource.id] = claim
            self._check(claim.resource.id)
            return True
        except AlreadyExists as error:
            if error.details.get("name") is None:  # the conflict is not about the object's name
                raise
            return False
        finally:
            self._creating.discard(claim.name)
            if not hasattr(claim, "resource"):  # an attempt that failed may have been applied
                for id in self._mirror.objects:
                    self._check(id)

    async def leave(self, claim: Claim) -> None:
        """End a claim, and wait for the removal of its object."""
        self.users -= 1
        id = claim.resource.id if hasattr(claim, "resource") else ""
        is_holder = self._held.pop(id, None) is not None
        try:
            if is_holder and not claim.was_removed:
                await self._start_removal(id).wait()
        finally:
            if is_last := not self.users:
                self.is_ending = True
                self._scope.cancel()
        if is_last:
            await self._ended.wait()

    def _start_removal(self, id: str) -> trio.Event:
        """Remove an object in the background. Return an event that is set once that is over."""
        if (removed := self._removals.get(id)) is None:
            removed = trio.Event()
            if self._nursery is None:  # releasing the lease removes the object
                removed.set()
            else:
                self._removals[id] = removed
                self._nursery.start_soon(self._remove, id)
        return removed

    async def _remove(self, id: str) -> None:
        backend = self.backend.scoped(None)
        for pause in backoffs(RETRY_S, RETRY_MAX_S):
            with suppress(SwarmError):
                with suppress(NotFound):
                    await register_finalizers(backend)
                    await ObjectRequests(backend)._remove(id, False)
                break
            await trio.sleep(pause)
        self._removals.pop(id).set()

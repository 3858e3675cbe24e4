"""The public API's access to a node, whichever loop the node runs in.

Only this module and ``bootstrap`` touch the running node directly. A method that reads passes a
*question*, a function of the store. It runs in the node's own loop, between two commits, so it sees
one version of the whole store.
"""

from __future__ import annotations

import copy
import os
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Protocol, TypeVar, runtime_checkable

import trio

from pyswarm.docker.registry.resolver import ImageResolver
from pyswarm.errors import DeadlineExceeded, FailedPrecondition, SwarmError, Unavailable
from pyswarm.ioutil.fork import check_not_forked
from pyswarm.ioutil.loops import TrioLoop
from pyswarm.ioutil.operations import Remote
from pyswarm.ioutil.waiter import checked_timeout
from pyswarm.model import Config, NetworkSpec, Node, Sealed, Secret, ServiceSpec
from pyswarm.model.requests import RequestScope
from pyswarm.model.strings import trimmed
from pyswarm.node.admission import Admission
from pyswarm.node.ignored import ignored_in_network, ignored_in_service, ignored_limits
from pyswarm.node.lookup import find, list_objects
from pyswarm.node.machine import NOT_A_MANAGER
from pyswarm.node.plugins import scheduler_for
from pyswarm.runtime.callers import current_caller
from pyswarm.runtime.log_broker import LogBroker, LogSource
from pyswarm.runtime.node import REQUEST_TIMEOUT_S, RunningNode
from pyswarm.runtime.node_disk import Disk
from pyswarm.runtime.secret_drivers import Drivers
from pyswarm.runtime.usage import UsageBroker
from pyswarm.scheduler.policy import MakeScheduler
from pyswarm.sdk import traces
from pyswarm.storage import StateDirectory
from pyswarm.store import Store

T = TypeVar("T")

READ_ONLY = "this connection is read-only"
MAY_WRITE = "connect with Cluster.connect(…, write=True) to allow changes"

READ_TIMEOUT_S = REQUEST_TIMEOUT_S  # how long a read waits for a leader that confirms it


@runtime_checkable
class ComparesSecrets(Protocol):
    """A member whose swarm does not show secrets, but compares them if this connection may
    write."""

    async def compare(self, secret: Secret, payload: bytes, /) -> bool:
        """Return whether the secret has this payload; :meth:`Member.has_payload` knows it
        afterwards."""
        ...

    def is_known(self, secret: Secret, /) -> bool:
        """Return whether :meth:`Member.has_payload` can tell without a comparison."""
        ...


class Member:
    """One running node and the loop it runs in."""

    remote: Remote | None = None  # the methods of the public API run in this process
    scope: RequestScope | None = None  # sent with every request

    def __init__(
        self, node: RunningNode, loop: TrioLoop, nursery: trio.Nursery, disk: Disk
    ) -> None:
        self._pid = os.getpid()
        self.node = node
        self.loop = loop
        self.nursery = nursery  # for background tasks in the node's loop; they end with the node
        self.log_broker: LogSource = LogBroker(node, nursery)
        self.usage_broker: UsageBroker = UsageBroker(node, nursery)
        self.images: ImageResolver | None = None
        """Resolves the tag of a service's image to a digest."""
        self._disk = disk

    # -- who

    @property
    def node_id(self) -> str:
        """The node's id."""
        return self.node.machine.node_id

    @property
    def addr(self) -> str:
        """The node's address, as other nodes reach it."""
        return self.node.machine.config.addr

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader."""
        check_not_forked(self._pid)  # a forked child would see the same answer forever
        return self.node.machine.is_leader

    @property
    def make_scheduler(self) -> MakeScheduler:
        """The factory of this node's scheduler."""
        config = self.node.machine.config
        if not self.is_manager:
            return config.make_scheduler
        return scheduler_for(self.store, config.plugins, config.make_scheduler)

    @property
    def admission(self) -> Admission:
        """This node's admission functions with the current caller, for a what-if."""
        if not self.tells_all:
            return Admission()
        return Admission(self.node.machine.config.admission, current_caller(self.node.machine))

    @property
    def is_catching_up(self) -> bool:
        """Whether the store may be far behind the leader's, as it is after a restart."""
        machine = self.node.machine
        manager = machine.manager
        if manager is None or manager.leader is None or not machine.agent.session_id:
            return True
        return manager.is_restoring

    @property
    def tells_all(self) -> bool:
        """Whether the store is complete. The mirror of a Docker swarm is not."""
        return True

    def ignored_settings(self, spec: ServiceSpec | NetworkSpec) -> tuple[str, ...]:
        """Return a warning for each setting in ``spec`` that will have no effect."""
        if not self.tells_all:
            return ()  # Docker decides what it supports
        if isinstance(spec, NetworkSpec):
            return tuple(ignored_in_network(spec))
        return (
            *ignored_in_service(spec, has_mesh=self.node.mesh.is_on),
            *ignored_limits(spec, self.node.bridge.executor),
        )

    async def crash(self) -> None:
        """Stop at once, as if the process had died. For tests of failures."""

        async def crash() -> None:
            self.node.crash()

        await self.loop.run(crash)

    async def wait_stopped(self) -> str:
        """Wait until the node has stopped; return the reason."""
        return (await self.loop.run(self.node.wait_halted)).reason

    @property
    def is_manager(self) -> bool:
        """Whether this node is a manager."""
        return self.node.machine.manager is not None

    @property
    def directory(self) -> StateDirectory:
        """The node's state directory. Only for use in the node's loop."""
        return self._disk.directory

    async def forget(self) -> None:
        """Delete the swarm's state from the disk, once the node has left."""
        await self.loop.run(self._disk.forget)

    @property
    def own_node(self) -> Node:
        """This node as last seen here: by a manager in its store, by a worker in its session."""
        machine = self.node.machine
        known = machine.agent.node
        if machine.manager is not None:
            known = machine.store.node(machine.node_id) or known
        return known or Node(machine.node_id, addr=self.addr)

    @property
    def drivers(self) -> Drivers:
        """The drivers that supply payloads of secrets and configs."""
        return self.node.drivers

    # -- asking for changes

    def scoped(self, scope: RequestScope | None) -> Member:
        """Return a view of this member whose requests carry ``scope``."""
        view = copy.copy(self)
        view.scope = scope
        return view

    async def request(self, body: Any, *, timeout: float | None = None) -> Any:
        """Send a request to the leader. Raises the leader's typed error."""
        limit = REQUEST_TIMEOUT_S if timeout is None else timeout
        if traces.is_traced():
            send = partial(self.loop.run, self._request, body, limit)
            return await traces.request(self.loop, self.node, body, send)
        return await self.loop.run(self._request, body, limit)

    def _request(self, body: Any, timeout_s: float) -> Awaitable[Any]:
        return self.node.request(body, timeout_s=timeout_s, scope=self.scope)

    async def call(self, body: Any) -> Any:
        """Send the machine a call that is not a request, such as ``Leave``."""
        return await self.loop.run(self.node.call, body)

    async def seal(self, data: bytes) -> Sealed:
        """Seal a payload before it enters a request. Waits until the node knows the swarm's key."""
        # Sealing keys are never removed, so even a stale store has a valid one.
        if not self.node.store.has_swarm:
            await self.loop.run(self._wait_for_swarm)
        return self.node.seal(data)

    async def _wait_for_swarm(self) -> None:
        while not (await self.node.barrier()).has_swarm:
            await self.node.wait_changed()  # the swarm is still being initialized

    async def open_sealed(self, sealed: Sealed) -> bytes:
        """Open a sealed payload. Managers only."""

        async def unseal() -> bytes:
            return self.node.open_sealed(sealed)

        return await self.loop.run(unseal)

    async def has_payload(self, thing: Secret | Config, payload: bytes) -> bool:
        """Return whether a secret or config has this payload, as far as reading can tell."""
        return thing.payload is not None and await self.open_sealed(thing.payload) == payload

    # -- the store, for what runs in the node's loop

    @property
    def store(self) -> Store:
        """The store as it is now."""
        return self.node.store

    @property
    def epoch(self) -> int:
        """The epoch of the store's versions: after a restore they mean other entries."""
        manager = self.node.machine.manager
        return manager.replica.epoch if manager is not None else 0

    def now(self) -> float:
        """Return the seconds since the epoch, by the node's clock."""
        return self.node.clock.realtime()

    @property
    def has_stopped(self) -> bool:
        """Whether the node has stopped, so that nothing changes here any more."""
        return self.node.halted is not None

    async def barrier(self) -> Store:
        """Return the store with everything that was committed before this call."""
        return await self.node.barrier()

    async def wait_changed(self) -> None:
        """Wait for the next commit, or the node's end."""
        await self.node.wait_changed()

    # -- looking

    async def read(self, question: Callable[[Store], T], *, stale: bool = False) -> T:
        """Run ``question`` on the store. The read is linearizable; with ``stale`` it returns this
        member's own state at once."""

        async def ask() -> T:
            if stale:
                return question(self.node.store)
            return question(await self.node.barrier(timeout_s=READ_TIMEOUT_S))

        return await self.loop.run(ask)

    async def read_first(self, question: Callable[[Store], T]) -> T:
        """Run ``question`` at the beginning of a wait, which tolerates a lost leader until its own
        timeout."""
        return await self.read(question)

    async def find(self, kind: str, reference: str, *, stale: bool = False) -> Any:
        """Return the one object that an id, a name or a unique prefix of an id means."""
        if not isinstance(reference, str):
            reference = str(getattr(reference, "id", reference))
        name = trimmed(reference)
        return await self.read(
            lambda store: find(store, kind, name, self_id=self.node_id), stale=stale
        )

    async def list(self, kind: str, filters: dict[str, Any], *, stale: bool = False) -> list[Any]:
        """Return the objects of a kind that match every filter."""
        plain = {
            key: value if key.endswith("label") else trimmed(getattr(value, "id", value))
            for key, value in filters.items()
        }
        return await self.read(
            lambda store: list_objects(store, kind, plain, self_id=self.node_id), stale=stale
        )

    # -- waiting

    async def wait_until(
        self,
        look: Callable[[Store], T | None],
        *,
        timeout: float | None = None,
        late: Callable[[], SwarmError] | None = None,
    ) -> T:
        """Call ``look`` after each commit until it returns a result. Raises ``late()`` after
        ``timeout`` seconds (default: ``DeadlineExceeded``).
        """

        async def wait() -> T:
            while (found := look(self.node.store)) is None:
                self.check_alive()
                await self.node.wait_changed()
            return found

        return await self.loop.run(with_timeout, wait, timeout, late)

    def check_alive(self) -> None:
        """Raise ``Unavailable`` if the node has stopped."""
        if self.node.halted is not None:
            raise Unavailable(f"this node has stopped: {self.node.halted.reason}")

    def check_manager(self) -> None:
        """Raise ``FailedPrecondition`` on a worker."""
        if not self.is_manager:
            raise FailedPrecondition(NOT_A_MANAGER)


async def with_timeout(
    wait: Callable[[], Awaitable[T]],
    timeout: float | None,
    late: Callable[[], SwarmError] | None = None,
) -> T:
    """Run ``await wait()`` for at most ``timeout`` seconds (None: no limit). Raises ``late()``
    afterwards, and ``InvalidArgument`` for an invalid timeout.
    """
    if timeout is None:
        return await wait()
    with trio.move_on_after(checked_timeout(timeout)) as scope:
        return await wait()
    assert scope.cancelled_caught
    raise late() if late is not None else DeadlineExceeded(f"not within {timeout:g} s")

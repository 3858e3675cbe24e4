"""The protocols between the public API and the ways of reaching a swarm.

Every API object has a :class:`Backend`, which plays one of two roles:

- A :class:`StoreBackend` has the swarm's state, or a mirror of it, so the body of a method runs in
  this process. A :class:`NodeBackend` is a ``StoreBackend`` that also has a running node.
- A :class:`ForwardingBackend` sends each call whole to another process, where the body runs.

The async methods of a backend must be called in its loop, to which
:mod:`pyswarm._api.sdk.operations` takes a call. A node's reads, requests, ``status``, ``seal`` and
``open_sealed`` work in any loop. Properties may be read from any thread.
"""

from __future__ import annotations

import builtins
import copy
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import cached_property
from math import inf
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Literal,
    Protocol,
    Self,
    TypeGuard,
    TypeVar,
    TypeVarTuple,
    runtime_checkable,
)

import attrs
import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.support import Feature, Unsupported
from pyswarm._api.sdk.pacer import Pacer
from pyswarm._api.sdk.time_limit import CLEAN_UP_S, TimeLimit
from pyswarm._base.env import system_entropy
from pyswarm._base.steps import Steps, compute, finish, select
from pyswarm._io.clock import wall_time
from pyswarm._io.loops import TrioLoop
from pyswarm._io.loops.waiter import checked_timeout
from pyswarm.errors import DeadlineExceeded, SwarmError, Unimplemented

if TYPE_CHECKING:
    from weakref import WeakSet

    from pyswarm._api.sdk.admin.recovery_plan import Recovery
    from pyswarm._api.sdk.admin.status import Status
    from pyswarm._api.sdk.leases.dependents import Dependents
    from pyswarm._api.sdk.streams import Stream
    from pyswarm._core.node.base.admission import Admission
    from pyswarm._core.node.coordination.listeners import Interest, Topic
    from pyswarm._core.node.queries.suspects import Suspects
    from pyswarm._core.store import Store
    from pyswarm._core.store.view import View
    from pyswarm._io.dataplane.mesh import Mesh
    from pyswarm._runtime.backups.backup import Image
    from pyswarm._runtime.log_broker import LogBroker, LogSource
    from pyswarm._runtime.plugins.secret_drivers import SecretDrivers
    from pyswarm._runtime.tls.cfssl_settings import Signers
    from pyswarm._runtime.usage import UsageBroker
    from pyswarm.model import Config, NetworkSpec, Node, Sealed, Secret, Service, ServiceSpec, Swarm
    from pyswarm.model.requests import RequestScope

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

Prepare = Callable[[Any, dict[str, Any]], Awaitable[None]]
"""``await prepare(self, arguments)`` replaces arguments that only have a meaning in the client's
process, such as relative paths, before a call is sent to a daemon."""


@attrs.frozen
class Operation:
    """The declaration of one method."""

    function: Callable[..., Any]
    kind: Literal["reads", "writes", "streams", "local"]
    prepare: Prepare | None = None
    on_workers: bool = False
    """Whether a daemon answers while its node is a worker."""
    in_any_loop: bool = False
    """Whether the body stays in its caller's loop or thread, and needs no task in the node's. It
    may then await only other declared methods, and the backend's methods that work in any loop."""
    skips_cleanups: bool = False
    """Whether a call begins without waiting for :meth:`Backend.clean_up_later`."""
    may_write: bool = False
    """Whether a ``local`` method changes the swarm, so that a timeout has an unknown outcome."""

    @property
    def name(self) -> str:
        """The method's name, which is also its name on the control socket."""
        return self.function.__name__


class Target(Protocol):
    """The object whose method is called."""

    _target: ClassVar[str]


class Backend(Protocol):
    """What every backend has: a loop, and the identity of the node that it leads to."""

    # The views of `with_timeout` share their `__dict__`, and differ only in this slot.
    __slots__ = ("__dict__", "__weakref__", "timeout")

    unsupported: ClassVar[Unsupported]
    """The backend's row of :mod:`pyswarm._api.sdk.backends.support`."""
    forwards: ClassVar[bool] = False
    """Whether this is a :class:`ForwardingBackend`."""
    ends_streams: ClassVar[bool] = True
    """Whether streams end when the backend stops. Otherwise they raise ``Unavailable``, because the
    swarm goes on and the reader would miss its changes."""
    health_timeout_s: ClassVar[float | None] = None
    """How long ``health()`` waits for another process; None if the node is in this one."""
    loop: TrioLoop
    replaced: trio.Event | None = None
    """Set once a new node has replaced the current one. This applies only to a replica in this
    process, which rejoins as a new node if its disk is refused."""
    scope: RequestScope | None = None
    """The fences and the owner that are sent with every request."""
    dependents: tuple[Dependents, ...] = ()
    """For each of those fences, what ends with its lease."""
    fenced_views: WeakSet[Backend] | None = None
    """The views whose last fence their lease invalidates as soon as it considers itself lost."""
    note_applied: Callable[[Backend, str, Sequence[Any]], Awaitable[None]] | None = None
    """Tells a controller's call the view through which it has applied things, their kind, and
    the things."""
    may_write: bool = True
    """False for a connection with ``write=False``."""
    is_limited: bool = False
    """Whether the caller has only the grants of a credential or task."""
    if TYPE_CHECKING:  # a slot gets its default from `__new__`
        timeout: float | None = None
        """The seconds within which each public call ends; see :mod:`pyswarm._api.sdk.deadlines`."""

    def __new__(cls, *_: Any, **__: Any) -> Self:
        backend = super().__new__(cls)
        backend.timeout = None
        return backend

    @property
    def node_id(self) -> str:
        """The node's id."""

    @property
    def addr(self) -> str:
        """The node's address, as other nodes reach it."""

    @property
    def is_manager(self) -> bool:
        """Whether the node is a manager."""

    @property
    def is_leader(self) -> bool:
        """Whether the node is the leader."""

    @property
    def own_node(self) -> Node:
        """The node's object, as this backend last saw it."""

    @property
    def has_stopped(self) -> bool:
        """Whether the backend has ended, so that no further call can succeed."""

    @property
    def denial(self) -> SwarmError | None:
        """The reason, if the backend has ended because its credential has."""
        return None

    @property
    def log_name(self) -> str:
        """The node's name, by which all its log records identify it."""
        return self.own_node.hostname or self.node_id

    def cluster_time(self) -> float:
        """Return the best estimate of the leader's clock, which stamps the objects."""
        return wall_time()

    def entropy(self, size: int) -> bytes:
        """Return random bytes for an id. In virtual time they derive from the seed."""
        return system_entropy(size)

    def with_timeout(self, timeout: float | None) -> Self:
        """Return a view of this backend with another ``timeout``. It follows every change of the
        backend, such as the end of its lease or the replacement of its node."""
        view = object.__new__(type(self))
        view.__dict__, view.timeout = self.__dict__, timeout
        return view

    def scoped(self, scope: RequestScope | None) -> Self:
        """Return a view of this backend whose requests carry ``scope``."""
        view = copy.copy(self)
        view.scope, view.cleanups, view.pacer = scope, self.cleanups, self.pacer
        view.unregistered_finalizers = self.unregistered_finalizers
        return view

    @cached_property
    def unregistered_finalizers(self) -> set[str]:
        """The kinds of objects whose finalizers still have to be registered with the leader,
        because their controllers were started in this process while the swarm had no leader."""
        return set()

    @cached_property
    def cleanups(self) -> set[trio.Event]:
        """The events that signal the end of background clean-ups; see :meth:`clean_up_later`."""
        return set()

    @cached_property
    def pacer(self) -> Pacer:
        """Runs the long computations in the backend's loop."""
        return Pacer()

    async def run_steps(self, steps: Steps[T]) -> T:
        """Return the result of a long computation, in any loop. Only the backend's loop has work
        for which it must pause."""
        return await self.pacer.run(steps) if self.loop.is_current else finish(steps)

    async def compute(self, objects: int, function: Callable[[*Ts], T], *args: *Ts) -> T:
        """Return ``function(*args)``, in any loop; see :func:`pyswarm._base.steps.compute`."""
        return await self.run_steps(compute(objects, function, *args))

    def clean_up_later(self, function: Callable[[], Awaitable[object]]) -> None:
        """Run ``function`` in the background. Later API calls and the end of the cluster's block
        wait for it to finish, so the application never sees the objects that ``function`` is about
        to remove. ``function`` must end within a limited time."""
        ended = trio.Event()

        def on_done() -> None:
            self.cleanups.discard(ended)
            ended.set()

        self.cleanups.add(ended)
        self.loop.spawn(function, on_done=on_done)

    async def wait_cleaned_up(self) -> None:
        """Wait for the clean-ups that have begun so far."""
        for ended in tuple(self.cleanups):
            await ended.wait()

    def describe(self) -> str:
        """Return the text that identifies the swarm in the ``repr`` of a ``Cluster``."""
        return f"node={self.node_id} addr={self.addr}" + (" closed" if self.has_stopped else "")


class ForwardingBackend(Backend, Protocol):
    """A backend that has another process run each method."""

    forwards: ClassVar[bool] = True

    async def call(
        self, operation: Operation, target: Target, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        """Run a method in the other process and return its result."""

    def open(
        self, operation: Operation, target: Target, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Stream[Any]:
        """Open a stream in the other process and return it. Any thread may call this."""


class StoreBackend(Backend, Protocol):
    """A backend against whose store the methods run.

    A method that reads passes a query, ``question``: a function that takes the store and returns a
    result. It runs between two commits, so it sees one version of the whole store.
    """

    nursery: trio.Nursery
    """For background tasks, which end with the backend."""
    log_broker: LogSource
    images: core.ImageResolver | None
    """Resolves the tag of a service's image to a digest."""

    # -- the store

    @property
    def store(self) -> Store:
        """The store as it is now, which may lag behind the leader's store."""

    @property
    def epoch(self) -> int:
        """The store's epoch. It changes after a restore, when version numbers are reused."""

    @property
    def is_catching_up(self) -> bool:
        """Whether the store may lag far behind the leader's store, as it does after a restart."""

    def now(self) -> float:
        """Return the seconds since the Unix epoch, by the node's clock."""

    def check_alive(self) -> None:
        """Raise ``Unavailable`` if the backend has stopped."""

    def check_manager(self) -> None:
        """Raise ``FailedPrecondition`` on a worker."""

    async def status(self) -> Status:
        """Return the node's view of itself and the swarm, without waiting for a leader."""

    # -- reading

    async def barrier(self) -> Store:
        """Return the store with everything that was committed before this call."""

    async def read(self, question: Callable[[Store], T], *, stale: bool = False) -> T:
        """Run ``question`` on the store. The read is linearizable unless it is ``stale``."""

    async def read_in_steps(
        self, question: Callable[[Store], Steps[T]], *, stale: bool = False
    ) -> T:
        """Like :meth:`read`, for a query whose cost grows with the swarm. A node pauses it, and it
        still sees one version of the store."""
        return await self.read(lambda store: finish(question(store)), stale=stale)

    @asynccontextmanager
    async def open_view(self) -> AsyncIterator[View]:
        """Provide a view of the store for a query that may pause, in the backend's loop. This waits
        while too many earlier versions are in use."""
        pacer = self.pacer
        if must_wait := not pacer.may_keep(self.store.version):
            await pacer.wait_for_room()
        with core.View(self.store) as view, pacer.keeping(view.version):
            if must_wait:
                await pacer.pause()
            yield view

    async def read_first(self, question: Callable[[Store], T]) -> T:
        """Run ``question`` at the beginning of a wait, which may tolerate a lost leader for longer
        than a plain read."""
        return await self.read(question)

    async def find(self, kind: str, reference: str, *, stale: bool = False) -> Any:
        """Return the object with this id, name or unique prefix of an id."""
        if not isinstance(reference, str):
            reference = str(getattr(reference, "id", reference))
        name = core.trimmed(reference)
        return await self.read(
            lambda store: core.lookup.find(store, kind, name, self_id=self.node_id), stale=stale
        )

    @property
    def serves_old_client(self) -> bool:
        """Whether the present call comes from a client of 1.5."""
        return False

    async def list(
        self, kind: str, filters: dict[str, Any], *, stale: bool = False
    ) -> builtins.list[Any]:
        """Return the objects of a kind that match every filter."""
        normalized = {
            key: value if key.endswith("label") else core.trimmed(getattr(value, "id", value))
            for key, value in filters.items()
        }
        if not self.serves_old_client:  # which may send `KEY=`
            for key in ("label", "node_label"):
                if normalized.get(key) is not None:
                    normalized[key] = core.checked_label_filter(normalized[key])
        candidates, matches = await self.read(
            lambda store: core.lookup.search(store, kind, normalized, self_id=self.node_id),
            stale=stale,
        )
        return await self.run_steps(select(matches, candidates)) if matches else candidates

    # -- waiting

    async def wait_ready(self, timeout: float | None) -> None:
        """Wait until there is a leader and the node is ready. Raises ``DeadlineExceeded``."""

    async def wait_changed(self, interest: Interest | None = None) -> int:
        """Wait for the next commit, or for the backend's end. With ``interest``, other commits may
        be skipped. Return a version below which no commit of this wait was of interest."""

    async def wait_outdated(self, view: View) -> None:
        """Wait for a commit that may change what was read from ``view``, or for the backend's end.
        Such a commit may have arrived already."""
        if view.is_outdated(self.store):
            await trio.lowlevel.checkpoint()
        else:
            await self.wait_changed(core.interest_in(view.topics))

    def is_watch_idle(self, interest: Interest, store: Store) -> bool:
        """Return True if ``store`` is known to have no unreported change of ``interest``."""
        return False

    async def wait_until(
        self,
        look: Callable[[Store], T | None],
        *,
        timeout: float | None = None,
        late: Callable[[], SwarmError] | None = None,
        topic: Topic | None = None,
    ) -> T:
        """Call the query ``look`` with the store after each commit, or at least after those of
        ``topic``, and return its first result that is not None.

        After ``timeout`` seconds, the error that the function ``late`` returns is raised, by
        default ``DeadlineExceeded``.
        """

    async def wait_in_steps(
        self,
        look: Callable[[Store], Steps[T | None]],
        *,
        timeout: float | None = None,
        late: Callable[[Store], Steps[SwarmError]] | None = None,
        due_in: Callable[[], float] = lambda: inf,
    ) -> T:
        """Like :meth:`wait_until`, for a query whose cost grows with the swarm. A node repeats it
        only after a change of something that it has read. If its result also depends on the time,
        ``due_in`` returns the seconds after which it must be repeated anyway."""
        error = None if late is None else lambda: finish(late(self.store))
        return await self.wait_until(lambda store: finish(look(store)), timeout=timeout, late=error)

    def convergence_watcher(self, seen: Service, *, monitored: bool) -> core.ConvergenceWatcher:
        """Return the watcher that decides when a wait for a service ends."""
        return core.ConvergenceWatcher(seen, self.make_scheduler, monitored=monitored)

    # -- writing

    async def request(self, body: Any, *, timeout: float | None = None) -> Any:
        """Send a request to the leader and return its result. Raises the leader's typed error."""

    def is_unchanged(self, wanted: ServiceSpec, current: ServiceSpec) -> bool:
        """Return whether the swarm would store ``wanted`` as ``current``."""
        return wanted == current

    def ignored_settings(self, spec: ServiceSpec | NetworkSpec) -> tuple[str, ...]:
        """Return a warning for each setting in ``spec`` that will have no effect."""

    def check_driver(self, name: str) -> None:
        """Raise ``NotFound`` if the secret driver is known not to exist."""

    # -- predictions

    @property
    def make_scheduler(self) -> core.MakeScheduler:
        """The factory of a scheduler that decides as the swarm's does."""

    @property
    def admission(self) -> Admission:
        """The admission functions that a request of the current caller would pass through."""

    # -- keys and payloads

    async def seal(self, data: bytes) -> Sealed:
        """Seal a payload before it enters a request."""

    async def open_sealed(self, sealed: Sealed) -> bytes:
        """Open a sealed payload. Only managers can do this."""

    async def has_payload(self, thing: Secret | Config, payload: bytes) -> bool:
        """Return whether a secret or config has this payload, as far as is known without a
        write."""
        return thing.payload is not None and await self.open_sealed(thing.payload) == payload

    async def unlock_key_of(self, swarm: Swarm) -> str:
        """Return the swarm's unlock key as a string, or "" while autolock is off."""

    async def wait_unlock_key_in_use(self, written: Swarm) -> None:
        """Wait until a restart of this process's node would need the unlock key of ``written``."""


class NodeBackend(StoreBackend, Protocol):
    """A backend with a running node, for the methods that need more than a store."""

    log_broker: LogBroker
    usage_broker: UsageBroker

    def observe(self, event: str, level: str, fields: dict[str, Any]) -> None:
        """Log an event of the node, and pass it to its observer."""

    @property
    def drivers(self) -> SecretDrivers:
        """The functions that supply payloads of secrets and configs."""

    @property
    def executor(self) -> core.Executor | None:
        """The executor of the node's tasks."""

    @property
    def mesh(self) -> Mesh:
        """The node's routing mesh."""

    @property
    def names(self) -> core.Names:
        """The names that the node's DNS server knows."""

    @property
    def swarm_id(self) -> str:
        """The id of the node's swarm."""

    @property
    def signers(self) -> Signers:
        """This node's access to external CAs."""

    @property
    def suspects(self) -> Suspects | None:
        """What a health check has to examine; None on a worker. Only for the node's loop."""

    def current_status(self, *, counts_tasks: bool = True) -> Status:
        """The synchronous form of :meth:`status`, for code in the node's loop. Counting the tasks
        reads all of them."""

    async def backup(self, path: str | os.PathLike[str], *, stale: bool) -> core.Backup:
        """Write a backup to ``path`` with everything that was committed before this call."""

    async def capture(self, *, stale: bool) -> Image:
        """Return what :meth:`backup` would write."""

    async def plan_recovery(self) -> Recovery:
        """Return what a recovery from a lost quorum would do now."""

    async def recover(self, plan: Recovery) -> None:
        """Carry out ``plan``, unless that has been done, and wait for the new leader."""

    async def leave(self, *, force: bool) -> None:
        """Leave the swarm: stop the node and delete the swarm's state from its disk."""

    async def crash(self) -> None:
        """Stop at once, as if the process had died."""

    async def wait_stopped(self) -> str:
        """Wait until the node has stopped, and return the reason."""


@runtime_checkable
class ComparesSecrets(Protocol):
    """A backend that cannot read the payloads of secrets, but can ask its swarm to compare a secret
    with a given payload. The comparison is a write, so it needs a writable connection."""

    async def compare(self, secret: Secret, payload: bytes, /) -> bool:
        """Return whether the secret has this payload, and remember that for ``has_payload``."""
        ...

    def is_known(self, secret: Secret, /) -> bool:
        """Return whether ``has_payload`` can tell without a comparison."""
        ...


def forwards(backend: Backend) -> TypeGuard[ForwardingBackend]:
    """Return whether methods run in another process."""
    return backend.forwards


def has_node(backend: Backend) -> TypeGuard[NodeBackend]:
    """Return whether the backend's node runs in this process."""
    return supports(backend, "node")


def supports(backend: Backend, feature: Feature) -> bool:
    """Return whether the backend has a feature."""
    return feature not in backend.unsupported


def require(backend: Backend, feature: Feature) -> None:
    """Raise the error from the backend's row of the table, if it lacks the feature."""
    if feature in backend.unsupported:
        if (refusal := backend.unsupported[feature]) is None:
            raise Unimplemented(f"this connection does not support {feature!r}")
        raise refusal.error(refusal.message, hint=refusal.hint)


def require_node(backend: Backend, feature: Feature) -> NodeBackend:
    """Call :func:`require` for a feature that needs a running node, and return the backend."""
    require(backend, feature)
    assert has_node(backend), f"a backend without a node must list {feature!r} as unsupported"
    return backend


async def with_timeout(
    wait: Callable[[], Awaitable[T]],
    timeout: float | None,
    timeout_error: Callable[[], SwarmError] | None = None,
) -> T:
    """Run ``await wait()`` for at most ``timeout`` seconds (None: no limit). Raises
    ``timeout_error()`` afterwards, and ``InvalidArgument`` for an invalid timeout.
    """
    if timeout is None:
        return await wait()
    seconds = checked_timeout(timeout)
    timeout_error = timeout_error or (lambda: DeadlineExceeded(f"not within {seconds:g} s"))
    with TimeLimit(seconds, timeout_error, grace=CLEAN_UP_S):
        return await wait()

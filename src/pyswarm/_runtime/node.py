"""A running node: its machine, and the I/O around it.

``run_node`` drives a :class:`~pyswarm._core.node.NodeMachine` on the trio loop it is called in,
with a disk, a network and an executor. Only this module carries out the machine's effects:

================ =============================================================================
``SendTo``       to the network; payloads are unsealed here, only for the node that may see them
``PersistLog``   to the log's storage, on its own disk thread; ``Persisted`` is the answer
``SaveSnapshot`` to the same thread, separately from the log's writes
``WrapKeys``     to the keys of the node's directory (see ``storage.autolock``)
``SaveBlob``     to the node's state records
``Perform``      to the executor, through its bridge
``Reply``        to the caller that waits in :meth:`RunningNode.call`
``Published``    to watchers
``Observed``     to the logger and the observer
``Halted``       ends the run
================ =============================================================================

``call``, ``request`` and ``read`` may be awaited in any loop, and run there. They touch the machine
and its store only in functions that they pass to the node's loop.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from typing import Any, TypeVar

import attrs
import trio

from pyswarm._base.backoff import backoff
from pyswarm._base.env import Clock, Entropy, Rng, system_entropy
from pyswarm._base.ids import new_id
from pyswarm._base.machine import Effect
from pyswarm._core.agent import AgentStopped, NetworksChanged, Perform, SaveTask, TrafficChanged
from pyswarm._core.agent.abilities import OutlivesNodes, RestoresTasks
from pyswarm._core.agent.executor import STOP_GRACE_SECONDS
from pyswarm._core.network import NetworksView
from pyswarm._core.node import (
    Barrier,
    Call,
    DropLog,
    FromExecutor,
    FromPeer,
    Halted,
    KeysWrapped,
    NodeMachine,
    Observed,
    Persisted,
    PersistLog,
    Published,
    Reply,
    SaveBlob,
    SaveSnapshot,
    SendTo,
    SessionBroken,
    SnapshotSaved,
    Stop,
    Wake,
    WrapKeys,
)
from pyswarm._core.node.calls import HandOver
from pyswarm._core.node.effects import FetchPayloads
from pyswarm._core.node.inputs import take_next_input
from pyswarm._core.node.listeners import Interest, Listeners
from pyswarm._core.node.manager import DISK_KEY, MANAGER_COUNT_KEY
from pyswarm._core.node.messages import ForwardRequest, RaftPacket
from pyswarm._core.node.turn import APPLIED_KEY, Answer, recorded_answer
from pyswarm._core.store import Commit, Store
from pyswarm._core.store.records import keeps_records
from pyswarm._io.dataplane.attachments import NetworkAttachments
from pyswarm._io.dataplane.host_ports import HostPorts
from pyswarm._io.dataplane.hosts_files import TaskNames
from pyswarm._io.dataplane.mesh import Mesh
from pyswarm._io.dataplane.rootless import NodeNetworks
from pyswarm._io.ioutil.calls import DirectCall
from pyswarm._io.ioutil.clock import LagMonitor, SystemClock, lease_clock, simulated_clock
from pyswarm._io.ioutil.concurrency import ConcurrencyHint
from pyswarm._io.ioutil.loops import trio_loop
from pyswarm._io.ioutil.observe import Counters, Observer, SafeObserver, log_event
from pyswarm._io.ioutil.outcomes import note_write, uncertain_refusal, with_unknown_outcome
from pyswarm._io.ioutil.temporary import has_temporary_directory
from pyswarm._io.ioutil.waiter import Waiter
from pyswarm._runtime.backup_progress import RunningBackup
from pyswarm._runtime.callers import current_caller
from pyswarm._runtime.certificate_check import CertificateCheck
from pyswarm._runtime.commit_wait import wait_for_commit
from pyswarm._runtime.disk_lock import KeyWrapper
from pyswarm._runtime.driver import INBOX_MAX, Driver, driver_class
from pyswarm._runtime.guarded_endpoint import GuardedEndpoint
from pyswarm._runtime.network import (
    DefaultNetwork,
    Endpoint,
    MemoryEndpoint,
    MemoryNetwork,
    Network,
)
from pyswarm._runtime.node_disk import Disk
from pyswarm._runtime.plugin_faults import PluginFaults
from pyswarm._runtime.request_ids import current_call, history_lost_error
from pyswarm._runtime.revocations import Revocations
from pyswarm._runtime.secret_drivers import SecretDrivers
from pyswarm._runtime.tls.endpoint import TlsEndpoint
from pyswarm.errors import Cancelled, Compacted, DeadlineExceeded, SwarmError, Unavailable
from pyswarm.executors.bridge import ExecutorBridge, open_bridge
from pyswarm.model import Request, Sealed
from pyswarm.model.requests import RequestScope
from pyswarm.model.session import Assignments, Driven, Plain, SessionChanged, SessionOpened
from pyswarm.raft import RaftConfig, Snapshot
from pyswarm.secretstore import Sealer
from pyswarm.storage import DiskFull
from pyswarm.storage.protocol import SyncTimes

T = TypeVar("T")

REQUEST_TIMEOUT_S = 20.0
"""The default timeout of a request: the same as Docker's."""

RETRY_FIRST_S = 0.05
RETRY_MAX_S = 0.5
"""The longest pause between attempts at a request while there is no leader."""

RECORD_RETENTION_MIN_S = 2.0
"""The time for which a new record of a request is certain to exist: no swarm handles enough
requests in this time to evict it."""

GONE_REASONS, CRASHED = ("left", "removed"), "crashed"
"""Values of ``Halted.reason``. ``GONE_REASONS`` mean that the node has left the swarm permanently,
and ``CRASHED`` means that it stopped as if it had been killed."""

STOP_SLACK_S = 5.0
"""The extra time that a stopping node gets, beyond the longest grace period of its tasks."""

_BARRIER = Barrier()


class _CallTimedOut(Exception):
    """The caller's timeout has passed."""


class RunningNode:
    """A running node, created by :func:`run_node`."""

    def __init__(
        self,
        machine: NodeMachine,
        disk: Disk,
        network: Network,
        addr: str,
        *,
        clock: Clock,
        entropy: Entropy,
        observer: Observer | None,
    ) -> None:
        self.machine = machine
        self.clock = clock
        self._elapsed = lease_clock()  # unlike the monotonic clock, it includes time in suspend
        self.entropy = entropy
        name = machine.config.description.hostname
        self.observer: Observer = (
            SafeObserver(observer, name) if observer is not None else Counters()
        )
        self.halted: Halted | None = None
        self.lag_s: float = 0.0
        self.plugin_faults: PluginFaults = PluginFaults(clock.monotonic)
        self.certificate_check: CertificateCheck = CertificateCheck(clock, self.observe)
        self.peer_problem: str = ""
        """The description of a second swarm behind this replica's name, or ""."""
        self.rejoin_progress: Callable[[], str] | None = None
        """On a replica, returns what its successor waits for once this node's disk is refused."""
        self.backup: RunningBackup | None = None
        """The continuous backup, if the node was started with ``backup``."""
        self.passes_executor_on: bool = False
        """Whether the executor stays open for another node if this node's disk is refused."""
        self.ended: trio.Event = trio.Event()
        """Set once the node has halted and has released its address and its executor."""
        config = machine.config
        ticks = (config.raft or RaftConfig(id=1)).election_timeout_ticks
        self._lag = LagMonitor(
            ticks * config.tick_s / 2, lambda fields: self.observe("loop.late", "warning", fields)
        )
        self._rng = Rng(int.from_bytes(entropy(16), "big"))
        self.disk = disk
        self._loop = trio_loop()
        self._waiters: dict[int, Waiter | DirectCall] = {}
        """The calls that have no answer yet, by token. Only the node's loop changes it."""
        self._tokens = count(1)
        self._request_id_prefix = new_id(self._rng)
        """The common prefix of this run's request ids; a number follows it."""
        self._request_numbers = count(1)
        self._concurrency = ConcurrencyHint()
        self._listeners = Listeners()
        self._sealer: tuple[Any, Sealer] | None = None
        self._bridge: ExecutorBridge | None = None
        self.began: trio.Event = trio.Event()
        self._halted = trio.Event()
        self.keys: KeyWrapper = KeyWrapper(
            disk, lambda needs: self.driver.post(KeysWrapped(needs)), self.observe
        )
        if machine.manager is None and disk.directory.unlock_key is not None:
            self.keys.request_wrap(WrapKeys(b"", 0))  # a crash interrupted this node's demotion
        self._run_scope = trio.CancelScope(shield=True)
        self.message_handlers: dict[type, Callable[[Any, str, Any], None]] = {}
        """Handlers for the messages that bypass the machine, such as log requests, by class."""
        self.message_completers: dict[type, Callable[[str, Any], None]] = {}
        """Functions that complete an outgoing message of the machine and send it, by message
        class."""
        self.drivers: SecretDrivers = SecretDrivers(
            machine, self.plugin_faults, lambda done: self.driver.post(done)
        )
        self.driver: Driver = driver_class()(
            machine,
            clock,
            wake=self._wake,
            perform=self._perform,
            on_lag=self._note_lag,
            gather=take_next_input,
            after_batch=self._loop.deliver_answers,
        )
        self.endpoint: Endpoint = network.attach(addr, lambda: machine.identity, self._receive)
        self._revocations: Revocations | None = None
        if isinstance(self.endpoint, TlsEndpoint):
            self._revocations = Revocations(disk, self.endpoint.restrict)
            self._follow_revocations()
        elif type(self.endpoint) is not MemoryEndpoint:
            self.endpoint = GuardedEndpoint(self.endpoint, self.plugin_faults, name)
        self._is_over_sockets = not isinstance(network, MemoryNetwork)
        self._create_data_plane(network)

    def _create_data_plane(self, network: Network) -> None:
        self.networks: NetworksView = NetworksView()  # this node's view of its tasks' networks
        self.names: TaskNames = TaskNames(self.networks, self.disk.path)
        self.overlay: NodeNetworks = NodeNetworks(self.machine.agent, self.networks, self.observe)
        self.attachments: NetworkAttachments = NetworkAttachments(self.overlay, self.names)
        # Real sockets cannot be served while a test's clock jumps.
        is_standalone = isinstance(network, DefaultNetwork) and simulated_clock() is None
        self.mesh: Mesh = Mesh(
            self.machine.agent,
            self.endpoint,
            self.observe,
            self.overlay,
            is_standalone=is_standalone,
        )
        self.overlay.followers = self.names.update, self.mesh.follow

    # -- for callers ------------------------------------------------------------------------

    @property
    def store(self) -> Store:
        """This member's committed state. Raises ``FailedPrecondition`` on a worker."""
        return self.machine.store

    async def call(
        self,
        body: Any,
        *,
        timeout_s: float = REQUEST_TIMEOUT_S,
        remaining_s: float | None = None,
        then: Callable[[Any], Any] | None = None,
        send_by: float | None = None,
    ) -> Any:
        """Give ``body`` to the machine, once, and return its answer or raise its error.
        ``remaining_s`` is the part of the timeout that earlier attempts have left. ``then``
        converts the answer, in the node's loop. A call that reaches that loop after the elapsed
        time ``send_by`` is refused."""
        wait_s = timeout_s if remaining_s is None else remaining_s
        token = next(self._tokens)
        submit = partial(self._submit, token, body, wait_s, send_by)
        try:
            if self.machine.manager is not None:  # a manager enforces deadlines itself
                return await self._loop.await_answer(submit, then)
            return await self._loop.run(self._call_as_worker, submit, then, wait_s)
        except (_CallTimedOut, trio.TooSlowError):
            raise DeadlineExceeded(
                f"no answer within {timeout_s:g} s", details={"outcome": "unknown"}
            ) from None
        finally:
            if token in self._waiters:  # the caller has given up, perhaps in another thread
                self._loop.soon(partial(self._waiters.pop, token, None))

    async def _call_as_worker(
        self, submit: Callable[..., None], then: Callable[[Any], Any] | None, wait_s: float
    ) -> Any:
        with trio.fail_after(wait_s):
            return await self._loop.await_answer(submit, then)

    def _submit(
        self,
        token: int,
        body: Any,
        wait_s: float,
        send_by: float | None,
        waiter: Waiter | DirectCall,
    ) -> None:
        if self.halted is not None:
            raise Unavailable("this node has stopped")
        if send_by is not None and self._elapsed() > send_by:
            raise Unavailable("a blocked event loop has delayed this call", hint="retry it")
        if self.driver.waiting >= INBOX_MAX:
            raise Unavailable(f"{INBOX_MAX} inputs are queued for this node", hint="retry later")
        now = self.clock.monotonic()
        waiter.deadline, self._waiters[token] = now + wait_s, waiter
        # Concurrent callers wait for the driver, so that their requests share a turn.
        if type(waiter) is DirectCall:
            is_concurrent = self._loop.has_queued_calls
        else:
            is_concurrent = self._concurrency.has(id(trio.lowlevel.current_task()), now)
        (self.driver.post if is_concurrent else self.driver.act)(Call(token, body, waiter.deadline))

    async def request(
        self,
        body: Any,
        *,
        request_id: str = "",
        timeout_s: float = REQUEST_TIMEOUT_S,
        scope: RequestScope | None = None,
    ) -> Any:
        """Send a request to the current leader and return its result.

        Retries share a request id, so the request is applied once. While there is no leader, this
        method retries with back-off as long as enough managers are reachable to elect a leader.
        Otherwise, or at the timeout, it raises the last error. That error has the outcome
        ``"unknown"`` if any attempt may have been applied.
        """
        call = current_call()
        if call is not None:
            request_id = request_id or call.request_id(body)
            if call.age is not None:
                await self._read_current(call.find_earlier_requests, timeout_s)
                call.repeat(request_id)
        elif not request_id:
            request_id = f"{self._request_id_prefix}.{next(self._request_numbers)}"
        started = self.clock.monotonic()
        caller = current_caller(self.machine)
        request = Request(request_id, body, None, scope, caller, call.id if call else "")

        def measure(answer: Any) -> Any:
            if (manager := self.machine.manager) is not None:
                manager.times.writes.add(self.clock.monotonic() - started)
            return answer

        answer = await self._call_with_retries(request, timeout_s, measure)
        note_write()
        return answer

    async def barrier(self, *, timeout_s: float = REQUEST_TIMEOUT_S) -> Store:
        """Return the store once it contains everything that was committed before the call."""
        return await self.read(lambda store: store, timeout_s=timeout_s)

    async def read(
        self, question: Callable[[Store], T], *, timeout_s: float = REQUEST_TIMEOUT_S
    ) -> T:
        """Return ``question(store)`` once the store contains everything that was committed before
        the call. A retried call gets the state that its first execution read; see
        :mod:`~.request_ids`."""
        call = current_call()
        if call is None or call.age is None:
            return await self._read_current(question, timeout_s)
        return await self._read_current(lambda store: question(call.view(store)), timeout_s)

    async def _read_current(self, question: Callable[[Store], T], timeout_s: float) -> T:
        manager = self.machine.manager
        if manager is not None and manager.is_store_current and self.halted is None:
            if self._loop.is_current:
                return question(manager.store)
            # Another thread may have seen the manager in the middle of a step, so ask again.
            if answers := await self._loop.evaluate(
                lambda: [question(manager.store)] if manager.is_store_current else []
            ):
                return answers[0]
        started = self.clock.monotonic()

        def ask(_: None) -> tuple[Any, Exception | None]:
            if manager is not None:
                manager.times.reads.add(self.clock.monotonic() - started)
            try:
                return question(self.machine.store), None
            except Exception as error:  # it is not a failure of the attempt, to be retried
                return None, error

        value: T
        value, error = await self._call_with_retries(_BARRIER, timeout_s, ask)
        try:
            if error is not None:
                raise error
            return value
        finally:
            del error  # its traceback refers to this frame

    async def _call_with_retries(
        self, body: Any, timeout_s: float, then: Callable[[Any], Any]
    ) -> Any:
        deadline = self.clock.monotonic() + timeout_s
        started = self._elapsed()
        remaining, retries, is_in_doubt = timeout_s, 0, False
        while True:
            is_sent, term = False, self._applied_term()
            try:
                send_by = started + RECORD_RETENTION_MIN_S if is_in_doubt else None
                if send_by is not None and self._elapsed() > send_by:
                    question = partial(self._may_repeat_until, body, started)
                    found = await self._read_current(question, remaining)
                    if isinstance(found, Answer):
                        break
                    send_by = found
                    remaining = max(deadline - self.clock.monotonic(), 0.001)
                is_sent = True
                return await self.call(
                    body, timeout_s=timeout_s, remaining_s=remaining, then=then, send_by=send_by
                )
            except Unavailable as error:
                is_in_doubt |= error.outcome == "unknown" and isinstance(body, Request)
                pause = backoff(RETRY_FIRST_S, RETRY_MAX_S, retries)
                retries += 1
                if self.halted is not None or _is_permanent(error) or remaining <= pause:
                    if is_in_doubt:
                        with_unknown_outcome(error)
                    raise
            except SwarmError as error:
                if is_in_doubt and not (is_sent and self._was_rejected_by_leader(error)):
                    raise uncertain_refusal(error)  # noqa: B904  (it sets the cause)
                raise
            with suppress(Cancelled):  # if the loop has ended, the next attempt reports that
                await self._loop.run(self._wait_for_new_term, term, pause)
            remaining = max(deadline - self.clock.monotonic(), 0.001)
        if found.error is not None:
            raise found.error
        return found.value

    def _may_repeat_until(self, request: Request, started: float, store: Store) -> float | Answer:
        """Return the elapsed time by which ``request`` must be sent again, or its answer if it must
        not be sent. A record that exists now may expire before a retry reaches the leader."""
        if (record := store.get("request", request.id)) is not None:
            return recorded_answer(store, store, record)
        now = self._elapsed()
        if not keeps_records(store, now - started):
            return Answer(error=history_lost_error())
        return now + RECORD_RETENTION_MIN_S

    def _applied_term(self) -> int:
        manager = self.machine.manager
        return 0 if manager is None else manager.applied_term

    async def _wait_for_new_term(self, term: int, pause_s: float) -> None:
        """Pause between two attempts, but only until a new leader has committed something. By the
        end of an election the back-off is long, and waiting it out would add much to the outage."""
        with trio.move_on_after(pause_s * (0.5 + self._rng.random())):
            await trio.lowlevel.checkpoint()
            while self.halted is None and self._applied_term() == term:
                await self.wait_changed()

    def _was_rejected_by_leader(self, error: SwarmError) -> bool:
        """Return whether the leader recorded this rejection, so that it applies to every attempt.
        Other errors come from this node (after a demotion, or because the leader runs an older
        version) or from a bug."""
        is_local = self.machine.manager is None or "format" in error.details
        return not (is_local or isinstance(error, Cancelled) or "outcome" in error.details)

    async def watch(
        self, after: int | None = None, kinds: Collection[str] | None = None
    ) -> AsyncIterator[Commit]:
        """Yield every commit after version ``after`` (None: from now on), as it is installed here.

        Raises ``Compacted`` if the history does not reach back so far, after a snapshot replaced
        the store, and if the reader is too slow. Then list the objects and watch again.
        """
        store = self.machine.store
        watch = store.watch(after, kinds)
        try:
            while True:
                while commits := watch.take():
                    for commit in commits:
                        yield commit
                if self.halted is not None:
                    return
                if self.machine.store is not store:
                    raise Compacted(
                        "a snapshot replaced the store: list the objects and start a new watch"
                    )
                await self.wait_changed()
        finally:
            watch.close()

    async def wait_changed(self, interest: Interest | None = None) -> int:
        """Wait until the next commit of ``interest`` is installed here, or the node halts or is
        demoted. Return a version below which no commit of this wait was of interest."""
        if self.halted is not None:
            return 0
        return await wait_for_commit(self._loop, self._listeners, interest)

    def is_watch_idle(self, interest: Interest, store: Store) -> bool:
        """See ``Listeners.is_idle``."""
        return self._listeners.is_idle(interest, store)

    def seal(self, data: bytes) -> Sealed:
        """Seal a payload under the swarm's key, before it enters a request."""
        return self._current_sealer().seal(data)

    def open_sealed(self, sealed: Sealed) -> bytes:
        """Decrypt a sealed payload. Only managers can do this."""
        return self._current_sealer().open(sealed)

    def send(self, addr: str, message: Any, node_id: str = "") -> bool:
        """Send a message that belongs to the runtime and not to the machine."""
        return self.endpoint.send(addr, message, node_id)

    @property
    def sync_times(self) -> SyncTimes | None:
        """Durations of the disk's writes; None in memory."""
        return self.disk.sync_times

    @property
    def bridge(self) -> ExecutorBridge:
        """The bridge to this node's executor."""
        assert self._bridge is not None
        return self._bridge

    # -- inputs and effects -----------------------------------------------------------------

    def _wake(self) -> Wake:
        now = self.clock.monotonic()
        for token in [token for token, waiter in self._waiters.items() if waiter.deadline <= now]:
            self._waiters.pop(token).answer(None, _CallTimedOut())
        return Wake(self.clock.realtime())

    def _follow_revocations(self) -> None:
        if self._revocations is not None and self.machine.manager is not None:
            self._revocations.follow(self.machine.manager.store)

    def _on_broken(self, broken: SessionBroken) -> None:
        """Tell the machine of a broken connection, unless its peer only claimed the address of a
        manager."""
        machine = self.machine
        if broken.node_id:
            leader = machine.manager.leader if machine.manager is not None else None
            known = (*machine.managers, *machine.agent.managers, machine.agent.manager, leader)
            ids = [one.node_id for one in known if one is not None and one.addr == broken.addr]
            if any(ids) and broken.node_id not in ids:
                return
        self.driver.post(broken)

    def _receive(self, identity: Any, addr: str, message: Any) -> None:
        if type(message) in (SessionOpened, SessionChanged) and self._revocations is not None:
            self._revocations.learn(message.trust)
        handler = self.message_handlers.get(type(message))
        if handler is not None:
            handler(identity, addr, message)
        elif self.driver.waiting < INBOX_MAX:  # otherwise it is dropped, as any message may be
            # Raft messages and a forwarded request delay a commit, so they are handled inline,
            # without a switch to the driver's task. Requests that arrive together are queued, so
            # that they share a turn. All messages on an in-memory network are queued too, because
            # there the sender is another node in the middle of its own step.
            if type(message) is ForwardRequest:
                is_urgent = isinstance(self.endpoint, TlsEndpoint) and not self.endpoint.has_more
            else:
                is_urgent = self._is_over_sockets and type(message) is RaftPacket
            (self.driver.act if is_urgent else self.driver.post)(FromPeer(identity, addr, message))

    def _perform(self, effect: Effect) -> None:
        match effect:
            case Reply():
                if (waiter := self._waiters.pop(effect.token, None)) is not None:
                    waiter.answer(effect.value, effect.error)
            case SendTo():
                self._send_now(effect.node_id, effect.addr, effect.message)
            case PersistLog():
                self._persist(effect.ready, effect.seat)
            case Published(commit):
                self._follow_revocations()
                if commit is None or self.machine.manager is None:
                    self._listeners.wake_all()
                else:
                    self._listeners.on_commit(commit, self.machine.manager.store)
            case Perform():
                self.bridge.perform(effect)
            case TrafficChanged(update):
                self.mesh.learn(update)
            case NetworksChanged():
                self.overlay.learn(effect)
                if effect.full:
                    self.bridge.assigned(dict(self.machine.agent.tasks()))
            case SaveTask():
                self.disk.save_task(effect.task_id, effect.task, effect.status)
            case SaveBlob(name, data):
                self.disk.save(name, data)
            case SaveSnapshot(snapshot, member_id, keep_old):
                self._save_snapshot(snapshot, member_id, keep_old)
            case FetchPayloads():
                self.drivers.fetch(effect)
            case WrapKeys():
                self.keys.request_wrap(effect)
            case DropLog():
                self.disk.drop_log()
                self._listeners.wake_all()  # a demoted manager installs no further commit
            case Observed(event, fields, level):
                log_event(self.machine.config.description.hostname, event, level, fields)
                self.observer.event(event, fields)
            case Halted():
                self._on_halted(effect)
            case AgentStopped():
                pass
            case _:
                raise AssertionError(f"nobody performs {effect!r}")

    def _send_now(self, node_id: str, addr: str, message: Any) -> None:
        """Send a message of the machine."""
        if isinstance(message, Assignments) and message.dependencies:
            message = attrs.evolve(
                message,
                dependencies=tuple(
                    attrs.evolve(dependency, payload=self._unseal(dependency.payload))
                    for dependency in message.dependencies
                ),
            )
        complete = self.message_completers.get(type(message))
        if complete is not None:
            complete(addr, message)
        elif not self.endpoint.send(addr, message, node_id):
            self._on_broken(SessionBroken(addr, node_id=node_id))

    def _unseal(self, payload: Sealed | Plain | Driven) -> Plain | Driven:
        return Plain(self.open_sealed(payload)) if isinstance(payload, Sealed) else payload

    def _current_sealer(self) -> Sealer:
        keys = self.machine.store.swarm.sealing_keys
        if self._sealer is None or self._sealer[0] is not keys:
            self._sealer = (keys, Sealer(keys, self.entropy))
        return self._sealer[1]

    def _persist(self, ready: Any, member_id: int) -> None:
        started = self.clock.monotonic()

        def done(error: BaseException | None) -> None:
            self.observer.observe("log.persist_s", self.clock.monotonic() - started)
            result = Persisted(ready.number, member_id)
            if error is not None:
                is_final = not isinstance(error, DiskFull)
                result = Persisted(ready.number, member_id, str(error), is_final)
            self.driver.act(result)

        self.disk.persist(ready, done)

    def _save_snapshot(self, snapshot: Snapshot, member_id: int, keep_old: int) -> None:
        manager, started = self.machine.manager, self.clock.monotonic()

        def done(error: BaseException | None) -> None:
            if manager is not None:
                manager.times.snapshots.add(self.clock.monotonic() - started)
            message = None if error is None else str(error)
            self.driver.post(SnapshotSaved(snapshot.index, member_id, message))

        self.disk.save_snapshot(snapshot, keep_old, done)

    def _note_lag(self, late: float) -> None:
        self.lag_s = max(late, self.lag_s * 0.9)
        self.observer.observe("loop.lag_s", late)
        if self._lag.note(late, self.clock.monotonic()) and self.machine.is_leader:
            self.driver.post(Call(0, HandOver()))

    def observe(self, event: str, level: str, fields: dict[str, Any]) -> None:
        """Log an event, and pass it to the observer."""
        self._perform(Observed(event, fields, level))

    def _on_halted(self, halted: Halted) -> None:
        self.halted = halted
        self.driver.stop()
        self._halted.set()
        for waiter in self._waiters.values():
            error = Cancelled(f"the node has stopped: {halted.reason}")
            waiter.answer(None, with_unknown_outcome(error))
        self._waiters.clear()
        self._loop.deliver_answers()
        self._listeners.wake_all()

    # -- lifecycle --------------------------------------------------------------------------

    async def wait_halted(self) -> Halted:
        """Wait until the node has stopped, for whatever reason."""
        await self._halted.wait()
        assert self.halted is not None
        return self.halted

    async def stop(self) -> None:
        """Stop cleanly: tasks end within their grace periods, except under live restore. The node
        stays a member."""
        if self.halted is None:
            executor = self._bridge.executor if self._bridge is not None else None
            self.driver.post(Stop(isinstance(executor, RestoresTasks) and executor.live_restore))
            await self._halted.wait()

    def crash(self) -> None:
        """Stop at once, as if the process had died. This is meant for failure tests."""
        self._on_halted(Halted(CRASHED))

    @trio.lowlevel.enable_ki_protection  # Ctrl-C must not end the node before its tasks
    async def run(self, executor: Any, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Drive the machine until it halts. This method is shielded from cancellation, so that a
        cancelled node can stop cleanly while its executor still runs. Only :meth:`end` ends it
        immediately."""
        path = self.disk.path
        if path and isinstance(executor, RestoresTasks) and not has_temporary_directory():
            executor.use_state_dir(str(path / "tasks"))  # nothing else may be writable
        try:
            with self._run_scope:
                async with (
                    open_bridge(
                        executor,
                        lambda event: self.driver.post(FromExecutor(event)),
                        unseal=self.open_sealed,
                    ) as bridge,
                    self.drivers.running(),
                    self.keys.running(self._ends_cleanly),
                    self.endpoint.serving(self._on_broken),
                    self.mesh.running(executor),
                    self.names.running(),
                    self.overlay.running(executor if self.mesh.has_tunnels else None),
                ):
                    self._bridge = bridge
                    bridge.names, bridge.networks = self.names, self.overlay
                    bridge.attachments = self.attachments
                    bridge.health.guard.faults = self.plugin_faults
                    if self.mesh.is_on:
                        bridge.host_ports, bridge.drain = HostPorts(), self.mesh.drain
                        bridge.mesh = self.mesh
                        bridge.health.expected_address = self.mesh.expected_address
                    await self._hand_over_tasks(executor, is_lasting=self.disk.is_persistent)
                    bridge.adopt()
                    for note in self.disk.notes:
                        self.observe("disk.repaired", "warning", {"what": note})
                    self.began.set()
                    task_status.started()
                    await self.driver.run()
                    if self.halted is not None and self.halted.reason in GONE_REASONS:
                        await self._hand_over_tasks(executor, is_lasting=False)
                    if self.passes_executor_on and self.machine.disk_refusal:
                        bridge.tasks_to_release = [id for id, _ in self.machine.agent.tasks()]
        finally:
            self.endpoint.close()
            self.ended.set()
            if self.halted is None:
                self._on_halted(Halted("cancelled"))

    async def _hand_over_tasks(self, executor: Any, *, is_lasting: bool) -> None:
        """If the executor's tasks can outlive their node, tell the executor which tasks belong to
        this node."""
        if isinstance(executor, OutlivesNodes):
            tasks = [task_id for task_id, _ in self.machine.agent.tasks()] if is_lasting else ()
            await executor.take_up(self.machine.node_id, tasks, is_lasting=is_lasting)

    def end(self) -> None:
        """Cancel :meth:`run` at once, without stopping tasks cleanly."""
        self._run_scope.cancel()

    def _ends_cleanly(self) -> bool:
        return self.halted is not None and self.halted.reason != CRASHED

    def _stop_timeout(self) -> float:
        """Return the timeout for stopping: the longest grace period of this node's tasks, plus
        ``STOP_SLACK_S``."""
        longest = 0.0
        for task_id, _ in self.machine.agent.tasks():
            task = self.machine.agent.task(task_id)
            container = task.spec.container if task is not None else None
            if container is not None:
                grace = container.stop_grace_period
                longest = max(longest, STOP_GRACE_SECONDS if grace is None else grace)
        return (longest if math.isfinite(longest) else 60.0) + STOP_SLACK_S


def _is_permanent(error: Unavailable) -> bool:
    """Return whether retries are useless: too few managers answer to elect a leader, this
    manager's disk fails, or the request was applied."""
    if APPLIED_KEY in error.details or DISK_KEY in error.details:
        return True
    managers = error.details.get(MANAGER_COUNT_KEY)
    reachable = error.details.get("reachable")
    if not isinstance(managers, int) or not isinstance(reachable, int):
        return False
    return reachable < managers // 2 + 1


@asynccontextmanager
@trio.lowlevel.enable_ki_protection
async def run_node(
    machine: NodeMachine,
    *,
    disk: Disk,
    network: Network,
    executor: Any,
    clock: Clock | None = None,
    entropy: Entropy = system_entropy,
    observer: Observer | None = None,
    passes_executor_on: bool = False,
) -> AsyncIterator[RunningNode]:
    """Run a node in this trio loop; leaving the block stops it cleanly."""
    node = RunningNode(
        machine,
        disk,
        network,
        machine.config.addr,
        clock=clock or SystemClock(),
        entropy=entropy,
        observer=observer,
    )
    node.passes_executor_on = passes_executor_on  # the first message can refuse the disk
    async with trio.open_nursery() as nursery:
        # ``nursery.start`` would ignore a cancellation, since the node is shielded.
        nursery.start_soon(node.run, executor)
        try:
            await node.began.wait()
            yield node
        finally:
            with trio.CancelScope(shield=True):
                with trio.move_on_after(node._stop_timeout()):
                    await node.stop()
                node.end()

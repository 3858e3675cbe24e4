"""Starts the node of ``Cluster.form``, and replaces it whenever its disk is refused. The
application keeps its ``Cluster``.

The sans-I/O coroutines of :mod:`pyswarm._core.replicas` make the decisions. This module gives them
TLS, addresses and a disk. While a replica has no node, it answers its peers at the node's address,
with a temporary certificate. Once its node runs, the node's own endpoint answers them.
"""

from __future__ import annotations

import copy
import math
import os
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, closing, suppress
from functools import partial
from typing import Any, TypeVar

import attrs
import trio

from pyswarm._api.sdk.backends.local.admission import admit, remove_earlier_identities
from pyswarm._api.sdk.backends.local.clients import ClientServer
from pyswarm._api.sdk.backends.local.member import Member
from pyswarm._api.sdk.backends.local.readiness import can_reach_leader, wait_ready
from pyswarm._api.sdk.backends.local.rescue import Rescuer
from pyswarm._api.sdk.backends.local.startup import run_prepared
from pyswarm._api.sdk.object_requests import has_own_copy
from pyswarm._base.arguments import check_count, check_type
from pyswarm._base.env import system_entropy
from pyswarm._core.agent import DescriptionChanged
from pyswarm._core.backups.founding import Founder, Restored
from pyswarm._core.node import FromExecutor, NodeRecord
from pyswarm._core.node.base.inputs import NodeInput
from pyswarm._core.node.formation import FoundSwarm, is_forming, unanswered_peers_error
from pyswarm._core.replicas import requests
from pyswarm._core.replicas.requests import Listing, Request, SansIOCoroutine
from pyswarm._core.replicas.startup import (
    PAUSE_FIRST_S,
    PAUSE_MAX_S,
    Arguments,
    NewNode,
    Resume,
    Startup,
    only_address,
)
from pyswarm._core.replicas.supervisor import Supervisor
from pyswarm._io.clock import SystemClock
from pyswarm._io.failures.errorgroups import plain_errors, run_alongside
from pyswarm._io.loops.thread import in_thread
from pyswarm._io.loops.waiter import checked_timeout
from pyswarm._io.net import addresses
from pyswarm._io.net.resolver import PATIENCE_S
from pyswarm._runtime import bootstrap
from pyswarm._runtime.backups.backup_restore import new_founder
from pyswarm._runtime.bootstrap import PreparedNode, Settings
from pyswarm._runtime.commit_hint import wait_replayed
from pyswarm._runtime.location import former_addresses
from pyswarm._runtime.node_disk import Disk, RecoveredState, set_aside
from pyswarm._runtime.peers import PeerList
from pyswarm._runtime.recovery import ReopenOptions, check_not_backup, make_new_cluster
from pyswarm._runtime.tls import Credentials, NodeNetwork, TlsNetwork
from pyswarm._runtime.tls.endpoint import TlsEndpoint
from pyswarm._runtime.tls.expiry import replay_log
from pyswarm._runtime.tls.forming import PromotionRequest, Responder, ask_peer
from pyswarm._runtime.tls.network import open_listener
from pyswarm.ca import FingerprintMismatch, RootCA
from pyswarm.errors import (
    FailedPrecondition,
    InvalidArgument,
    PeerUnreachable,
    SwarmError,
    Unavailable,
    shown,
)
from pyswarm.model import Identity, Role, Swarm
from pyswarm.model.rules.causes import is_refused_token
from pyswarm.model.settings.replicas import REPLICA_LABEL, ReplicaPolicy, has_stopped
from pyswarm.storage import FileDirectory, MemoryDirectory

T = TypeVar("T")

POLL_S = 0.02
VOTE_S = 10.0
"""How long a replica waits to fill a vacant voter position before the ``async with`` block is
entered. A deployment platform takes that as the signal that it may stop the next replica."""

TEMPORARY_EXPIRY_S = 24 * 3600.0  # callers do not verify the temporary certificate


@attrs.frozen
class _Environment:
    settings: Settings

    def now(self) -> float:
        return trio.current_time()

    def entropy(self, size: int) -> bytes:
        return system_entropy(size)

    def observe(self, event: str, level: str, **fields: object) -> None:
        self.settings.observe(event, level, **fields)


@attrs.define
class _OpenDisk:
    """The open disk from which ``Startup.choose_node`` chooses the node."""

    disk: Disk
    recovered: RecoveredState
    listening: AsyncExitStack = attrs.field(factory=AsyncExitStack)
    founder: Founder | None = None


class ReplicaStartup:
    """The steps by which ``Cluster.form`` starts a node: :meth:`prepare`, then :meth:`wait`."""

    def __init__(
        self,
        settings: Settings,
        swarm: Swarm,
        open_options: ReopenOptions,
        peers: str | Sequence[str],
        secret: str | Sequence[str],
        managers: int | None,
        timeout: float | None,
        elastic: bool | None,
        bootstrap_expect: int | None,
        wait_for_leader: bool,
    ) -> None:
        """Check the arguments. Raises ``InvalidArgument``."""
        check_type("wait_for_leader", wait_for_leader, bool, "True or False")
        self._waits_for_leader = wait_for_leader
        if not isinstance(settings.network, TlsNetwork):
            raise InvalidArgument(
                "Cluster.form connects replicas over TLS, so its network must be a TlsNetwork"
            )
        self._open_options = open_options
        self._listen = addresses.listen_address(settings.listen_addr)
        self._peers = PeerList.parse(peers, managers, secret, self._listen)
        policy = _checked_policy(self._peers, settings, elastic, bootstrap_expect)
        is_lowered = bootstrap_expect != 0 and policy.bootstrap_expect < self._peers.managers
        self._arguments = Arguments(
            policy=policy,
            may_found=bootstrap_expect != 0,
            starts_one_by_one=(bootstrap_expect == 1 or is_lowered)
            and not self._peers.is_single_dns_name,
            name=settings.name or "",
            backup="" if settings.backup is None else str(settings.backup.policy.location),
        )
        self._labels = {**settings.labels, REPLICA_LABEL: policy.label}
        if settings.state is None:  # the state must outlive a node that restarts for a recovery
            settings = attrs.evolve(settings, state_dir=MemoryDirectory())
        self.settings: Settings = attrs.evolve(settings, labels=self._labels)
        """The node's settings. Their labels are updated when the replica's policy changes."""
        self._swarm = attrs.evolve(swarm, is_forming=policy.bootstrap_expect > 1)
        self._timeout = math.inf if timeout is None else checked_timeout(timeout)
        self._member: Member | None = None
        self._admitting = trio.Lock()

    def without_timeout(self) -> ReplicaStartup:
        """Return a copy that waits for its peers for as long as it takes."""
        unlimited = copy.copy(self)
        unlimited._timeout = math.inf
        return unlimited

    async def prepare(self) -> PreparedNode:
        """Return the node, once it is known which swarm it belongs to."""
        arguments = attrs.evolve(self._arguments, addr=self._configured_addr())
        self._startup = Startup(arguments, _Environment(self.settings), self._timeout)
        prepared = await self._prepare_until_deadline()
        self._supervisor = Supervisor(self._startup, prepared.machine)
        self._supervisor.on_listed = self._report_listed
        self._answer_peers(prepared)
        return prepared

    async def _prepare_until_deadline(self) -> PreparedNode:
        with trio.move_on_at(self._startup.deadline):
            prepared = await self._try_prepare()
            while prepared is None:
                await trio.sleep(PAUSE_MAX_S)
                prepared = await self._try_prepare()
            return prepared
        raise self._startup.reason

    def _answer_peers(self, prepared: PreparedNode) -> None:
        assert isinstance(prepared.network, NodeNetwork)
        keys, supervisor = self._peers.keys, self._supervisor
        responder = Responder(
            keys, supervisor.state, self._admit, supervisor.note_caller, supervisor.begin_recovery
        )
        prepared.network.on_formation = responder.receive
        prepared.network.secret_keys = keys

    async def wait(self, member: Member) -> None:
        """Wait until the swarm has a leader and accepts writes, and the node has its role."""
        await member.nursery.start(self._run, member)

    async def _run(self, member: Member, *, task_status: trio.TaskStatus[None]) -> None:
        """Keep a node running for ``member``, until the application crashes it."""
        scope, ended = trio.CancelScope(), trio.Event()

        async def end_rejoin() -> None:
            if self._member is not None:
                self._member.node.crash()
            scope.cancel()
            await ended.wait()

        member.end_rejoin = end_rejoin
        try:
            with scope:
                await self._replace_nodes(member, task_status)
            member.node.rejoin_progress = None
            assert member.replaced is not None
            member.replaced.set()  # no successor is expected any more
        finally:
            ended.set()

    async def _replace_nodes(self, member: Member, task_status: trio.TaskStatus[None]) -> None:
        """Look after the node of ``member``, and replace it whenever its disk is refused."""
        current = member

        def on_ready() -> None:
            if current is not member:
                member.continue_with(current)
            if not self._supervisor.has_begun:
                self._supervisor.has_begun, self._startup.deadline = True, math.inf
                task_status.started()

        try:
            if not (self._waits_for_leader or self._startup.is_new) and await _has_state(member):
                on_ready()
            await self._supervise(current, on_ready, is_in_use=self._supervisor.has_begun)
            while True:
                self._startup.refusal = current.node.machine.disk_refusal
                self._startup.reason = PeerUnreachable("waiting for the peers to answer")
                await current.release_node()
                # Autolock may have been turned on, or its key rotated, since the start.
                self._open_options = ReopenOptions(current.directory.unlock_key)
                prepared = await self._prepare_until_deadline()
                self._supervisor.prepare(prepared.machine)
                self._answer_peers(prepared)
                async with run_prepared(prepared) as current:
                    await self._supervise(current, on_ready)
        finally:
            if current.is_rejoining and self.settings.executor is not None:
                with trio.CancelScope(shield=True):  # it was kept open for a successor
                    await current.node.ended.wait()
                    await self.settings.executor.aclose()

    async def _supervise(
        self, member: Member, on_ready: Callable[[], None], *, is_in_use: bool = False
    ) -> None:
        """Serve clients and watch the peers. Return only if the node has to be replaced."""
        self._member, member.replaced = member, trio.Event()
        node, supervisor = member.node, self._supervisor

        def send(input: NodeInput) -> None:
            if node.halted is None:
                node.driver.act(input)

        def anchors() -> Sequence[bytes]:
            assert isinstance(node.endpoint, TlsEndpoint)
            return node.endpoint.credentials.anchors

        supervisor.attach(send)
        member.rescuer = Rescuer(supervisor, self._drive, node.backup)
        node.rejoin_progress = lambda: self._startup.reason.message
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ClientServer(member, self._peers.keys).run)
            watch = supervisor.watch(anchors, partial(setattr, node, "peer_problem"))
            nursery.start_soon(self._drive, watch)
            try:
                await self._wait_ready(member, nursery)
            except SwarmError:
                # A node that the application already uses may stop before it has met a leader.
                if not (member.is_rejoining or (is_in_use and node.halted is not None)):
                    raise
            else:
                on_ready()
            await member.node.wait_halted()
            nursery.cancel_scope.cancel()
        if not member.is_rejoining:
            await trio.sleep_forever()

    async def _wait_ready(self, member: Member, nursery: trio.Nursery) -> None:
        startup, supervisor = self._startup, self._supervisor
        with trio.move_on_at(startup.deadline) as scope:
            async with run_alongside(partial(self._drive, supervisor.report_delay())):
                await self._wait_for_role(member)
                while is_forming(member.node.machine):
                    await _poll(member)
        if scope.cancelled_caught:
            raise startup.reason
        nursery.start_soon(self._drive, supervisor.rediscover())
        with trio.move_on_at(min(startup.deadline, trio.current_time() + VOTE_S)):
            if startup.is_new and member.is_manager:
                with suppress(SwarmError):  # at worst, a dead node stays listed
                    await remove_earlier_identities(member.node, member.own_node)
            while self._awaits_vote(member):
                await _poll(member)

    async def _wait_for_role(self, member: Member) -> None:
        """Wait until the node is ready as a manager, or as a worker that cannot be promoted yet."""
        while True:
            was_manager = member.is_manager
            with suppress(FailedPrecondition):  # it was removed meanwhile, and is joining again
                await wait_ready(member.node, None)
                if was_manager and member.is_manager:
                    return
            if member.own_node.should_be_manager:
                await _poll(member)
            elif await self._drive(self._supervisor.ask_for_promotion()):
                return
            else:
                await trio.sleep(5 * PAUSE_FIRST_S)

    def _awaits_vote(self, member: Member) -> bool:
        """Return whether the swarm has too few voters, and this replica may be promoted."""
        manager, policy = member.node.machine.manager, self._startup.policy
        if manager is None or not policy.is_listed:
            return False
        voters = manager.replica.committed_configuration.voters
        running = [
            node.manager.member_id
            for node in manager.store.nodes()
            if node.manager is not None
            and node.manager.member_id in voters
            and not has_stopped(node)
        ]
        return manager.replica.id not in voters and len(running) < policy.managers

    async def _admit(self, admission: PromotionRequest) -> bool:
        if self._member is None:
            raise Unavailable("the leader is starting")
        async with self._admitting:
            return await admit(self._member.node, admission)

    # -- before the node runs

    async def _try_prepare(self) -> PreparedNode | None:
        """Reopen the node, create a swarm or join one. Return None if the managers that answered
        could not be joined."""
        state_dir, open_options = self.settings.state, self._open_options
        check_not_backup(state_dir)
        if isinstance(state_dir, str | os.PathLike) and not FileDirectory.is_locked(state_dir):
            open_options = ReopenOptions()  # the key would lock a new directory
        # The disk's lock keeps other processes out during the wait.
        disk, stored = await bootstrap.reopen_disk(state_dir, open_options)
        opened = _OpenDisk(disk, stored)
        try:
            # A replacement node must keep this option, although its disk is set aside.
            self.settings = bootstrap.with_former_publish_addr(self.settings, disk)
            async with opened.listening:
                choice = await self._drive(
                    self._startup.choose_node(stored.record, stored.log), opened
                )
            if isinstance(choice, Resume):
                settings = self._resumed_settings(opened, choice.listing)
        except BaseException:
            await disk.aclose()
            raise
        if isinstance(choice, Resume):
            return await bootstrap.resume(settings, disk, opened.recovered)
        async with aclosing(disk):
            if choice.refusal:
                kept = await set_aside(disk, state_dir)
                self.settings.observe("form.set-aside", "warning", reason=choice.refusal, kept=kept)
            elif stored.record is not None:
                await disk.forget()  # its founding was unfinished, or the swarm has its log
        return await self._prepare_new_node(choice)

    async def _prepare_new_node(self, choice: NewNode) -> PreparedNode | None:
        startup, way = self._startup, choice.way
        addr = startup.arguments.addr
        self._set_listed(choice.listed_addr is not None or self._is_listed(addr, choice.listing))
        settings = attrs.evolve(self.settings, advertise_addr=addr or choice.listed_addr)
        if isinstance(way, Restored):
            waits = startup.policy.bootstrap_expect > 1
            return await bootstrap.restore_swarm(settings, way, is_forming=waits)
        if isinstance(way, FoundSwarm):
            swarm, self._swarm = self._swarm, _another_swarm(self._swarm)
            swarm = attrs.evolve(swarm, format=way.format)
            return await bootstrap.init_swarm(settings, swarm, is_claimed=True)()
        try:
            return await bootstrap.join(settings, way.managers, way.token)()
        except SwarmError as error:
            is_stale = isinstance(error, FingerprintMismatch) or is_refused_token(error)
            if not is_stale and not isinstance(error, Unavailable):
                raise
            startup.note_waiting(error)
            return None

    # -- the requests of the sans-I/O coroutines

    async def _drive(self, coroutine: SansIOCoroutine[T], opened: _OpenDisk | None = None) -> T:
        """Run a sans-I/O coroutine, and return its result."""
        result: Any = None
        error: SwarmError | None = None
        with closing(coroutine):
            while True:
                try:
                    request = coroutine.send(result) if error is None else coroutine.throw(error)
                except StopIteration as end:
                    value: T = end.value
                    return value
                try:
                    result, error = await self._perform(request, opened), None
                except SwarmError as failure:
                    result, error = None, failure

    async def _perform(self, request: Request, opened: _OpenDisk | None) -> object:
        keys = self._peers.keys
        match request:
            case requests.Pause(seconds):
                await trio.sleep(seconds)
                return None
            case requests.Resolve():
                return await self._resolve(request)
            case requests.Ask(addrs, own, timeout_s):
                with trio.move_on_after(timeout_s):
                    return await self._peers.survey(addrs, own)
                return {}
            case requests.RequestPromotion(addr, node_id, managers):
                return await ask_peer(addr, keys, PromotionRequest(node_id, managers))
            case requests.RequestRecovery(addr, epoch):
                return await ask_peer(addr, keys, recover_epoch=epoch)
            case requests.ConfirmLeader(timeout_s):
                assert self._member is not None
                return await can_reach_leader(self._member.node, timeout_s)
        assert opened is not None
        return await self._perform_on_disk(request, opened)

    async def _perform_on_disk(self, request: Request, opened: _OpenDisk) -> object:
        disk, record, log = opened.disk, opened.recovered.record, opened.recovered.log
        match request:
            case requests.Listen(is_restart):
                listen = self.settings.listen_addr
                if is_restart and record is not None:
                    listen = listen or former_addresses(disk, record).listen
                await opened.listening.aclose()
                await opened.listening.enter_async_context(self._serve_surveys(listen))
                return None
            case requests.Replay():
                return await in_thread(replay_log, request.log)
            case requests.StoreRefusal(reason):
                assert log is not None
                starts = attrs.evolve(log.hard_state.starts, refusal=reason)
                await disk.write_now(attrs.evolve(log.hard_state, starts=starts))
                return None
            case requests.ForceNewCluster(epoch):
                assert record is not None
                opened.recovered = await make_new_cluster(
                    disk, opened.recovered, record.addr, epoch
                )
                return opened.recovered.log
            case requests.ClaimBackup(addr, may_found):
                backup = self.settings.backup
                assert backup is not None
                opened.founder = opened.founder or new_founder(
                    backup, self._open_options.unlock_key
                )
                return await backup.run(
                    opened.founder.attempt(self._swarm if may_found else None, addr)
                )
        raise AssertionError(f"nobody performs {request!r}")

    async def _resolve(self, request: requests.Resolve) -> Listing:
        peers = self._peers
        if request.only_first:
            peers = attrs.evolve(peers, entries=peers.entries[:1])

        async def report_delay() -> None:
            await trio.sleep(PATIENCE_S)
            _, unresolved = await peers.resolve(0)
            if (error := unanswered_peers_error(unresolved)) is not None:
                self._startup.note_waiting(error)

        if request.wait_s == math.inf:
            async with run_alongside(report_delay):
                addrs, unresolved = await peers.resolve(math.inf)
        else:
            wait_s = PATIENCE_S if request.wait_s is None else request.wait_s
            addrs, unresolved = await peers.resolve(wait_s)
        return Listing(addrs, list(filter(peers.is_own, addrs)), unresolved)

    @asynccontextmanager
    async def _serve_surveys(self, listen: str | None) -> AsyncIterator[None]:
        now = SystemClock().realtime()
        temporary_identity = Identity("forming", Role.WORKER, "forming")
        credentials = Credentials.signed_by(
            RootCA.create(now), temporary_identity, now, TEMPORARY_EXPIRY_S
        )
        with closing(open_listener(addresses.listen_address(listen))) as listener, plain_errors():
            endpoint = TlsEndpoint(listener, "", credentials, lambda *_: None)
            endpoint.on_formation = Responder(self._peers.keys, lambda _: self._startup.own).receive
            async with endpoint.serving(lambda _: None):
                yield

    # -- addresses

    def _resumed_settings(self, opened: _OpenDisk, listing: Listing) -> Settings:
        record, addr = opened.recovered.record, self._startup.arguments.addr
        assert record is not None
        moved = None if addr else self._moved_addr(opened.disk, record, listing)
        self._set_listed(self._is_listed(addr or moved or record.addr, listing))
        return attrs.evolve(self.settings, advertise_addr=moved or self.settings.advertise_addr)

    def _moved_addr(self, disk: Disk, record: NodeRecord, listing: Listing) -> str | None:
        """Return the new address to advertise for a node that listens on all interfaces, or None if
        its former address is still valid."""
        former = addresses.split(record.addr)
        keeps_port = self.settings.listen_addr is None or former.port == self._listen.port
        if keeps_port and addresses.is_local_address(record.addr):
            return None
        if (own_addr := only_address(listing.own)) is not None:
            return own_addr
        if former_addresses(disk, record).advertise is not None:
            return record.addr  # this host never had that address, so it is behind a NAT
        host = self._peers.own_host(listing.addrs)  # DNS may not list the new address yet
        host = host or addresses.split(addresses.moved_address(record.addr)).host
        return str(addresses.HostPort(host, self._listen.port))

    def _configured_addr(self) -> str:
        """Return the address to advertise, or "" if the arguments leave it open."""
        if self.settings.advertise_addr is None and self._listen.is_any:
            return ""
        return str(addresses.advertise_address(self.settings.advertise_addr, self._listen))

    def _is_listed(self, addr: str, listing: Listing) -> bool:
        """Return whether ``peers`` covers this replica, as far as is known without a survey."""
        peers = self._peers
        is_named = peers.has_host(self.settings.name or socket.gethostname())
        return peers.is_single_dns_name or is_named or addr in listing.addrs or bool(listing.own)

    def _set_listed(self, is_listed: bool) -> None:
        self._startup.policy = attrs.evolve(self._startup.policy, is_listed=is_listed)
        self._labels[REPLICA_LABEL] = self._startup.policy.label

    def _report_listed(self) -> None:
        assert self._member is not None
        self._set_listed(True)
        current = self._member.node.machine.agent.description
        description = attrs.evolve(current, engine_labels={**current.engine_labels, **self._labels})
        self._member.node.driver.post(FromExecutor(DescriptionChanged(description)))


def _another_swarm(swarm: Swarm) -> Swarm:
    """Return a swarm with the same settings but a new id and new keys, in case this replica has to
    found a second time."""
    new = bootstrap.new_swarm(
        default_addr_pools=swarm.default_addr_pools, subnet_size=swarm.subnet_size
    )
    return attrs.evolve(new, is_forming=swarm.is_forming)


def _checked_policy(
    peers: PeerList, settings: Settings, elastic: bool | None, expect: int | None
) -> ReplicaPolicy:
    """Return the policy for these arguments of ``Cluster.form``. Raises ``InvalidArgument``."""
    if not isinstance(elastic, bool | None):
        raise InvalidArgument(f"elastic must be True, False or None, not {shown(elastic)}")
    expect = peers.managers if expect is None else expect
    check_count("bootstrap_expect", expect, may_be_zero=True)
    if expect > len(peers.entries) and not peers.is_single_dns_name:
        raise InvalidArgument(
            f"bootstrap_expect is {expect}, but there are only {len(peers.entries)} peers"
        )
    is_elastic = peers.is_single_dns_name if elastic is None else elastic
    expect = max(expect, 1)  # a restore needs one replica
    return ReplicaPolicy(peers.managers, expect, is_elastic, availability=settings.availability)


async def _has_state(member: Member) -> bool:
    """Replay the node's log, and return whether an application can start from the result."""
    await wait_replayed(member.node)
    if member.node.halted is not None or not member.is_manager:
        return False
    return has_own_copy(member.node_id, member.store) and not is_forming(member.node.machine)


async def _poll(member: Member) -> None:
    member.check_alive()
    await trio.sleep(POLL_S)

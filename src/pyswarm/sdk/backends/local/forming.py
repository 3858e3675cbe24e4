"""Starts the node of ``Cluster.form``: it reopens its state, joins its peers' swarm, restores the
backup, or founds a swarm.

:mod:`pyswarm.node.formation` makes the decision, and this module does the I/O. While a replica has
no state, it answers its peers at the node's address, with a temporary certificate. Once its node
runs, the node's own endpoint answers them. The replica asks its peers again whenever it has lost
its leader, since all their addresses may have changed, and keeps watching for a second swarm
(:mod:`pyswarm.node.peer_watch`).

If the node's disk is refused, as outdated, diverged, left out of a recovery or part of a stray
swarm, the replica sets it aside and joins as a new node. The application keeps its ``Cluster``.
"""

from __future__ import annotations

import copy
import math
import os
import secrets
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, closing, suppress
from functools import partial

import attrs
import trio

from pyswarm.agent import DescriptionChanged
from pyswarm.backups.founding import Founder, InUse, Restored
from pyswarm.backups.requests import BackupUnavailable
from pyswarm.ca import FingerprintMismatch, RootCA
from pyswarm.errors import (
    FailedPrecondition,
    InvalidArgument,
    PeerUnreachable,
    SwarmError,
    Unavailable,
    shown,
)
from pyswarm.ioutil import addresses
from pyswarm.ioutil.clock import SystemClock
from pyswarm.ioutil.errorgroups import plain_errors, run_alongside
from pyswarm.ioutil.resolver import PATIENCE_S
from pyswarm.ioutil.waiter import checked_timeout
from pyswarm.model import Identity, Role, Swarm
from pyswarm.model.replicas import REPLICA_LABEL, ReplicaPolicy, has_stopped
from pyswarm.node import FromExecutor, NodeMachine, NodeRecord, RecoveredLog
from pyswarm.node.formation import (
    SOLE_VOTER_WAIT_S,
    Formation,
    FoundSwarm,
    Join,
    NoAnswer,
    PeerState,
    Survey,
    Wait,
    check_member,
    check_unique,
    is_outdated,
    known_witnesses,
    lacks_leader,
    member_state,
    members_of,
    missing_witnesses_error,
    peers_found,
    restarting_state,
    states_of,
    stored_state,
    unanswered_peers_error,
)
from pyswarm.node.inputs import RefuseDisk
from pyswarm.node.manager import LEFT_OUT, RECOVERING, STRAY
from pyswarm.node.nodes import TOKEN_ERROR
from pyswarm.node.peer_watch import WATCH_EVERY_S, PeerWatch, foreign_problem, has_missed_rotation
from pyswarm.node.rescue import was_left_out
from pyswarm.raft import latest_configuration
from pyswarm.raft.starts import OUTDATED
from pyswarm.runtime import bootstrap
from pyswarm.runtime.backup_restore import in_use_error, new_founder
from pyswarm.runtime.bootstrap import PreparedNode, Settings
from pyswarm.runtime.location import former_addresses
from pyswarm.runtime.node import RunningNode
from pyswarm.runtime.node_disk import Disk, RecoveredState, set_aside
from pyswarm.runtime.peers import PeerList
from pyswarm.runtime.recovery import ReopenOptions, check_not_backup
from pyswarm.runtime.tls import Credentials, NodeNetwork, TlsNetwork
from pyswarm.runtime.tls.endpoint import TlsEndpoint
from pyswarm.runtime.tls.expiry import replay_log
from pyswarm.runtime.tls.forming import PromotionRequest, Responder, ask_peer
from pyswarm.runtime.tls.network import open_listener
from pyswarm.sdk.backends.local.admission import admit, remove_earlier_identities
from pyswarm.sdk.backends.local.clients import ClientServer
from pyswarm.sdk.backends.local.member import Member
from pyswarm.sdk.backends.local.readiness import wait_ready
from pyswarm.sdk.backends.local.rescue import Rescuer, complete_recovery
from pyswarm.sdk.backends.local.startup import run_prepared
from pyswarm.storage import FileDirectory, MemoryDirectory

PAUSE_FIRST_S = 0.05
PAUSE_MAX_S = 1.0  # between two surveys
RUNNING_PAUSE_MAX_S = 5.0  # the same after startup, when surveys may continue for hours
POLL_S = 0.02
REPORT_AFTER_S = 2.0  # no warning before this, since replicas may just be starting together
REPORT_EVERY_S = 30.0
# How long a restarting replica waits for DNS: long enough for two dead name servers to time out.
RESTART_LOOKUP_S = 12.0
VOTE_S = 10.0
"""How long a replica waits to fill a vacant voter position before the ``async with`` block is
entered. A deployment platform takes that as the signal that it may stop the next replica."""

FOUNDING = (
    "no peer has state and there is no backup to restore, so this replica founds an empty swarm; "
    "if data was expected, stop the replicas, and check their volumes and the backup location"
)

TEMPORARY_EXPIRY_S = 24 * 3600.0  # callers do not verify the temporary certificate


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
    ) -> None:
        """Check the arguments. Raises ``InvalidArgument``."""
        if not isinstance(settings.network, TlsNetwork):
            raise InvalidArgument(
                "Cluster.form connects replicas over TLS, so its network must be a TlsNetwork"
            )
        self._open_options = open_options
        self._listen = addresses.listen_address(settings.listen_addr)
        self._peers = PeerList.parse(peers, managers, secret, self._listen)
        self._policy = _checked_policy(self._peers, settings, elastic, bootstrap_expect)
        self._starts_one_by_one = bootstrap_expect == 1 or (
            bootstrap_expect != 0 and self._policy.bootstrap_expect < self._peers.managers
        )
        self._may_found = bootstrap_expect != 0
        self._labels = {**settings.labels, REPLICA_LABEL: self._policy.label}
        if settings.state is None:  # the state must outlive a node that restarts for a recovery
            settings = attrs.evolve(settings, state_dir=MemoryDirectory())
        self.settings: Settings = attrs.evolve(settings, labels=self._labels)
        """The node's settings. Their labels are updated when the replica's policy changes."""
        self._swarm = attrs.evolve(swarm, is_forming=self._policy.bootstrap_expect > 1)
        self._timeout = math.inf if timeout is None else checked_timeout(timeout)
        self._deadline = self._report_at = math.inf
        self._repeat_at: dict[str, float] = {}
        self._reason: SwarmError = PeerUnreachable("waiting for the peers to answer")
        self._own_state = PeerState("")
        self._is_new = False
        self._is_started = False  # whether the application's block has begun
        # The last survey before the node started; it identifies the leader.
        self._first_survey: Survey = {}
        self._awaits_promotion = False  # whether it is a worker that no current leader has admitted
        self._member: Member | None = None
        self._rescuer: Rescuer | None = None
        self._admitting = trio.Lock()
        self._watch = PeerWatch()
        # Why the previous node's disk was refused. A node without a log cannot store the reason.
        self._refusal = ""
        self._successors: list[str] = []  # peers in the swarm that this replica must move to

    def without_timeout(self) -> ReplicaStartup:
        """Return a copy that waits for its peers for as long as it takes."""
        unlimited = copy.copy(self)
        unlimited._timeout = math.inf
        return unlimited

    async def prepare(self) -> PreparedNode:
        """Return the node, once it is known which swarm it belongs to."""
        now = trio.current_time()
        self._deadline, self._report_at = now + self._timeout, now + REPORT_AFTER_S
        return await self._prepare_until_deadline()

    async def _prepare_until_deadline(self) -> PreparedNode:
        with trio.move_on_at(self._deadline):
            prepared = await self._try_prepare()
            while prepared is None:
                await trio.sleep(PAUSE_MAX_S)
                prepared = await self._try_prepare()
            machine = prepared.machine
            self._own_state = self._new_peer_state(machine.config.addr, machine.identity)
            assert isinstance(prepared.network, NodeNetwork)
            self._watch, state = PeerWatch(), partial(member_state, self._own_state, machine)
            on_caller = partial(self._note_peer, machine)
            responder = Responder(self._peers.keys, state, self._admit, on_caller, self._recover)
            prepared.network.on_formation = responder.receive
            prepared.network.secret_keys = self._peers.keys
            return prepared
        raise self._reason

    async def wait(self, member: Member) -> None:
        """Wait until the swarm has a leader and accepts writes, and the node has its role."""
        self._is_started = False
        await member.nursery.start(self._run, member)

    async def _run(self, member: Member, *, task_status: trio.TaskStatus[None]) -> None:
        """Look after the node of ``member``, and replace it whenever its disk is refused."""
        current = member

        def on_ready() -> None:
            if current is not member:
                member.continue_with(current)
            if not self._is_started:
                self._is_started, self._deadline = True, math.inf
                task_status.started()

        try:
            await self._supervise(current, on_ready)
            while True:
                self._refusal = current.node.machine.disk_refusal
                await current.release_node()
                # Autolock may have been turned on, or its key rotated, since the start.
                self._open_options = ReopenOptions(current.directory.unlock_key)
                prepared = await self._prepare_until_deadline()
                async with run_prepared(self.settings, prepared) as current:
                    await self._supervise(current, on_ready)
        finally:
            if current.is_rejoining and self.settings.executor is not None:
                with trio.CancelScope(shield=True):  # it was kept open for a successor
                    await current.node.ended.wait()
                    await self.settings.executor.aclose()

    async def _supervise(self, member: Member, on_ready: Callable[[], None]) -> None:
        """Serve clients and watch the peers. Return only if the node has to be replaced."""
        self._member, member.replaced = member, trio.Event()
        # Peers can ask at any time, so the rescuer must not exist before the member is set.
        self._rescuer = Rescuer(self._current_node, self._peers.keys, self._survey_all)
        member.rescuer = self._rescuer
        member.node.passes_executor_on = self.settings.executor is not None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ClientServer(member, self._peers.keys).run)
            nursery.start_soon(self._watch_peers, member)
            try:
                await self._wait_ready(member, nursery)
            except SwarmError:
                if not member.is_rejoining:
                    raise
            else:
                on_ready()
            await member.node.wait_halted()
            nursery.cancel_scope.cancel()
        if not member.is_rejoining:
            await trio.sleep_forever()

    async def _wait_ready(self, member: Member, nursery: trio.Nursery) -> None:
        member.node.driver.post(peers_found(self._own_state, self._first_survey))
        with trio.move_on_at(self._deadline) as scope:
            async with run_alongside(partial(self._report_delay, member)):
                await self._wait_for_role(member)
                while _is_forming(member):
                    await _poll(member)
        if scope.cancelled_caught:
            raise self._reason
        nursery.start_soon(self._rediscover_peers, member)
        with trio.move_on_at(min(self._deadline, trio.current_time() + VOTE_S)):
            if self._is_new and member.is_manager:
                with suppress(SwarmError):  # at worst, a dead node stays listed
                    await remove_earlier_identities(member.node, member.own_node)
            while self._awaits_vote(member):
                await _poll(member)

    # -- before the node runs

    async def _try_prepare(self) -> PreparedNode | None:
        """Reopen the node, create a swarm or join one. Return None if the managers that answered
        could not be joined."""
        state_dir, open_options = self.settings.state, self._open_options
        check_not_backup(state_dir)
        if isinstance(state_dir, str | os.PathLike) and not FileDirectory.is_locked(state_dir):
            open_options = ReopenOptions()  # the key would lock a new directory
        disk, stored = await bootstrap.reopen_disk(state_dir, open_options)
        try:
            recovered = await complete_recovery(disk, stored, self._peers, self._own_state)
            outcome = await self._examine(disk, recovered, is_recovered=recovered is not stored)
        except BaseException:
            await disk.aclose()
            raise
        if isinstance(outcome, Settings):
            return await bootstrap.resume(outcome, disk, recovered)
        async with aclosing(disk):  # its lock keeps other processes out during the wait
            if recovered.record is None or not outcome:
                if recovered.record is not None:
                    await disk.forget()
                decision, addr = await self._decide()
            else:
                # The refused disk stays in place until there is a swarm to join. A restart would
                # otherwise find no state, and might found a new swarm.
                swarm_id = "" if outcome == STRAY else recovered.record.identity.swarm_id
                decision, addr = await self._decide(swarm_id)
                kept, self._refusal = await set_aside(disk, state_dir), ""
                self._observe("form.set-aside", "warning", reason=outcome, kept=kept)
        self._is_new = True
        settings = attrs.evolve(self.settings, advertise_addr=addr)
        if isinstance(decision, Restored):
            return await bootstrap.restore_swarm(
                settings, decision, is_forming=self._swarm.is_forming
            )
        if isinstance(decision, FoundSwarm):
            self._observe("form.founding", "warning", reason=FOUNDING)
            swarm, self._swarm = self._swarm, _another_swarm(self._swarm)
            return await bootstrap.init_swarm(settings, swarm, is_claimed=True)()
        self._observe("form.joining", "info", peers=list(decision.managers))
        try:
            return await bootstrap.join(settings, decision.managers, decision.token)()
        except SwarmError as error:
            is_stale = isinstance(error, FingerprintMismatch) or error.message == TOKEN_ERROR
            if not is_stale and not isinstance(error, Unavailable):
                raise
            self._note_waiting(error)
            return None

    async def _examine(
        self, disk: Disk, recovered: RecoveredState, *, is_recovered: bool
    ) -> Settings | str:
        """Return the settings for restarting the disk's node. If it cannot be restarted, return the
        reason why its disk is refused, or "" if there is no node or a user has removed it.

        Refuses to start beside another swarm, or from a copy of a running node's directory.
        """
        record, log = recovered.record, recovered.log
        if record is None or recovered.is_init_unfinished:
            return ""
        if self._refusal not in ("", RECOVERING):  # a completed recovery has lifted its refusal
            return self._refusal
        if log is not None and log.hard_state.starts.refusal:
            return log.hard_state.starts.refusal
        wait_s = min(RESTART_LOOKUP_S, (self._deadline - trio.current_time()) / 2)
        addrs, unresolved = await self._peers.resolve(max(wait_s, 0))
        own_state = self._new_peer_state(self._configured_addr(), record.identity)
        if log is not None:
            own_state = restarting_state(own_state, log)
        survey: Survey = {
            **await self._survey_witnesses([*addrs, record.addr], own_state, log),
            **unresolved,
        }
        if log is not None:
            # A recovery has already decided to continue without the missing peers.
            waits = not is_recovered and self._missing_witnesses(record, log, survey) is not None
            if waits or _has_rival(own_state, survey):
                own_state = await _with_stored_state(own_state, log)
            if waits and not self._refusal_by(survey, own_state, log):
                listen = self.settings.listen_addr or former_addresses(disk, record).listen
                # The only voter of a later state may be waiting for this replica's answer.
                async with self._serve_surveys(lambda _: own_state, listen):
                    survey = await self._wait_for_witnesses(own_state, record, log, survey)
            if refusal := self._refusal_by(survey, own_state, log):
                starts = attrs.evolve(log.hard_state.starts, refusal=refusal)
                await disk.write_now(attrs.evolve(log.hard_state, starts=starts))
                check_unique(own_state, survey)
                return refusal
        if (foreign := check_member(own_state, survey)) is not None:
            self._observe("form.foreign-peer", "warning", reason=foreign.message, **foreign.details)
        self._first_survey = survey
        members = members_of(own_state.swarm_id, survey).values()
        if any(member.has_removed_caller for member in members):
            self._observe("form.removed", "warning", replica=record.identity.node_id)
            return ""
        moved = None if own_state.addr else self._moved_addr(disk, record, addrs)
        self._set_listed(self._is_listed(own_state.addr or moved or record.addr, addrs))
        return attrs.evolve(self.settings, advertise_addr=moved or self.settings.advertise_addr)

    async def _survey_witnesses(
        self, listed: Sequence[str], own: PeerState, log: RecoveredLog | None
    ) -> Survey:
        """Survey the listed peers and the known witnesses. An address that is not listed may have
        been given up or reused, so only an answer from the same swarm counts."""
        survey = await self._peers.survey([*listed, *known_witnesses(log)], own)
        relevant = {*listed, *members_of(own.swarm_id, survey)}
        return {addr: answer for addr, answer in survey.items() if addr in relevant}

    def _missing_witnesses(
        self, record: NodeRecord, log: RecoveredLog, survey: Survey
    ) -> SwarmError | None:
        own_addrs = (self._configured_addr(), record.addr)
        others = {
            addr: answer
            for addr, answer in survey.items()
            if addr not in own_addrs and not self._peers.is_own(addr)
        }
        return missing_witnesses_error(log, others)

    async def _wait_for_witnesses(
        self, own: PeerState, record: NodeRecord, log: RecoveredLog, survey: Survey
    ) -> Survey:
        """Survey the peers until all answer, one rules out the disk, or the time is up."""
        patience_s = min(SOLE_VOTER_WAIT_S, (self._deadline - trio.current_time()) / 2)
        pause = PAUSE_FIRST_S
        with trio.move_on_after(max(patience_s, 0) if self._may_found else math.inf):
            while (reason := self._missing_witnesses(record, log, survey)) is not None:
                self._note_waiting(reason)
                await trio.sleep(pause)
                pause = min(pause * 1.5, PAUSE_MAX_S)
                addrs, unresolved = await self._peers.resolve()
                survey = {**await self._survey_witnesses(addrs, own, log), **unresolved}
                if self._refusal_by(survey, own, log):
                    break
        return survey

    def _refusal_by(self, survey: Survey, own: PeerState, log: RecoveredLog) -> str:
        """Return why the survey rules out this disk, or "". Note the peers to join instead."""
        peers = states_of(survey).items()
        if later := [addr for addr, peer in peers if was_left_out(own.swarm_id, own.epoch, peer)]:
            self._successors = later
            return LEFT_OUT
        self._successors = [addr for addr, peer in peers if peer.has_leader and peer.outranks(own)]
        if self._successors:
            return STRAY
        if not is_outdated(own, log, survey):
            return ""
        self._successors = list(members_of(own.swarm_id, survey))
        return OUTDATED

    def _moved_addr(self, disk: Disk, record: NodeRecord, listed: Sequence[str]) -> str | None:
        """Return the new address to advertise for a node that listens on all interfaces, or None if
        its former address is still valid."""
        former = addresses.split(record.addr)
        keeps_port = self.settings.listen_addr is None or former.port == self._listen.port
        if keeps_port and addresses.is_local_address(record.addr):
            return None
        if (own_addr := self._own_addr(listed)) is not None:
            return own_addr
        if former_addresses(disk, record).advertise is not None:
            return record.addr  # this host never had that address, so it is behind a NAT
        host = self._peers.own_host(listed)  # DNS may not list the new address yet
        host = host or addresses.split(addresses.moved_address(record.addr)).host
        return str(addresses.HostPort(host, self._listen.port))

    def _own_addr(self, listed: Sequence[str]) -> str | None:
        """Return the listed address at which this replica listens, if there is exactly one."""
        own_addrs = {addr for addr in listed if self._peers.is_own(addr)}
        return own_addrs.pop() if len(own_addrs) == 1 else None

    async def _decide(self, swarm_id: str = "") -> tuple[FoundSwarm | Restored | Join, str | None]:
        """Survey the peers until there is a decision; return it with the address to advertise. With
        ``swarm_id``, the only possible decision is to join that swarm."""
        own = attrs.evolve(self._new_peer_state(self._configured_addr()), swarm_id=swarm_id)
        formation = Formation(own, self._policy.bootstrap_expect)
        formation.list_peers(self._successors, trio.current_time())  # DNS may not list them
        pause, backup = PAUSE_FIRST_S, self.settings.backup
        founder = None if backup is None else new_founder(backup, self._open_options.unlock_key)
        async with self._serve_surveys(lambda _: formation.own, self.settings.listen_addr):
            while True:
                addrs, unresolved = await self._current_peers()
                formation.list_peers(addrs, trio.current_time())
                survey = {
                    **await self._peers.survey(formation.own.peers, formation.own),
                    **unresolved,
                }
                decision: FoundSwarm | Restored | Join | Wait = formation.step(
                    survey, is_first=await self._is_first(survey, formation)
                )
                if isinstance(decision, FoundSwarm):
                    addr = formation.own.addr or _find_run(survey, formation.own.run) or ""
                    decision = await self._consult_backup(founder, formation.own, addr)
                if not isinstance(decision, Wait):
                    self._first_survey = survey
                    own_addr = _find_run(survey, formation.own.run) or self._own_addr(addrs)
                    self._set_listed(
                        own_addr is not None or self._is_listed(formation.own.addr, addrs)
                    )
                    return decision, formation.own.addr or own_addr
                self._note_waiting(decision.reason)
                await trio.sleep(pause)
                pause = min(pause * 1.5, PAUSE_MAX_S)

    async def _consult_backup(
        self, founder: Founder | None, own: PeerState, addr: str
    ) -> FoundSwarm | Restored | Join | Wait:
        """Decide what to do, now that the peers would let this replica found a swarm."""
        backup = self.settings.backup
        if backup is not None and founder is not None:
            self._reason = Unavailable(f"waiting for the backup at {backup.policy.location}")
            try:
                found = await backup.run(
                    founder.attempt(self._swarm if self._may_found else None, addr)
                )
            except BackupUnavailable as error:
                return Wait(error)
            if isinstance(found, Restored):
                return found
            if isinstance(found, InUse):
                others = [other for other in found.head.addrs if other != addr]
                joining = found.join(await self._peers.survey(others, own))
                return joining or Wait(in_use_error(backup, found))
        if self._may_found:
            return FoundSwarm()
        where = "" if backup is None else f" in {backup.policy.location}"
        return Wait(
            PeerUnreachable(
                f"waiting for a swarm to join or a backup to restore: none was found{where}, and "
                "bootstrap_expect=0 forbids founding an empty swarm",
                hint="check the peers and the backup location; for the very first start, leave "
                "out bootstrap_expect",
            )
        )

    async def _current_peers(self) -> tuple[list[str], dict[str, NoAnswer]]:
        """Resolve the peers however long it takes, since a swarm must not be founded on old
        answers."""

        async def report_delay() -> None:
            await trio.sleep(PATIENCE_S)
            _, unresolved = await self._peers.resolve(0)
            if (error := unanswered_peers_error(unresolved)) is not None:
                self._note_waiting(error)

        async with run_alongside(report_delay):
            return await self._peers.resolve(math.inf)

    async def _is_first(self, survey: Survey, formation: Formation) -> bool | None:
        """Return whether this replica is the first entry of a list whose peers start one by one,
        or None if they do not."""
        peers = self._peers
        if peers.is_single_dns_name or not self._starts_one_by_one:
            return None
        addrs, _ = await attrs.evolve(peers, entries=peers.entries[:1]).resolve()
        return _find_run(survey, formation.own.run) in addrs or any(map(peers.is_own, addrs))

    def _is_listed(self, addr: str, listed: Sequence[str]) -> bool:
        """Return whether ``peers`` covers this replica, as far as is known without a survey."""
        peers = self._peers
        is_named = peers.has_host(self.settings.name or socket.gethostname())
        return (
            peers.is_single_dns_name or is_named or addr in listed or any(map(peers.is_own, listed))
        )

    def _set_listed(self, is_listed: bool) -> None:
        self._policy = attrs.evolve(self._policy, is_listed=is_listed)
        self._labels[REPLICA_LABEL] = self._policy.label

    @asynccontextmanager
    async def _serve_surveys(
        self, state: Callable[[str], PeerState], listen: str | None
    ) -> AsyncIterator[None]:
        now = SystemClock().realtime()
        temporary_identity = Identity("forming", Role.WORKER, "forming")
        credentials = Credentials.signed_by(
            RootCA.create(now), temporary_identity, now, TEMPORARY_EXPIRY_S
        )
        with closing(open_listener(addresses.listen_address(listen))) as listener, plain_errors():
            endpoint = TlsEndpoint(listener, "", credentials, lambda *_: None)
            endpoint.on_formation = Responder(self._peers.keys, state).receive
            async with endpoint.serving(lambda _: None):
                yield

    def _configured_addr(self) -> str:
        """Return the address to advertise, or "" if the arguments leave it open."""
        if self.settings.advertise_addr is None and self._listen.is_any:
            return ""
        return str(addresses.advertise_address(self.settings.advertise_addr, self._listen))

    def _new_peer_state(self, addr: str, identity: Identity | None = None) -> PeerState:
        """Return this replica's state with a new run id, by which it finds itself in a survey."""
        ids = () if identity is None else (identity.node_id, identity.swarm_id)
        return PeerState(secrets.token_hex(16), addr, self.settings.name or "", *ids)

    # -- while the node runs

    async def _admit(self, admission: PromotionRequest) -> bool:
        if self._member is None:
            raise Unavailable("the leader is starting")
        async with self._admitting:
            return await admit(self._member.node, admission)

    def _recover(self, epoch: int) -> None:
        if self._rescuer is not None:
            self._rescuer.begin(epoch)

    def _current_node(self) -> RunningNode:
        assert self._member is not None
        return self._member.node

    async def _survey_all(self) -> Survey:
        member = self._member
        assert member is not None
        _, answers = await self._survey(member)
        # The replica may be unable to reach its own address.
        return {**answers, member.addr: member_state(self._own_state, member.node.machine)}

    async def _survey(self, member: Member) -> tuple[Survey, Survey]:
        """Survey the peers and the known managers, and tell the node what was found.

        Return the answers of the peers, and all answers.
        """
        addrs, unresolved = await self._peers.resolve()
        machine = member.node.machine
        managers = [manager.addr for manager in machine.managers]
        all_answers = await self._ask([*addrs, *managers], machine)
        if lacks_leader(machine):
            member.node.driver.post(peers_found(self._own_state, all_answers))
        peers = {addr: all_answers[addr] for addr in addrs}
        if not self._policy.is_listed and _find_run(peers, self._own_state.run) is not None:
            self._set_listed(True)  # DNS was out of date at the start
            current = machine.agent.description
            labels = {**current.engine_labels, **self._labels}
            description = attrs.evolve(current, engine_labels=labels)
            member.node.driver.post(FromExecutor(DescriptionChanged(description)))
        return {**peers, **unresolved}, all_answers

    async def _ask(self, addrs: Sequence[str], machine: NodeMachine) -> Survey:
        survey = await self._peers.survey(addrs, member_state(self._own_state, machine))
        for peer in states_of(survey).values():
            self._note_peer(machine, peer)
        return survey

    def _note_peer(self, machine: NodeMachine, peer: PeerState) -> None:
        self._watch.note(member_state(self._own_state, machine), peer, trio.current_time())
        if self._rescuer is not None and self._rescuer.follow(peer) and peer.addr:
            self._successors = [peer.addr]

    async def _watch_peers(self, member: Member) -> None:
        """Report a second swarm behind this replica's name, or yield to it."""
        node, logged_at = member.node, -math.inf
        while True:
            await trio.sleep(WATCH_EVERY_S)
            addrs, _ = await self._peers.resolve()
            with suppress(SwarmError):
                survey = await self._ask(self._watch.addresses(node.machine, addrs), node.machine)
                assert isinstance(node.endpoint, TlsEndpoint)
                if has_missed_rotation(node.machine, node.endpoint.credentials.anchors, survey):
                    node.driver.act(RefuseDisk(OUTDATED))
            own, now = member_state(self._own_state, node.machine), trio.current_time()
            foreign = self._watch.foreign_peers(own, now)
            node.peer_problem = foreign_problem(own, foreign)
            if foreign and now >= logged_at + REPORT_EVERY_S:
                logged_at, peers = now, [peer.addr for peer in foreign]
                self._observe("form.foreign-peer", "warning", reason=node.peer_problem, peers=peers)
            if (successor := self._watch.successor(own, now)) is not None:
                self._successors = [successor.addr]
                node.driver.act(RefuseDisk(STRAY))  # at once, so that no write comes in between

    async def _report_delay(self, member: Member) -> None:
        """Keep surveying the peers, and report why the node is not ready."""
        machine, pause = member.node.machine, PAUSE_MAX_S / 2
        while True:
            await trio.sleep(pause)
            pause = min(pause * 1.5, PAUSE_MAX_S)
            if lacks_leader(machine):
                awaited = f"a leader: {machine.agent.reason or 'too few managers are running'}"
            elif _is_forming(member):
                awaited = f"{self._policy.bootstrap_expect} replicas to join the new swarm"
            else:
                self._note_waiting(Unavailable("waiting for this replica to catch up"))
                continue
            survey, _ = await self._survey(member)
            self._note_waiting(
                self._check_member(machine, survey)
                or unanswered_peers_error(survey)
                or PeerUnreachable(f"waiting for {awaited}")
            )

    def _check_member(self, machine: NodeMachine, survey: Survey) -> SwarmError | None:
        """Call ``check_member``, which returns or raises an error about peers of another swarm.

        The check is skipped once the application has started, and if this replica is about to join
        the other swarm.
        """
        own = member_state(self._own_state, machine)
        if self._is_started or self._watch.successor(own, trio.current_time()) is not None:
            return None
        return check_member(own, survey)

    async def _rediscover_peers(self, member: Member) -> None:
        """Survey the peers while the node has no leader, or lacks the role that it should have."""
        pause, was_leaderless = PAUSE_MAX_S, False
        while True:
            await trio.sleep(pause)
            is_leaderless = lacks_leader(member.node.machine)
            if member.node.halted is not None:
                return
            # An ordinary election ends before the second check.
            if (
                (is_leaderless and was_leaderless)
                or self._awaits_promotion
                or not self._policy.is_listed
            ):
                with suppress(SwarmError):
                    await (self._request_promotion if self._awaits_promotion else self._survey)(
                        member
                    )
                pause = min(pause * 1.5, RUNNING_PAUSE_MAX_S)
            else:
                pause = PAUSE_MAX_S
            was_leaderless = is_leaderless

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
            elif await self._request_promotion(member):
                return
            else:
                await trio.sleep(5 * PAUSE_FIRST_S)

    async def _request_promotion(self, member: Member) -> bool:
        """Ask the leader to promote this worker. Return whether it stays a worker for now."""
        self._awaits_promotion = True
        peers, all_answers = await self._survey(member)
        self._check_member(member.node.machine, peers)
        leader = next(
            (addr for addr, state in states_of(all_answers).items() if state.is_leader), None
        )
        if leader is None:
            self._note_waiting(
                unanswered_peers_error(all_answers) or PeerUnreachable("waiting for a leader")
            )
            return not self._is_new  # a restart must not depend on the secret
        managers = self._policy.managers if self._policy.is_listed else 0
        try:
            answer = await ask_peer(
                leader, self._peers.keys, PromotionRequest(member.node_id, managers)
            )
        except SwarmError as error:
            self._note_waiting(Unavailable(f"waiting for the leader at {leader}: {error}"))
            return False
        if not isinstance(answer, PeerState):
            return False
        self._awaits_promotion = not answer.is_promoted
        return not answer.is_promoted

    def _awaits_vote(self, member: Member) -> bool:
        """Return whether the swarm has too few voters, and this replica may be promoted."""
        manager = member.node.machine.manager
        if manager is None or not self._policy.is_listed:
            return False
        voters = manager.replica.committed_configuration.voters
        running = [
            node.manager.member_id
            for node in manager.store.nodes()
            if node.manager is not None
            and node.manager.member_id in voters
            and not has_stopped(node)
        ]
        return manager.replica.id not in voters and len(running) < self._policy.managers

    # -- reporting

    def _note_waiting(self, reason: SwarmError) -> None:
        """Log why the replica waits. Each kind of reason is repeated at most twice a minute."""
        self._reason, now, kind = reason, trio.current_time(), reason.message.partition(":")[0]
        if now >= max(self._report_at, self._repeat_at.get(kind, now)):
            self._report_at, self._repeat_at[kind] = now + REPORT_AFTER_S, now + REPORT_EVERY_S
            peers = reason.details.get("peers", [])
            self._observe("form.waiting", "warning", peers=peers, reason=reason.message)

    def _observe(self, event: str, level: str, **fields: object) -> None:
        self.settings.observe(event, level, **fields)


def _has_rival(own: PeerState, survey: Survey) -> bool:
    return any(peer.swarm_id not in ("", own.swarm_id) for peer in states_of(survey).values())


async def _with_stored_state(own: PeerState, log: RecoveredLog) -> PeerState:
    """Add the facts by which two swarms are compared. That means replaying the whole log."""
    store = await trio.to_thread.run_sync(replay_log, log)
    configuration = latest_configuration(log.snapshot, log.entries)
    return stored_state(own, store, configuration) if store.has_swarm else own


def _another_swarm(swarm: Swarm) -> Swarm:
    """Return a swarm with the same settings but a new id and new keys, in case this replica has to
    found a second time."""
    new = bootstrap.new_swarm(
        default_addr_pools=swarm.default_addr_pools, subnet_size=swarm.subnet_size
    )
    return attrs.evolve(new, is_forming=swarm.is_forming)


def _find_run(survey: Survey, run: str) -> str | None:
    """Return the address at which the replica with this run id answered the survey, if it did."""
    return next((addr for addr, state in states_of(survey).items() if state.run == run), None)


def _checked_policy(
    peers: PeerList, settings: Settings, elastic: bool | None, expect: int | None
) -> ReplicaPolicy:
    """Return the policy for these arguments of ``Cluster.form``. Raises ``InvalidArgument``."""
    if not isinstance(elastic, bool | None):
        raise InvalidArgument(f"elastic must be True, False or None, not {shown(elastic)}")
    expect = peers.managers if expect is None else expect
    if type(expect) is not int or expect < 0:
        raise InvalidArgument(
            f"bootstrap_expect must be a positive integer or 0, not {shown(expect)}"
        )
    if expect > len(peers.entries) and not peers.is_single_dns_name:
        raise InvalidArgument(
            f"bootstrap_expect is {expect}, but there are only {len(peers.entries)} peers"
        )
    is_elastic = peers.is_single_dns_name if elastic is None else elastic
    expect = max(expect, 1)  # a restore needs one replica
    return ReplicaPolicy(peers.managers, expect, is_elastic, availability=settings.availability)


def _is_forming(member: Member) -> bool:
    return member.is_manager and member.store.has_swarm and member.store.swarm.is_forming


async def _poll(member: Member) -> None:
    member.check_alive()
    await trio.sleep(POLL_S)

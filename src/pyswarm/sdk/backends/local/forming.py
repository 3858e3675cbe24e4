"""Starts the node of ``Cluster.form``: it reopens its state, joins its peers' swarm, or founds one.

:mod:`pyswarm.node.formation` makes the decision, and this module does the I/O. While a replica has
no state, it answers its peers at the node's address, with a temporary certificate. Once its node
runs, the node's own endpoint answers them.
"""

from __future__ import annotations

import copy
import math
import os
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, closing
from functools import partial

import attrs
import trio

from pyswarm.ca import FingerprintMismatch, RootCA
from pyswarm.errors import InvalidArgument, PeerUnreachable, SwarmError, Unavailable
from pyswarm.ioutil import addresses
from pyswarm.ioutil.clock import SystemClock
from pyswarm.ioutil.errorgroups import beside, plain_errors
from pyswarm.ioutil.observe import SafeObserver, log_event
from pyswarm.ioutil.waiter import checked_timeout
from pyswarm.model import Identity, Role, Swarm
from pyswarm.node import NodeMachine
from pyswarm.node.formation import (
    Formation,
    FoundSwarm,
    Join,
    PeerState,
    Survey,
    Wait,
    check_member,
    explain_silence,
    states_of,
)
from pyswarm.node.nodes import TOKEN_ERROR
from pyswarm.runtime import bootstrap
from pyswarm.runtime.bootstrap import Prepared, Settings
from pyswarm.runtime.peers import PeerList
from pyswarm.runtime.recovery import Resuming, check_not_backup
from pyswarm.runtime.tls import Credentials, NodeNetwork, TlsNetwork
from pyswarm.runtime.tls.endpoint import TlsEndpoint
from pyswarm.runtime.tls.forming import Admission, Responder, ask_peer
from pyswarm.runtime.tls.network import open_listener
from pyswarm.sdk.backends.local.admission import admit
from pyswarm.sdk.backends.local.member import Member
from pyswarm.sdk.backends.local.readiness import wait_ready
from pyswarm.storage import FileDirectory

PAUSE_FIRST_S = 0.05
PAUSE_MAX_S = 1.0  # between two surveys
POLL_S = 0.02
REPORT_AFTER_S = 2.0  # replicas that start together are not worth a warning
REPORT_EVERY_S = 30.0
GATHER_S = 10.0
"""How long a new member waits for the other managers. Without this, a founder would accept writes
that only it has, or leave its block before the others have joined."""

TEMPORARY_EXPIRY_S = 24 * 3600.0  # callers do not verify the temporary certificate


class Replica:
    """The steps by which ``Cluster.form`` starts a node: :meth:`prepare`, then :meth:`wait`."""

    def __init__(
        self,
        settings: Settings,
        swarm: Swarm,
        how: Resuming,
        peers: str | Sequence[str],
        secret: str | Sequence[str],
        managers: int | None,
        timeout: float | None,
    ) -> None:
        """Check the arguments. Raises ``InvalidArgument``."""
        if not isinstance(settings.network, TlsNetwork):
            raise InvalidArgument(
                "Cluster.form connects replicas over TLS, so its network must be a TlsNetwork"
            )
        self._settings = settings
        self._swarm = swarm
        self._how = how
        self._listen = addresses.listen_address(settings.listen_addr)
        self._peers = PeerList.parse(peers, managers, secret, self._listen)
        self._timeout = math.inf if timeout is None else checked_timeout(timeout)
        self._deadline = self._report_at = math.inf
        self._reason: SwarmError = PeerUnreachable("waiting for the peers to answer")
        self._own = PeerState("")
        self._is_new = False
        self._member: Member | None = None
        self._admitting = trio.Lock()

    def without_timeout(self) -> Replica:
        """Return a copy that waits for its peers for as long as it takes."""
        patient = copy.copy(self)
        patient._timeout = math.inf
        return patient

    async def prepare(self) -> Prepared:
        """Return the node, once it is known which swarm it belongs to."""
        now = trio.current_time()
        self._deadline, self._report_at = now + self._timeout, now + REPORT_AFTER_S
        with trio.move_on_at(self._deadline):
            prepared = await self._try_prepare()
            while prepared is None:
                await trio.sleep(PAUSE_MAX_S)
                prepared = await self._try_prepare()
            machine = prepared.machine
            self._own = self._new_run(machine.config.addr, machine.identity)
            assert isinstance(prepared.network, NodeNetwork)
            responder = Responder(self._peers.keys, partial(self._state, machine), self._admit)
            prepared.network.on_formation = responder.receive
            return prepared
        raise self._reason

    async def wait(self, member: Member) -> None:
        """Wait until the swarm has a leader and the node has its role."""
        self._member = member
        with trio.move_on_at(self._deadline) as scope:
            async with beside(partial(self._explain_delay, member)):
                await wait_ready(member.node, None)
            if not member.is_manager:
                await self._get_role(member)
        if scope.cancelled_caught:
            raise self._reason
        with trio.move_on_at(min(self._deadline, trio.current_time() + GATHER_S)):
            while self._is_new and 0 < len(_voters(member)) < self._peers.managers:
                member.check_alive()
                await trio.sleep(POLL_S)

    # -- before the node runs

    async def _try_prepare(self) -> Prepared | None:
        """Reopen, found or join. Return None if the managers that answered could not be joined."""
        state_dir, how = self._settings.state, self._how
        check_not_backup(state_dir)
        if isinstance(state_dir, str | os.PathLike) and not FileDirectory.is_locked(state_dir):
            how = Resuming()  # the key would lock a new directory
        disk, remembered = await bootstrap.reopen_disk(state_dir, how)
        if remembered.record is not None and not remembered.is_unfounded:
            try:
                await self._check_reopening(remembered.record.identity, remembered.record.addr)
            except BaseException:
                await disk.aclose()
                raise
            return await bootstrap.resume(self._settings, disk, remembered)
        async with aclosing(disk):  # its lock keeps other processes out during the wait
            if remembered.is_unfounded:
                await disk.forget()
            decision, addr = await self._decide()
        self._is_new = True
        settings = attrs.evolve(self._settings, advertise_addr=addr)
        if isinstance(decision, FoundSwarm):
            self._observe("form.founding", "info")
            return await bootstrap.init_swarm(settings, self._swarm)()
        self._observe("form.joining", "info", peers=list(decision.managers))
        try:
            return await bootstrap.join(settings, decision.managers, decision.token)()
        except SwarmError as error:
            is_stale = isinstance(error, FingerprintMismatch) or error.message == TOKEN_ERROR
            if not is_stale and not isinstance(error, Unavailable):
                raise
            self._note_waiting(error)
            return None

    async def _check_reopening(self, identity: Identity, former_addr: str) -> None:
        """Refuse to start beside another swarm, or from a copy of a running node's directory."""
        addrs, unresolved = await self._peers.resolve()
        survey = {**await self._peers.survey([*addrs, former_addr]), **unresolved}
        foreign = check_member(self._new_run(self._given_addr(), identity), survey)
        if foreign is not None:
            self._observe("form.foreign-peer", "warning", reason=foreign.message, **foreign.details)

    async def _decide(self) -> tuple[FoundSwarm | Join, str | None]:
        """Survey the peers until there is a decision; return it with the address to advertise."""
        formation = Formation(self._new_run(self._given_addr()), self._peers.managers)
        pause = PAUSE_FIRST_S
        async with self._answering(lambda: formation.own):
            while True:
                addrs, unresolved = await self._peers.resolve()
                formation.add_peers(addrs)
                survey = {**await self._peers.survey(formation.own.peers), **unresolved}
                decision = formation.step(survey)
                if not isinstance(decision, Wait):
                    listed = _find_run(survey, formation.own.run)
                    return decision, formation.own.addr or listed
                self._note_waiting(decision.reason)
                await trio.sleep(pause)
                pause = min(pause * 1.5, PAUSE_MAX_S)

    @asynccontextmanager
    async def _answering(self, state: Callable[[], PeerState]) -> AsyncIterator[None]:
        now = SystemClock().realtime()
        nobody = Identity("forming", Role.WORKER, "forming")
        credentials = Credentials.signed_by(RootCA.create(now), nobody, now, TEMPORARY_EXPIRY_S)
        with closing(open_listener(self._listen)) as listener, plain_errors():
            endpoint = TlsEndpoint(listener, "", credentials, lambda *_: None)
            endpoint.on_formation = Responder(self._peers.keys, state).receive
            async with endpoint.serving(lambda _: None):
                yield

    def _given_addr(self) -> str:
        """Return the address to advertise, or "" if the arguments leave it open."""
        if self._settings.advertise_addr is None and self._listen.is_any:
            return ""
        return str(addresses.advertise_address(self._settings.advertise_addr, self._listen))

    def _new_run(self, addr: str, identity: Identity | None = None) -> PeerState:
        ids = () if identity is None else (identity.node_id, identity.swarm_id)
        return PeerState(secrets.token_hex(16), addr, self._settings.name or "", *ids)

    # -- while the node runs

    def _state(self, machine: NodeMachine) -> PeerState:
        if machine.manager is None or not machine.store.has_swarm:
            return self._own
        return attrs.evolve(
            self._own,
            token=machine.store.swarm.root_ca.worker_token,
            is_leader=machine.is_leader,
        )

    async def _admit(self, admission: Admission) -> bool:
        if self._member is None:
            raise Unavailable("the leader is starting")
        async with self._admitting:
            return await admit(self._member.node, admission)

    async def _survey(self, member: Member) -> tuple[Survey, Survey]:
        """Return the answers of the peers, and those together with the known managers' answers."""
        addrs, unresolved = await self._peers.resolve()
        managers = [one.addr for one in member.node.machine.managers]
        everyone = await self._peers.survey([*addrs, *managers])
        return {**{addr: everyone[addr] for addr in addrs}, **unresolved}, everyone

    async def _explain_delay(self, member: Member) -> None:
        """Keep reporting why the node is not ready."""
        while True:
            survey, _ = await self._survey(member)
            reason = member.node.machine.agent.reason or "too few managers are running"
            self._note_waiting(
                check_member(self._own, survey)
                or explain_silence(survey)
                or PeerUnreachable(f"waiting for a leader: {reason}")
            )
            await trio.sleep(PAUSE_MAX_S)

    async def _get_role(self, member: Member) -> None:
        """Ask the leader for admission, and wait for the vote if this node was promoted."""
        while not await self._ask_leader(member):
            member.check_alive()
            await trio.sleep(5 * PAUSE_FIRST_S)

    async def _ask_leader(self, member: Member) -> bool:
        """Return whether the node has its role."""
        peers, everyone = await self._survey(member)
        check_member(self._own, peers)
        leader = next((addr for addr, one in states_of(everyone).items() if one.is_leader), None)
        if leader is None:
            self._note_waiting(explain_silence(everyone) or PeerUnreachable("waiting for a leader"))
            return not self._is_new  # a restart must not depend on the secret
        is_listed = member.addr in peers or _find_run(peers, self._own.run) is not None
        may_manage = is_listed or self._peers.is_one_name
        admission = Admission(member.node_id, self._peers.managers if may_manage else 0)
        try:
            answer = await ask_peer(leader, self._peers.keys, admission)
        except SwarmError as error:
            self._note_waiting(Unavailable(f"waiting for the leader at {leader}: {error}"))
            return False
        if not isinstance(answer, PeerState):
            return False
        if not answer.is_promoted:
            return True
        self._note_waiting(Unavailable("waiting for this manager to catch up with the leader"))
        with trio.move_on_after(GATHER_S):  # then ask again, in case it was demoted meanwhile
            while not _votes(member):
                member.check_alive()
                await trio.sleep(POLL_S)
            await wait_ready(member.node, None)
            return True
        return False

    # -- reporting

    def _note_waiting(self, reason: SwarmError) -> None:
        self._reason = reason
        if trio.current_time() >= self._report_at:
            self._report_at = trio.current_time() + REPORT_EVERY_S
            peers = reason.details.get("peers", [])
            self._observe("form.waiting", "warning", peers=peers, reason=reason.message)

    def _observe(self, event: str, level: str, **fields: object) -> None:
        name = self._settings.name or str(self._listen)
        log_event(name, event, level, fields)
        if self._settings.observer is not None:
            SafeObserver(self._settings.observer, name).event(event, fields)


def _find_run(survey: Survey, run: str) -> str | None:
    return next((addr for addr, one in states_of(survey).items() if one.run == run), None)


def _voters(member: Member) -> list[int]:
    manager = member.node.machine.manager
    return [] if manager is None else list(manager.replica.configuration.voters)


def _votes(member: Member) -> bool:
    manager = member.node.machine.manager
    return manager is not None and manager.replica.id in _voters(member)

"""Decides which node a replica starts: the one on its disk, or a new one that joins its peers'
swarm, restores the backup, or founds a swarm.

A disk with a node is examined first. It is refused if a peer proves that it is an old copy, was
left out of a recovery, or belongs to a swarm that must yield. The only voter also waits for its
*witnesses*, the peers that may know a later state. A replica without a usable disk then follows
:mod:`pyswarm._core.node.formation`. A refused disk stays in place until there is a decision, and is
then set aside. A restart would otherwise find no state, and might found a new swarm. Only the disk
of a removed replica is deleted instead, if the swarm that it joins is known to contain its whole
log.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import attrs

from pyswarm._core.backups.founding import InUse, Restored, in_use_error
from pyswarm._core.backups.requests import BackupUnavailable
from pyswarm._core.node import NodeRecord, RecoveredLog
from pyswarm._core.node.base.history import Position, contains
from pyswarm._core.node.base.record import is_init_unfinished
from pyswarm._core.node.formation import (
    Formation,
    FoundSwarm,
    Join,
    PeerState,
    Survey,
    Wait,
    check_member,
    check_releases,
    check_unique,
    find_run,
    is_outdated,
    known_witnesses,
    members_of,
    missing_witnesses_error,
    restarting_state,
    states_of,
    stored_state,
    unanswered_peers_error,
)
from pyswarm._core.node.manager import LEFT_OUT, RECOVERING, REMOVED, STRAY
from pyswarm._core.node.members.releases import needs_migration
from pyswarm._core.node.rescue import has_precedence, is_rival, recovering_state, was_left_out
from pyswarm._core.replicas.requests import (
    Ask,
    ClaimBackup,
    Environment,
    ForceNewCluster,
    Listen,
    Listing,
    Pause,
    Replay,
    Resolve,
    SansIOCoroutine,
    StoreRefusal,
)
from pyswarm.errors import PeerUnreachable, SwarmError, Unavailable
from pyswarm.model import Identity
from pyswarm.model.settings.replicas import ReplicaPolicy
from pyswarm.raft import latest_configuration
from pyswarm.raft.disaster import succeeds, successor_epoch
from pyswarm.raft.starts import OUTDATED

PAUSE_FIRST_S = 0.05
PAUSE_MAX_S = 1.0  # between two surveys
REPORT_AFTER_S = 2.0  # no warning before this, since replicas may just be starting together
REPORT_EVERY_S = 30.0
# How long a restarting replica waits for DNS: long enough for two dead name servers to time out.
RESTART_LOOKUP_S = 12.0

SOLE_VOTER_WAIT_S = 10.0
"""How long the only voter waits for peers that may know a later state, unless it was told never to
found a swarm. They may have left for good, and a swarm that was scaled down must still start."""

FAREWELL_S = 2.5 * PAUSE_MAX_S
"""How long a replica that cannot use the backup still answers, so that its peers learn why."""

FOUNDING = (
    "no peer has state and there is no backup to restore, so this replica is creating a new, "
    "empty swarm; if data was expected, stop the replicas, and check their volumes and backup"
)


@attrs.frozen(kw_only=True)
class Arguments:
    """The arguments of ``Cluster.form`` on which the decisions depend."""

    policy: ReplicaPolicy
    may_found: bool = True
    """False for ``bootstrap_expect=0``."""
    starts_one_by_one: bool = False
    """Whether ``peers`` is a list whose first entry may found the swarm without the others."""
    addr: str = ""
    """The address to advertise, or "" if the arguments leave it open."""
    name: str = ""
    backup: str = ""
    """The backup location, if there is one."""


@attrs.frozen
class Resume:
    """The decision to restart the node of the disk."""

    listing: Listing


@attrs.frozen
class NewNode:
    """The decision to start a new node. If the disk has a ``refusal``, it must be set aside first.
    ``listed_addr`` is the address at which ``peers`` lists this replica, if it is known."""

    way: FoundSwarm | Restored | Join
    listing: Listing
    listed_addr: str | None
    refusal: str = ""


class Startup:
    """What the process of one replica knows apart from its node, for as long as it runs."""

    def __init__(self, arguments: Arguments, env: Environment, timeout_s: float = inf) -> None:
        self.arguments = arguments
        self.env = env
        self.deadline: float = env.now() + timeout_s
        """When the driver gives up, and raises :attr:`reason`."""
        self.reason: SwarmError = PeerUnreachable("waiting for the peers to answer")
        self.policy: ReplicaPolicy = arguments.policy
        """The policy that the node reports."""
        self.own: PeerState = PeerState("")
        """This replica's answer to its peers while it has no node."""
        self.survey: Survey = {}
        """The survey on which the last decision was based."""
        self.refusal: str = ""
        """Why the previous node's disk was refused. A node without a log cannot store that."""
        self.successors: list[str] = []
        """Peers in the swarm that this replica must move to. DNS may not list them."""
        self.is_new: bool = False
        """Whether this process has started a new node."""
        self._report_at = env.now() + REPORT_AFTER_S
        self._repeat_at: dict[tuple[str, ...], float] = {}
        self._peer_problems: dict[str, str] = {}

    def new_state(self, addr: str, identity: Identity | None = None) -> PeerState:
        """Return this replica's state with a new run id, by which it finds itself in a survey."""
        ids = () if identity is None else (identity.node_id, identity.swarm_id)
        return PeerState(self.env.entropy(16).hex(), addr, self.arguments.name, *ids)

    def choose_node(
        self, record: NodeRecord | None, log: RecoveredLog | None
    ) -> SansIOCoroutine[Resume | NewNode]:
        """Decide for a disk with these contents. Raises ``DuplicateIdentity``, ``ForeignPeer``,
        ``WrongSecret``, and the errors of the disk and the backup."""
        outcome: Resume | NewNode
        if record is None or is_init_unfinished(record, log):
            outcome = yield from self._decide("")
        elif isinstance(verdict := (yield from self._examine(record, log)), Resume):
            outcome = verdict
        else:
            is_revoked = any(peer.has_removed_caller for peer in states_of(self.survey).values())
            may_change_swarm = verdict == STRAY or is_revoked
            outcome = yield from self._decide("" if may_change_swarm else record.identity.swarm_id)
            if verdict == REMOVED and (yield from self._is_contained(log, outcome)):
                verdict = ""  # a slow crash loop would otherwise leave one copy for each start
            outcome, self.refusal = attrs.evolve(outcome, refusal=verdict), ""
        self.is_new |= isinstance(outcome, NewNode)
        self._peer_problems.clear()
        if not self.arguments.may_found:
            self._expect_listed_replicas(outcome.listing)
        return outcome

    def _is_contained(self, log: RecoveredLog | None, choice: NewNode) -> SansIOCoroutine[bool]:
        """Return whether the new node joins a history that has everything in ``log``."""
        if log is None:
            return True
        if not isinstance(choice.way, Join):
            return False
        own = Position.of((yield Replay(log)), log.hard_state.epoch)
        peers = [one for addr, one in states_of(self.survey).items() if addr in choice.way.managers]
        return any(contains(Position.parse(peer.position), own) for peer in peers)

    def _expect_listed_replicas(self, listing: Listing) -> None:
        """With ``bootstrap_expect=0``, one replica is enough to restore a backup. If more are
        listed, the restored swarm still waits for them before it acknowledges a write."""
        runs = {addr: peer.run for addr, peer in states_of(self.survey).items()}
        count = len({runs.get(addr, addr) for addr in listing.addrs})
        expect = max(1, min(count, self.policy.managers))
        self.policy = attrs.evolve(self.policy, bootstrap_expect=expect)

    # -- a disk with a node

    def _examine(
        self, record: NodeRecord, log: RecoveredLog | None
    ) -> SansIOCoroutine[Resume | str]:
        """Return the decision to restart the node, or the reason why its disk is refused.

        Refuses to start beside another swarm, from a copy of a running node's directory, or beside
        older replicas that a migration would shut out.
        """
        self.own, self.survey = self.new_state(self.arguments.addr, record.identity), {}
        is_recovering = log is not None and log.hard_state.starts.refusal == RECOVERING
        if log is not None and is_recovering:
            log = yield from self._complete_recovery(record, log)
        elif self.refusal not in ("", RECOVERING):
            return self.refusal
        if log is not None and log.hard_state.starts.refusal:
            return log.hard_state.starts.refusal
        listing: Listing = yield Resolve(min(RESTART_LOOKUP_S, self._half_of_the_time_left()))
        if log is not None:
            self.own = restarting_state(self.own, log)
        self.survey = yield from self._ask_witnesses(listing, log, record.addr)
        members = members_of(self.own.swarm_id, self.survey).values()
        if needs_migration(log) and not any(member.has_leader for member in members):
            check_releases(self.survey)
        if log is not None:
            # A recovery has already decided to continue without the missing peers.
            waits = not is_recovering and self._missing_witnesses(record, log, listing) is not None
            if waits or _has_rival(self.own, self.survey) or self._refusal_by_peers(log):
                yield from self._add_stored_state(log)
            if waits and not self._refusal_by_peers(log):
                yield from self._wait_for_witnesses(record, log, listing)
            if refusal := self._refusal_by_peers(log):
                yield StoreRefusal(refusal)
                check_unique(self.own, self.survey)
                return refusal
        if (foreign := check_member(self.own, self.survey)) is not None:
            fields = {"reason": foreign.message, **foreign.details}
            self.env.observe("form.foreign-peer", "warning", **fields)
        members = members_of(self.own.swarm_id, self.survey).values()
        if any(member.has_removed_caller for member in members):
            self.env.observe("form.removed", "warning", replica=record.identity.node_id)
            return REMOVED
        self.refusal = ""
        return Resume(listing)

    def _complete_recovery(
        self, record: NodeRecord, log: RecoveredLog
    ) -> SansIOCoroutine[RecoveredLog]:
        """Make this node the only voter, since a recovery has chosen it. If it crashed in between,
        the swarm may have gone on without it. Its disk then stays refused.

        A repeated recovery may have chosen a rival as well. Each announces itself before it asks,
        so at least one sees the other. The one with the older log then withdraws, and a replica
        goes on only when it is the last that is announced.
        """
        announced = self.own = recovering_state(self.own, log)
        yield Listen(is_restart=True)
        rivals: dict[str, PeerState] = {}
        patience_ends = self.env.now() + SOLE_VOTER_WAIT_S
        while True:
            listing: Listing = yield Resolve()
            addrs = [*listing.addrs, *(manager.addr for manager in record.managers)]
            members = members_of(announced.swarm_id, (yield Ask(addrs, self.new_state(""))))
            if any(p.has_leader or succeeds(p.epoch, announced.epoch) for p in members.values()):
                break
            # A rival that has gone on does not answer while its node starts.
            known = rivals | members if self.env.now() < patience_ends else members
            rivals = {addr: peer for addr, peer in known.items() if is_rival(announced, peer)}
            if self.own.recovers_from and not rivals:
                log = yield ForceNewCluster(successor_epoch(announced.epoch, self.env.entropy))
                break
            gives_way = any(has_precedence(rival, announced) for rival in rivals.values())
            self.own = attrs.evolve(announced, recovers_from=0) if gives_way else announced
            self.note_waiting(Unavailable("waiting for another replica that recovers the swarm"))
            yield Pause(PAUSE_MAX_S)
        self.own = attrs.evolve(announced, recovers_from=0, epoch=log.hard_state.epoch)
        return log

    def _half_of_the_time_left(self) -> float:
        return max(self.deadline - self.env.now(), 0.0) / 2

    def _ask_witnesses(
        self, listing: Listing, log: RecoveredLog | None, *also: str, timeout_s: float = inf
    ) -> SansIOCoroutine[Survey]:
        """Survey the listed peers and the known witnesses. An address that is not listed may have
        been given up or reused, so only an answer from the same swarm counts."""
        listed = [*listing.addrs, *also]
        survey: Survey = yield Ask([*listed, *known_witnesses(log)], self.own, timeout_s)
        members = members_of(self.own.swarm_id, survey)
        relevant = {addr: one for addr, one in survey.items() if addr in listed or addr in members}
        return {**relevant, **listing.unresolved}

    def _missing_witnesses(
        self, record: NodeRecord, log: RecoveredLog, listing: Listing
    ) -> SwarmError | None:
        own_addrs = (self.arguments.addr, record.addr, *listing.own)
        others = {addr: answer for addr, answer in self.survey.items() if addr not in own_addrs}
        return missing_witnesses_error(log, others)

    def _wait_for_witnesses(
        self, record: NodeRecord, log: RecoveredLog, listing: Listing
    ) -> SansIOCoroutine[None]:
        """Survey the peers until all answer, one rules out the disk, or the time is up."""
        yield Listen(is_restart=True)  # the only voter of a later state may wait for this replica
        patience_s = min(SOLE_VOTER_WAIT_S, self._half_of_the_time_left())
        end, pause = self.env.now() + (patience_s if self.arguments.may_found else inf), 0.0
        while (reason := self._missing_witnesses(record, log, listing)) is not None:
            self.own = attrs.evolve(self.own, problem=reason.message)
            self.note_waiting(reason)
            pause = _next_pause(pause)
            yield Pause(min(pause, max(end - self.env.now(), 0.0)))
            listing = yield Resolve(min(PAUSE_MAX_S, max(end - self.env.now(), 0.0)))
            if (left_s := end - self.env.now()) <= 0:
                return
            survey = yield from self._ask_witnesses(listing, log, timeout_s=left_s)
            self.survey = {**self.survey, **survey} if self.env.now() >= end else survey
            if self._refusal_by_peers(log):
                return

    def _add_stored_state(self, log: RecoveredLog) -> SansIOCoroutine[None]:
        """Add the facts by which two swarms or two histories are compared."""
        if (store := (yield Replay(log))).has_swarm:
            configuration = latest_configuration(log.snapshot, log.entries)
            self.own = stored_state(self.own, store, configuration)
            if configuration.voters == (log.member_id,):  # it will commit its whole log
                position = Position.of(store, log.hard_state.epoch)
                self.own = attrs.evolve(self.own, position=position.text)

    def _refusal_by_peers(self, log: RecoveredLog) -> str:
        """Return why the survey rules out this disk, or "". Note the peers to join instead."""
        own, peers = self.own, states_of(self.survey).items()
        if later := [addr for addr, peer in peers if was_left_out(own.swarm_id, own.epoch, peer)]:
            self.successors = later
            return LEFT_OUT
        self.successors = [addr for addr, peer in peers if peer.has_leader and peer.outranks(own)]
        if self.successors:
            return STRAY
        if not is_outdated(own, log, self.survey):
            return ""
        self.successors = list(members_of(own.swarm_id, self.survey))
        return OUTDATED

    # -- a new node

    def _decide(self, swarm_id: str) -> SansIOCoroutine[NewNode]:
        """Survey the peers until there is a decision. With ``swarm_id``, the only possible decision
        is to join that swarm."""
        own = attrs.evolve(self.new_state(self.arguments.addr), swarm_id=swarm_id)
        formation, pause = Formation(own, self.arguments.policy.bootstrap_expect), 0.0
        formation.list_peers(self.successors, self.env.now())
        self.own = formation.own
        yield Listen()
        while True:
            listing: Listing = yield Resolve(inf)  # a swarm must not be founded on old answers
            formation.list_peers(listing.addrs, self.env.now())
            self.own = attrs.evolve(self.own, peers=formation.own.peers)
            self.survey = {**(yield Ask(self.own.peers, self.own)), **listing.unresolved}
            found_at = find_run(self.survey, own.run)
            decision: FoundSwarm | Restored | Join | Wait = formation.step(
                self.survey, is_first=(yield from self._is_first(found_at))
            )
            is_own_cause = bool(swarm_id) or isinstance(decision, FoundSwarm)
            if isinstance(decision, FoundSwarm):
                decision = yield from self._consult_backup(decision, own.addr or found_at or "")
            if not isinstance(decision, Wait):
                self._announce(decision)
                return NewNode(decision, listing, found_at or only_address(listing.own))
            unanswered = unanswered_peers_error(self.survey)
            self.own = attrs.evolve(
                self.own,
                problem=decision.reason.message if is_own_cause else "",
                unanswered="" if unanswered is None else unanswered.message,
            )
            self.note_waiting(decision.reason, self.survey)
            yield Pause(pause := _next_pause(pause))

    def _is_first(self, found_at: str | None) -> SansIOCoroutine[bool | None]:
        """Return whether this replica is the first entry of a list whose peers start one by one,
        or None if they do not."""
        if not self.arguments.starts_one_by_one:
            return None
        first: Listing = yield Resolve(only_first=True)
        return found_at in first.addrs or bool(first.own)

    def _consult_backup(
        self, founding: FoundSwarm, addr: str
    ) -> SansIOCoroutine[FoundSwarm | Restored | Join | Wait]:
        """Decide what to do, now that the peers would let this replica found a swarm."""
        location, may_found = self.arguments.backup, self.arguments.may_found
        if location:
            self.reason = Unavailable(f"waiting for the backup at {location}")
            self.own = attrs.evolve(self.own, problem=self.own.problem or self.reason.message)
            try:
                found = yield ClaimBackup(addr, may_found)
            except BackupUnavailable as error:
                return Wait(error)
            except SwarmError as error:
                self.reason, self.own = error, attrs.evolve(self.own, problem=error.message)
                if len(self.survey) > 1:
                    yield Pause(min(FAREWELL_S, self._half_of_the_time_left()))
                raise
            if isinstance(found, Restored):
                return found
            if isinstance(found, InUse):
                others = [other for other in found.head.addrs if other != addr]
                joining = found.join((yield Ask(others, self.own)))
                return joining or Wait(in_use_error(location, found))
        if may_found:
            return founding
        where = f" in {location}" if location else ""
        return Wait(
            PeerUnreachable(
                f"waiting for a swarm to join or a backup to restore: none was found{where}, and "
                "bootstrap_expect=0 forbids founding an empty swarm",
                hint="check the peers and the backup location; for the very first start, leave "
                "out bootstrap_expect",
            )
        )

    # -- reporting

    def _announce(self, decision: FoundSwarm | Restored | Join) -> None:
        if isinstance(decision, FoundSwarm):
            self.env.observe("form.founding", "warning", reason=FOUNDING)
        elif isinstance(decision, Join):
            self.env.observe("form.joining", "info", peers=list(decision.managers))

    def note_waiting(self, reason: SwarmError, survey: Survey | None = None) -> None:
        """Log why the replica waits, with the cause that a peer in ``survey`` has reported. Each
        kind of reason is repeated at most twice a minute."""
        kind: tuple[str, ...] = (reason.message.partition(":")[0],)
        if survey and type(reason) is PeerUnreachable and (cause := self._peer_problem(survey)):
            addr, problem = cause
            kind, text = (*kind, problem.partition(":")[0]), f"{addr} has reported: {problem}"
            reason = PeerUnreachable(
                f"{reason.message}; {text}", hint=reason.hint, details=reason.details
            )
        self.reason, now = reason, self.env.now()
        if now >= max(self._report_at, self._repeat_at.get(kind, now)):
            self._report_at, self._repeat_at[kind] = now + REPORT_AFTER_S, now + REPORT_EVERY_S
            peers = reason.details.get("peers", [])
            self.env.observe("form.waiting", "warning", peers=peers, reason=reason.message)

    def _peer_problem(self, survey: Survey) -> tuple[str, str] | None:
        """Return the address and the problem of a peer that cannot start. The problem is remembered
        while that peer is silent, since it may have exited because of it."""
        if self.own.problem:
            return None  # this replica's own cause is the one to report
        known = {addr: text for addr, text in self._peer_problems.items() if addr in survey}
        known |= {addr: peer.problem for addr, peer in states_of(survey).items()}
        self._peer_problems = {addr: text for addr, text in known.items() if text}
        if self._peer_problems or unanswered_peers_error(survey) is not None:
            return min(self._peer_problems.items(), default=None)
        # This replica reaches everyone, but a link between two others may be cut.
        others = [(addr, one) for addr, one in states_of(survey).items() if one.run != self.own.run]
        return min([(addr, one.unanswered) for addr, one in others if one.unanswered], default=None)


def only_address(addrs: Sequence[str]) -> str | None:
    """Return the address if there is exactly one, however often it is listed."""
    return addrs[0] if len(set(addrs)) == 1 else None


def _next_pause(pause: float) -> float:
    return min(max(pause * 1.5, PAUSE_FIRST_S), PAUSE_MAX_S)


def _has_rival(own: PeerState, survey: Survey) -> bool:
    return any(peer.swarm_id not in ("", own.swarm_id) for peer in states_of(survey).values())

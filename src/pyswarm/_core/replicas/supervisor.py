"""What a replica does about its peers while its node runs.

It asks them again whenever it has lost its leader, since all their addresses may have changed. It
keeps watching for a second swarm (:mod:`pyswarm._core.node.peer_watch`), and takes part in
recoveries (:mod:`pyswarm._core.node.rescue`). Whenever it must give up its state, it has the node
refuse its disk. The node then halts, and :mod:`.startup` chooses the next one.

In a recovery, the replica that gets the call asks the chosen survivor to begin. The survivor
records that as a refusal, so a crash at any later point loses nothing.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from math import inf

import attrs

from pyswarm._core.node import NodeMachine
from pyswarm._core.node.base.inputs import NodeInput, PeerSeen, RefuseDisk
from pyswarm._core.node.formation import (
    PeerState,
    Survey,
    check_caller_format,
    check_member,
    check_releases,
    find_run,
    is_forming,
    is_unformed,
    lacks_leader,
    member_state,
    peers_found,
    states_of,
    unanswered_peers_error,
)
from pyswarm._core.node.leadership import is_superseded
from pyswarm._core.node.manager import LEFT_OUT, RECOVERING, STRAY
from pyswarm._core.node.peer_watch import PeerWatch, foreign_problem, has_missed_rotation
from pyswarm._core.node.rescue import (
    QuorumExists,
    cannot_form,
    choose_survivor,
    distinct_members,
    was_left_out,
)
from pyswarm._core.replicas.requests import (
    Ask,
    ConfirmLeader,
    Listing,
    Pause,
    RequestPromotion,
    RequestRecovery,
    Resolve,
    SansIOCoroutine,
)
from pyswarm._core.replicas.startup import PAUSE_MAX_S, REPORT_EVERY_S, Startup
from pyswarm.errors import FailedPrecondition, PeerUnreachable, SwarmError, Unavailable
from pyswarm.model.encoding.formats import OLDEST_FORMAT
from pyswarm.raft.disaster import succeeds
from pyswarm.raft.starts import OUTDATED

WATCH_EVERY_S = 3.0
RUNNING_PAUSE_MAX_S = 5.0  # between two surveys after startup, which may continue for hours
RECOVERY_POLL_S = 0.2

SETTLE_S = 5.0
"""How long a swarm that seems to have a quorum is watched before a recovery is refused. A leader
needs a moment to notice that it has just lost its followers."""


class Supervisor:
    """The coroutines that run beside a replica's node, and beside each successor of that node."""

    def __init__(self, startup: Startup, machine: NodeMachine) -> None:
        self._startup, self._env = startup, startup.env
        self.has_begun: bool = False
        """Whether the application has entered its block."""
        self.on_listed: Callable[[], None] = lambda: None
        """Called if ``peers`` turns out to list this replica after all."""
        self.prepare(machine)

    def prepare(self, machine: NodeMachine) -> None:
        """Answer for a new node from now on. It gets no input before :meth:`attach`."""
        self.machine: NodeMachine = machine
        self._identity = self._startup.new_state(machine.config.addr, machine.identity)
        self._send: Callable[[NodeInput], None] | None = None
        self._watch = PeerWatch()
        self._awaits_promotion = False  # whether it is a worker that no current leader has admitted

    def attach(self, send: Callable[[NodeInput], None]) -> None:
        """Begin to act on the node, which now runs. ``send`` gives it an input at once."""
        self._send = send
        self._tell(peers_found(self._identity, self._startup.survey))

    def _tell(self, input: NodeInput) -> None:
        if self._send is not None and not self.machine.halted:
            self._send(input)

    # -- questions of the peers

    def state(self, caller: str = "") -> PeerState:
        """Return this replica's answer to the node with the id ``caller``."""
        state = member_state(self._identity, self.machine, caller)
        if self.has_begun or not is_unformed(self.machine, is_new=self._startup.is_new):
            return state
        return attrs.evolve(state, is_unformed=True)

    def note_caller(self, caller: PeerState) -> None:
        """Act on the state that came with a question. Raises an error for a caller whose release
        is too old."""
        if caller.format >= OLDEST_FORMAT:
            self.note_peer(caller)
        check_caller_format(self.machine, caller)

    def note_peer(self, peer: PeerState) -> None:
        """Act on the state that a peer has reported, in an answer or with a question."""
        own = self.state()
        self._watch.note(own, peer, self._env.now())
        manager = self.machine.manager
        if manager is not None and was_left_out(own.swarm_id, manager.replica.epoch, peer):
            self._give_up(LEFT_OUT, peer.addr)
        elif peer.has_forked_from(own):
            self._startup.successors = [peer.addr]
            self._tell(PeerSeen(peer.position, peer.has_leader))

    def _give_up(self, refusal: str, successor: str = "") -> None:
        if successor:
            self._startup.successors = [successor]
        self._tell(RefuseDisk(refusal))

    def begin_recovery(self, epoch: int) -> None:
        """Become the only voter, if this replica is still in ``epoch``. Raises
        ``FailedPrecondition`` if it has found a leader meanwhile."""
        manager = self.machine.manager
        if manager is None or self.machine.halted or manager.replica.epoch != epoch:
            return
        if manager.leader is not None and not is_superseded(manager.store, manager.replica):
            raise FailedPrecondition("the swarm has a leader again, so it needs no recovery")
        self._give_up(RECOVERING)

    # -- surveys

    def _ask(self, addrs: Sequence[str]) -> SansIOCoroutine[Survey]:
        survey: Survey = yield Ask(addrs, self.state())
        for peer in states_of(survey).values():
            self.note_peer(peer)
        return survey

    def _survey(self) -> SansIOCoroutine[tuple[Survey, Survey]]:
        """Survey the peers and the known managers, and tell the node what was found.

        Return the answers of the peers, and all answers.
        """
        startup, listing = self._startup, (yield Resolve())
        managers = [manager.addr for manager in self.machine.managers]
        answers = yield from self._ask([*listing.addrs, *managers])
        if lacks_leader(self.machine):
            self._tell(peers_found(self._identity, answers))
        peers = {addr: answers[addr] for addr in listing.addrs}
        if not startup.policy.is_listed and find_run(peers, self._identity.run) is not None:
            self.on_listed()  # DNS was out of date at the start
        return {**peers, **listing.unresolved}, answers

    def watch(
        self, anchors: Callable[[], Iterable[bytes] | None], report: Callable[[str], None]
    ) -> SansIOCoroutine[None]:
        """``report`` a second swarm behind this replica's name, or yield to it. ``anchors`` returns
        the roots to which the node's certificate chains, if it has one."""
        machine, logged_at = self.machine, -inf
        while True:
            yield Pause(WATCH_EVERY_S)
            listing: Listing = yield Resolve()
            with suppress(SwarmError):
                survey = yield from self._ask(self._watch.addresses(machine, listing.addrs))
                roots = anchors()
                if roots is not None and has_missed_rotation(machine, roots, survey):
                    self._give_up(OUTDATED)
            own, now = self.state(), self._env.now()
            foreign = self._watch.foreign_peers(own, now)
            report(problem := foreign_problem(own, foreign))
            if foreign and now >= logged_at + REPORT_EVERY_S:
                logged_at, peers = now, [peer.addr for peer in foreign]
                self._env.observe("form.foreign-peer", "warning", reason=problem, peers=peers)
            if (successor := self._watch.successor(own, now)) is not None:
                self._give_up(STRAY, successor.addr)  # at once, so that no write comes in between

    def report_delay(self) -> SansIOCoroutine[None]:
        """Keep surveying the peers while the node is not ready, and report why. Start over if the
        swarm can never finish forming. Raises ``ForeignPeer`` and ``DuplicateIdentity``."""
        startup, machine, pause = self._startup, self.machine, PAUSE_MAX_S / 2
        while True:
            yield Pause(pause)
            pause = min(pause * 1.5, PAUSE_MAX_S)
            if not lacks_leader(machine) and not is_forming(machine):
                startup.note_waiting(Unavailable(f"waiting for {self._awaited()}"))
                continue
            peers, answers = yield from self._survey()
            if cannot_form(self.state(), peers, answers, startup.arguments.policy.bootstrap_expect):
                self._give_up(STRAY)
            reason = self._check_member(peers) or unanswered_peers_error(peers)
            startup.note_waiting(reason or PeerUnreachable(f"waiting for {self._awaited()}"), peers)

    def _awaited(self) -> str:
        machine, manager = self.machine, self.machine.manager
        if lacks_leader(machine):
            return f"a leader: {machine.agent.reason or 'too few managers are running'}"
        # A replica that replays the log passes through the time when the swarm was forming.
        if manager is None or not manager.has_caught_up or not is_forming(machine):
            return "this replica to catch up"
        count = self._startup.policy.bootstrap_expect
        joined = manager.store.count("node")
        return f"more replicas to join ({joined} of {count} so far); writes wait until then"

    def _check_member(self, survey: Survey) -> SwarmError | None:
        """Call ``check_member``, which returns or raises an error about peers of another swarm.

        The check is skipped once the application has started, and if this replica is about to join
        the other swarm.
        """
        own = self.state()
        if self.has_begun or self._watch.successor(own, self._env.now()) is not None:
            return None
        return check_member(own, survey)

    def rediscover(self) -> SansIOCoroutine[None]:
        """Survey the peers while the node has no leader, or lacks the role that it should have."""
        machine, pause, was_leaderless = self.machine, PAUSE_MAX_S, False
        while True:
            yield Pause(pause)
            if machine.halted:
                return
            is_leaderless = lacks_leader(machine)
            # An ordinary election ends before the second check.
            is_lost, was_leaderless = is_leaderless and was_leaderless, is_leaderless
            if is_lost or self._awaits_promotion or not self._startup.policy.is_listed:
                with suppress(SwarmError):
                    yield from (
                        self.ask_for_promotion() if self._awaits_promotion else self._survey()
                    )
                pause = min(pause * 1.5, RUNNING_PAUSE_MAX_S)
            else:
                pause = PAUSE_MAX_S

    def ask_for_promotion(self) -> SansIOCoroutine[bool]:
        """Ask the leader to promote this worker. Return whether it stays a worker for now."""
        startup, self._awaits_promotion = self._startup, True
        peers, answers = yield from self._survey()
        self._check_member(peers)
        leader = next((addr for addr, one in states_of(answers).items() if one.is_leader), None)
        if leader is None:
            reason = unanswered_peers_error(answers) or PeerUnreachable("waiting for a leader")
            startup.note_waiting(reason, peers)
            return not startup.is_new  # a restart must not depend on the secret
        managers = startup.policy.managers if startup.policy.is_listed else 0
        try:
            answer = yield RequestPromotion(leader, self.machine.node_id, managers)
        except SwarmError as error:
            startup.note_waiting(Unavailable(f"waiting for the leader at {leader}: {error}"))
            return False
        if not isinstance(answer, PeerState):
            return False
        self._awaits_promotion = not answer.is_promoted
        return not answer.is_promoted

    # -- recoveries

    def plan_recovery(self) -> SansIOCoroutine[tuple[str, dict[str, PeerState]]]:
        """Return the address of the replica from which to recover, and all running replicas by
        address. Raises ``FailedPrecondition``."""
        deadline, epoch = self._env.now() + SETTLE_S, self.state().epoch
        while True:
            _, answers = yield from self._survey()
            check_releases(answers)  # such a peer may have a leader, or the most recent state
            own = self.state()  # the replica may be unable to reach its own address
            if succeeds(own.epoch, epoch):
                # The call concerns the former epoch. If this replica is cut off from the new one
                # for a moment, a second recovery would discard what that has acknowledged.
                raise FailedPrecondition(
                    "another call has recovered the swarm meanwhile, so it needs no recovery",
                    hint="`pyswarm status` lists its problems",
                )
            members = distinct_members(own.swarm_id, {**answers, own.addr: own})
            try:
                return choose_survivor(members), members
            except QuorumExists as error:
                if self._env.now() >= deadline or (yield ConfirmLeader(5 * RECOVERY_POLL_S)):
                    raise FailedPrecondition(error.message, hint=error.hint) from None
            yield Pause(RECOVERY_POLL_S)

    def recover(self, addr: str, epoch: int) -> SansIOCoroutine[None]:
        """Ask the survivor at ``addr`` to begin, and wait until this replica follows the new
        leader. Repeating this does no harm, since the survivor acts only in ``epoch``."""
        while not self._has_recovered(epoch):
            if isinstance(peer := (yield RequestRecovery(addr, epoch)), PeerState):
                self.note_peer(peer)
            yield Pause(RECOVERY_POLL_S)

    def _has_recovered(self, epoch: int) -> bool:
        machine, manager = self.machine, self.machine.manager
        if manager is None or machine.halted or lacks_leader(machine):
            return False
        return succeeds(manager.replica.epoch, epoch)

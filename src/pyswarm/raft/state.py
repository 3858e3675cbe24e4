"""The whole state of one member, and its role changes.

Section and figure numbers refer to Ongaro's Raft dissertation, whose figure 3.1 lists this state.

The functions of the other modules work on this one mutable object: ``election`` (3.4, 9.6),
``leadership`` (3.6, 3.10), ``replication`` (3.5, 5), ``follower``, ``membership`` (4) and ``reads``
(6.4). They put messages into its outbox and never send them. :class:`~pyswarm.raft.replica.Replica`
is the public interface.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import attrs

from pyswarm._base.env import Rng
from pyswarm.raft.config import RaftConfig
from pyswarm.raft.configuration import Configuration
from pyswarm.raft.entry import Entry, HardState, MemberID, Starts
from pyswarm.raft.log import RaftLog
from pyswarm.raft.message import Message
from pyswarm.raft.progress import Progress
from pyswarm.raft.role import LEADER, NEXT_ROLES, Role
from pyswarm.raft.snapshot import BeginSnapshot, Snapshot, StoredChunks

NEVER = 1 << 62
"""A tick that is never reached."""
UNSAVED = HardState(term=-1)
"""A hard state that differs from every real hard state. Assigning it to ``State.saved`` makes the
next Ready write the current hard state."""


@attrs.define(eq=False, repr=False)
class SnapshotReceiver:
    """A snapshot that is arriving in chunks."""

    key: tuple[int, int, int, int]
    """What identifies the snapshot: its sender, index, term and number of chunks."""
    chunks: list[bytes] | StoredChunks = attrs.Factory(list)
    running: int = 0
    """CRC-32 of the chunks received so far."""


@attrs.define(eq=False)
class PendingRead:
    """A read that waits for the proof that this member still leads."""

    ctx: Any
    """The local caller's ctx, or the number of the request if it came from ``reader``."""
    reader: MemberID | None
    index: int = 0
    """The read index: the last entry that may have been committed when the read was registered."""
    round: int = 0
    """The round of heartbeats that a majority must answer first."""


class State:
    """The state of one member; see the module's docstring. ``now`` is in ticks since the start."""

    def __init__(
        self,
        config: RaftConfig,
        rng: Rng,
        hard_state: HardState,
        snapshot: Snapshot | None,
        entries: Sequence[Entry],
    ) -> None:
        # Persistent state (figure 3.1).
        self.term: int = hard_state.term
        self.vote = hard_state.vote
        self.epoch: int = hard_state.epoch
        self.starts: Starts = hard_state.starts
        self.log: RaftLog = RaftLog(snapshot, entries)
        self.snapshot = snapshot
        self.saved: HardState = hard_state
        """The hard state as last handed out in a Ready."""

        # Volatile state of every member.
        self.config = config
        self.id: int = config.id
        self.rng = rng
        self.role: Role = Role.FOLLOWER
        self.leader: MemberID | None = None
        self.now = 0
        self.election_elapsed: int = 0
        self.election_timeout: int = 0
        self.leader_heard_tick: int = 0  # when the last whole message of the leader arrived
        self.promised_until: int = 0
        """With leases, this member votes for nobody before this tick. A member starts with such a
        promise, because it may have made a promise before it restarted."""
        self.renew_promise()
        self.may_campaign = True
        self.init_start_tracking()
        self.receiver: SnapshotReceiver | None = None
        self.begin_snapshot: BeginSnapshot | None = None
        self.removed: bool = False
        self.elections = 0
        """How often this member became a candidate."""
        self.dropped = 0
        """The number of messages that were dropped because of their epoch or address."""

        # Volatile state of candidates and leaders.
        self.votes: dict[MemberID, bool] = {}
        self.progress: dict[MemberID, Progress] = {}
        self.acked = 0
        """The index of the last entry that any follower is known to have on its disk."""
        self.noop_index = 0
        """Index of the no-op of the term in which this member leads."""
        self.heartbeat_elapsed = self.round = 0
        self.round_ticks: dict[int, int] = {}
        """The tick at which each unconfirmed round of heartbeats was sent."""
        self.confirmed_round = 0
        self.confirmed_tick = -1
        """The tick at which the latest confirmed round was sent: the lease begins there."""
        self.is_lease_void = False
        self.transferee: MemberID | None = None
        self.transfer_started = 0

        # Volatile state of early commits, which holds for one term.
        self.awaited: dict[MemberID, int] = {}
        """On a leader: the index that it will announce to each follower, once that is synced."""
        self.announced_index: int = 0
        """On a leader: the highest index that it has announced, which a follower may have
        committed."""
        self.leader_synced: int = 0
        """On a follower: the highest index that its leader has announced."""

        self.init_outbox()
        self.refresh_members()
        self.restart_election_timer()

    def init_start_tracking(self) -> None:
        """Set the initial values for :mod:`~pyswarm.raft.starts`, which also apply to a member that
        does not count its starts."""
        self.mark = 0
        """The random nonce of this start, or 0 if the start is not announced."""
        self.is_counted: bool = False
        self.start_acked_by: set[MemberID] = set()
        """The members that have accepted the announcement of this start."""
        self.announce_at: int = NEVER
        """The tick at which this start is announced again to the peers."""
        self.announce_every = 1
        self.renew_at: int = NEVER
        """The tick at which this start is renewed, if the log has grown."""
        self.renewed_index = 0
        self.silent_until: int = 0
        """Before this tick, this member does not vote, not even for itself."""
        self.has_outdated_disk = False
        """True if this disk is an older copy: then this member promises nothing more."""
        self.lost_disks: tuple[MemberID, ...] = ()
        """The members that have reported an older copy of their disk, for the next Ready."""

    def init_outbox(self) -> None:
        """Set up the messages and other values for the next Ready, and the reads that wait."""
        self.unproved_reads: list[PendingRead] = []
        self.forwarded_reads: dict[int, Any] = {}
        self.next_request: int = self.rng.getrandbits(48)
        """The number of the next forwarded read. The first number is random, so that no answer from
        before a restart matches a new request."""
        self.proved_reads: list[tuple[Any, int]] = []
        self.aborted_reads: list[Any] = []

        self.holds_commit_notices = self.has_commit_notice = False
        """See ``Replica.holds_commit_notices``."""
        self.always_notified: MemberID | None = None
        self.messages: list[Message] = []
        self.after_sync: list[Message] = []
        self.snapshot_to_save: Snapshot | None = None
        self.restore: Snapshot | None = None
        self.removal_to_announce: bool = False
        self.ready_number = 0

    # -- queries

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect."""
        return self.log.configuration

    @property
    def is_voter(self) -> bool:
        """True if this member has a vote in the configuration in effect."""
        return self.id in self.configuration.voters

    def expedite(self, id: MemberID) -> None:
        """Stop batching for a learner until two heartbeats have passed."""
        if id in self.batched and (p := self.progress.get(id)) is not None:
            p.unbatched_until = self.now + 2 * self.config.heartbeat_ticks

    def has_leader_contact(self) -> bool:
        """Return True if a message from a leader arrived within the shortest election timeout.

        Then this member ignores vote requests: only the candidate has lost contact with the leader
        (4.2.3).
        """
        if self.role is LEADER or self.now < self.promised_until:
            return True
        is_recent = self.election_elapsed < self.config.election_timeout_ticks
        return self.leader is not None and is_recent

    # -- messages

    def send(self, message: Message) -> None:
        """Send ``message`` at once. It must not depend on unsynced state."""
        self.messages.append(message)

    def send_after_sync(self, message: Message) -> None:
        """Send ``message``, such as a vote or an acknowledgement, once all state is on disk."""
        self.after_sync.append(message)

    # -- changes

    def renew_promise(self) -> None:
        """With leases, promise the leader whose message just arrived not to elect another leader
        for the shortest election timeout."""
        if self.config.lease_reads:
            self.promised_until = self.now + self.config.election_timeout_ticks

    def restart_election_timer(self, *, retry: bool = False) -> None:
        """Draw the next election timeout (3.4).

        After an undecided election, draw from half the range: there is no leader to disturb, and
        repeated split votes cause the longest elections.
        """
        base = self.config.election_timeout_ticks
        low, span = (base // 2, base - base // 2) if retry else (base, base)
        self.election_elapsed = 0
        self.election_timeout = low + self.rng.below(span + 1)

    def change_role(self, role: Role) -> None:
        """Change the role; no other function does."""
        assert role in NEXT_ROLES[self.role], f"{self.role} cannot become {role}"
        if self.role is LEADER:
            self.progress.clear()
            self.round_ticks.clear()
            self.awaited.clear()
            self.transferee = None
            self.aborted_reads += [r.ctx for r in self.unproved_reads if r.reader is None]
            self.unproved_reads.clear()
        self.role = role
        self.votes.clear()

    def set_leader(self, leader: MemberID | None) -> None:
        """Note who leads, and abort the reads that were forwarded to another leader."""
        if leader != self.leader:
            self.leader = leader
            self.aborted_reads += self.forwarded_reads.values()
            self.forwarded_reads.clear()

    def set_term(self, term: int) -> None:
        """Enter a later term, in which this member has not voted yet."""
        assert term > self.term, "terms only grow"
        self.term, self.vote = term, None
        self.forget_announcements()
        if self.mark and not self.is_counted:
            self.count_start()

    def forget_announcements(self) -> None:
        """Forget the early commits of a term that has ended. A read index may name an entry that
        was announced but never committed, and the next leader's log may not grow that far."""
        self.announced_index = self.leader_synced = 0
        commit = self.log.commit_index
        self.aborted_reads += [ctx for ctx, index in self.proved_reads if index > commit]
        self.proved_reads = [read for read in self.proved_reads if read[1] <= commit]

    def count_start(self) -> None:
        """Give this start its number. A joining member gets a number only with its first term:
        until the leader contacts it, its disk is empty."""
        self.is_counted = True
        self.set_starts(own=self.starts.own + 1)
        self.announce_at = self.now
        if self.configuration.voters != (self.id,):
            self.silent_until = self.now + self.config.election_timeout_ticks

    def set_starts(self, **changes: Any) -> None:
        """Change fields of ``starts``; the next Ready has them for the disk."""
        self.starts, self.saved = attrs.evolve(self.starts, **changes), UNSAVED

    def become_follower(self, term: int, leader: MemberID | None, *, retry: bool = False) -> None:
        """Become a follower of ``leader`` (None while it is unknown) in ``term``."""
        if term > self.term:
            self.set_term(term)
        assert term == self.term
        self.change_role(Role.FOLLOWER)
        self.set_leader(leader)
        self.restart_election_timer(retry=retry)

    def step_down(self) -> None:
        """Give up leadership or a candidacy, in the same term."""
        if self.role is not Role.FOLLOWER:
            self.become_follower(self.term, None)

    def refresh_members(self) -> None:
        """Update what depends on the configuration in effect. Call this whenever it may have
        changed."""
        self.seen_configuration: Configuration = self.log.configuration
        self.members: frozenset[int] = frozenset(self.seen_configuration.ids)
        self.batched: frozenset[int] = frozenset(
            self.seen_configuration.learners if self.config.batch_learners else ()
        )
        self.is_sole_voter: bool = self.seen_configuration.quorum == 1  # the leader's disk suffices
        if self.is_counted:
            self.announce_at = self.now  # there may be new members

    def note_removal(self) -> None:
        """Note that this member was removed from the group."""
        if not self.removed:
            self.removed = self.removal_to_announce = True

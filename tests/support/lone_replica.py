"""One Raft member in a chosen state, for tests that play all of its peers.

The member has the id 1. A log is written as the terms of its entries, such as ``"1133"``, and its
first entry is the configuration. ``by`` builds a message from a peer, and ``to`` one for a peer.
"""

from zlib import crc32

from pyswarm.raft import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Member,
    RaftConfig,
    Replica,
    Rng,
    Role,
    Snapshot,
    Starts,
)
from pyswarm.raft.configuration import encode_configuration
from pyswarm.raft.message import AppendEntries, AppendReply, InstallSnapshot, TimeoutNow, VoteReply

EPOCH, TERM = 7, 5
TIMEOUT, HEARTBEAT = RaftConfig(id=1).election_timeout_ticks, RaftConfig(id=1).heartbeat_ticks
STRANGER = 99
"""An id that the group has not assigned yet."""


def group(voters="123", learners=""):
    """Return a configuration. The other ids below its highest one have been removed."""
    members = tuple(Member(int(id), id in voters) for id in sorted(voters + learners))
    return Configuration(members, members[-1].id + 1, EPOCH)


THREE, FIVE = group(), group("12345")


def entries(terms, first=1):
    return tuple(Entry(i, int(term), EntryKind.NORMAL, b"x") for i, term in enumerate(terms, first))


def membership(index, members, term=TERM):
    return Entry(index, term, EntryKind.MEMBERSHIP, encode_configuration(members))


def by(peer, kind, *fields, term=TERM, **named):
    return kind(1, peer, term, EPOCH, *fields, **named)


def to(peer, kind, *fields, term=TERM, **named):
    return kind(peer, 1, term, EPOCH, *fields, **named)


def append(prev_index, prev_term, new="", commit=0, *, peer=2, term=TERM):
    new = entries(new, prev_index + 1) if isinstance(new, str) else tuple(new)
    return by(peer, AppendEntries, prev_index, prev_term, new, commit, term=term)


def chunk(number=0, of=b"s", *, index=9, members=THREE, peer=2):
    """Return one chunk of a snapshot whose chunks are the single bytes of ``of``."""
    data, running = of[number : number + 1], crc32(of[: number + 1])
    place = (index, TERM, members, number, len(of))
    return by(peer, InstallSnapshot, *place, data, crc32(data), running)


def only(kind, messages, peer=None):
    return [one for one in messages if type(one) is kind and peer in (None, one.to)]


class LoneReplica(Replica):
    """A replica with a disk that syncs at once. ``step`` and ``ready`` bypass that disk."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.readies = []

    @property
    def terms(self):
        return "".join(str(entry.term) for entry in self.entries())

    def so_far(self, field):
        """Return the items that all flushed Readys had in one field."""
        return [item for ready in self.readies for item in getattr(ready, field)]

    def progress(self, peer):
        return next(one for one in self.status().followers if one.id == peer)

    def flush(self):
        """Carry out all Readys, and return their messages."""
        sent = []
        while (ready := self.ready()) is not None:
            self.readies.append(ready)
            sent += [*ready.messages, *ready.messages_after_sync]
            self.advance(ready)
        return sent

    def receive(self, *messages):
        sent = []
        for message in messages:
            self.step(message)
            sent += self.flush()
        return sent

    def wait(self, ticks, *each_tick):
        """Let time pass, receive some messages after each tick, and return what was sent."""
        sent = []
        for _ in range(ticks):
            self.tick()
            sent += self.flush() + self.receive(*each_tick)
        return sent

    def write(self, count=1):
        """Propose commands, each in a Ready of its own, and return what was sent."""
        sent = []
        for _ in range(count):
            self.propose(b"x")
            sent += self.flush()
        return sent

    def win_election(self, acks=None):
        """Lead the next term. The peers in ``acks``, by default all, acknowledge the no-op."""
        peers = [id for id in self.configuration.ids if id != self.id]
        self.receive(by(2, TimeoutNow, term=self.term))
        self.receive(*(by(id, VoteReply, True, term=self.term) for id in peers))
        assert self.role is Role.LEADER
        for id in peers if acks is None else acks:
            self.receive(by(id, AppendReply, self.last_index, term=self.term))
        return self


def follower(
    log="1", members=THREE, *, commit=0, compacted=0, term=TERM, vote=None, starts=None, **settings
):
    """Return a member that has just started from its disk, and knows of no leader."""
    stored = (membership(1, members, int(log[0])), *entries(log[1:], 2))
    replica = LoneReplica(
        RaftConfig(id=1, **settings),
        Rng(1),
        hard_state=HardState(term, vote, EPOCH, starts or Starts()),
        snapshot=Snapshot(compacted, int(log[compacted - 1]), members) if compacted else None,
        entries=stored[compacted:],
        counts_starts=starts is not None,
    )
    if commit:
        replica.restore_committed(EPOCH, commit, int(log[commit - 1]))
    replica.flush()
    return replica


def leader(log="1", members=THREE, *, acks=None, **options):
    """Return the leader of ``TERM``, whose no-op follows ``log``."""
    return follower(log, members, term=TERM - 1, **options).win_election(acks)

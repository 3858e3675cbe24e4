"""Raft members and their clients in virtual time, with the simulator's network and disks.

The clients write and read one register through the members. A follower passes a write to its
leader, and answers once it has applied the entry. The checkers see what each member does as it
happens, and the history records the clients' operations. Faults are injected by the subclass in
:mod:`~pyswarm.testing.raft.sim`.
"""

from __future__ import annotations

import hashlib
import heapq
from collections.abc import Callable
from itertools import count
from typing import cast

from pyswarm._base.env import Rng
from pyswarm._core.sim.logdisk import LogDisk, WriteOutcome
from pyswarm._core.sim.network import SimulatedNetwork
from pyswarm.errors import SwarmError
from pyswarm.raft import (
    Configuration,
    EntryKind,
    HardState,
    Member,
    MemberID,
    Message,
    Pipeline,
    RaftConfig,
    Ready,
    Replica,
    Role,
    decode,
    encode,
    split_chunks,
)
from pyswarm.testing.linearizable import Operation
from pyswarm.testing.raft.checkers import Checkers
from pyswarm.testing.raft.copies import OldCopies
from pyswarm.testing.raft.host import TICK_MS, Faults, PendingOperation, RaftHost

EPOCH = 77
ELECTION_HEARTBEATS = 4  # how many heartbeats may be missed before an election
PATIENCE_MS = 3000  # how long a client waits for a read, or for a write through a follower


class RaftWorld:
    """Members on their hosts; times are milliseconds."""

    def __init__(
        self, seed: int, *, members: int, faults: Faults | None, lease_reads: bool | None
    ) -> None:
        self.seed = seed
        self.root: Rng = Rng(seed)
        self.rng: Rng = self.root.child("faults")
        self.faults: Faults = faults or Faults.drawn(self.root.child("mix"))
        self.steady_faults: Faults = self.faults.calm
        self.network: SimulatedNetwork = SimulatedNetwork(
            self.faults.network, self.root.child("net")
        )
        self.lease_reads: bool = self.rng.chance(0.3) if lease_reads is None else lease_reads
        self.append_bytes = self.root.child("appends").choice((1, 200))
        """With 1, each entry is sent alone, so that followers may have only some of a leader's
        entries."""
        self.heartbeat_ticks = self.root.child("heartbeats").choice((1, 3, 3))
        """Shorter timeouts give a history more leaders."""
        self.now: int = 0
        self.calm = False
        self.events: list[tuple[int, int, Callable[[], None]]] = []
        self.sequence: count[int] = count()
        self.history: list[Operation] = []
        self.next_value: int = 0
        self.next_ctx: int = 0
        self.trace: hashlib._Hash = hashlib.sha256()
        self.stats: dict[str, int] = {}
        self.checkers: Checkers = Checkers()
        self.copies: OldCopies = OldCopies()
        ids = range(1, members + 1)
        self.founders: Configuration = Configuration(
            tuple(Member(id) for id in ids), members + 1, EPOCH
        )
        self.hosts: dict[MemberID, RaftHost] = {}
        for id in ids:
            self.add_host(id)

    @property
    def is_steady(self) -> bool:
        """True while there are no faults."""
        return self.calm or self.now < self.copies.steady_until

    @property
    def mix(self) -> Faults:
        """The faults that are possible now."""
        return self.steady_faults if self.is_steady else self.faults

    # -- time

    def at(self, delay: int, action: Callable[[], None]) -> None:
        """Schedule ``action`` in ``delay`` milliseconds."""
        heapq.heappush(self.events, (self.now + delay, next(self.sequence), action))

    def note(self, event: str, *details: object) -> None:
        """Count an event, and add it to the history's digest."""
        self.stats[event] = self.stats.get(event, 0) + 1
        self.trace.update(f"{self.now} {event} {details}\n".encode())

    def run_until(self, end: int) -> None:
        """Run all events until ``end``."""
        while self.events and self.events[0][0] <= end:
            self.now, _, action = heapq.heappop(self.events)
            action()
        self.now = end

    # -- hosts

    def add_host(self, id: MemberID, *, bootstrap: bool = False) -> None:
        """Add the host of a new member: a founder, or a joining member that knows only the
        epoch."""
        disk = LogDisk(self.faults.disk, self.root.child("disk").child(id))
        if id not in self.founders and not bootstrap:
            disk.stored.hard_state = HardState(epoch=EPOCH)
        host = self.hosts[id] = RaftHost(id, disk)
        self.start(host, bootstrap=bootstrap)

    def start(self, host: RaftHost, *, bootstrap: bool = False) -> None:
        """Start a host from its disk, as a founder if the disk is empty or ``bootstrap`` is set."""
        self.copies.keep(host)
        host.incarnation += 1
        disk = host.disk.stored
        config = RaftConfig(
            id=host.id,
            max_append_bytes=self.append_bytes,
            heartbeat_ticks=self.heartbeat_ticks,
            election_timeout_ticks=ELECTION_HEARTBEATS * self.heartbeat_ticks,
            max_inflight_appends=8,
            max_inflight_chunks=2,
            lease_reads=self.lease_reads,
        )
        rng = self.root.child(host.id).child(host.incarnation)
        is_founded = disk.hard_state != HardState() or disk.entries
        host.replica = Replica(
            config,
            rng,
            hard_state=disk.hard_state,
            snapshot=disk.snapshot,
            entries=tuple(disk.entries),
            bootstrap=self.founders if bootstrap or not is_founded else None,
            counts_starts=True,
        )
        host.pipeline = Pipeline(host.replica)
        host.load(disk.snapshot)
        host.role = Role.FOLLOWER
        host.tick_ms = TICK_MS - 1 + self.rng.below(3)
        incarnation = host.incarnation
        self.at(self.rng.below(TICK_MS), lambda: self.tick(host, incarnation))
        self.settle(host)

    def crash(self, host: RaftHost) -> None:
        """Crash a host and its disk."""
        assert host.replica is not None
        self.note("crash", host.id)
        host.disk.crash()
        host.replica = None
        host.incarnation += 1
        self.abandon(host)

    def abandon(self, host: RaftHost) -> None:
        """End the waiting operations: writes have an unknown outcome, reads are left out."""
        for waiting in (*host.writes.values(), *host.forwarded.values()):
            self.finish(waiting, None)
        host.forwarded.clear()
        for waiting in host.reads.values():
            self.next_turn(waiting.client)
        host.writes.clear()
        host.reads.clear()

    def tick(self, host: RaftHost, incarnation: int) -> None:
        """Tick the replica, by the host's clock, which is slightly fast or slow."""
        if host.incarnation != incarnation or host.replica is None:
            return
        host.replica.tick()
        for ready in host.pipeline.due(self.now / 1000):
            self.enqueue(host, ready)
        self.settle(host)
        self.at(host.tick_ms, lambda: self.tick(host, incarnation))

    def settle(self, host: RaftHost) -> None:
        """Take and process the replica's Readys until there are none."""
        replica = host.replica
        assert replica is not None
        self.checkers.check_role(replica)
        if replica.role is Role.LEADER and host.role is not Role.LEADER:
            self.note("leader", host.id, replica.term)
            self.checkers.check_complete(replica)
            self.elected(host)
        host.role = replica.role
        while (ready := replica.ready()) is not None:
            is_first = ready.committed and ready.committed[-1].index not in self.checkers.committed
            if is_first and replica.role is not Role.LEADER:
                self.note("early-commit", host.id)
            self.checkers.check_entries(replica, ready)
            for message in ready.messages:
                self.transmit(message)
            if host.pipeline.take(ready):
                self.enqueue(host, ready)
            else:
                self.keep_promises(host, replica)
            self.apply(host, replica, ready)
            if host.id in ready.lost_disks:
                self.crash(host)
                self.note("lost-disk", host.id)
                return
        if not replica.removed:
            self.maybe_compact(host, replica)

    def elected(self, host: RaftHost) -> None:
        """React to a new leader. ``Simulation`` overrides this to inject faults."""

    def enqueue(self, host: RaftHost, ready: Ready) -> None:
        """Hand a Ready to the disk, which writes its queue in order."""
        incarnation, now = host.incarnation, self.now / 1000
        host.disk.faults = self.mix.disk
        delay = host.disk.write(now, ready) - now
        self.at(1 + int(1000 * delay), lambda: self.synced(host, incarnation))

    def synced(self, host: RaftHost, incarnation: int) -> None:
        """Handle the end of the disk's oldest write."""
        if host.incarnation != incarnation or host.replica is None:
            return
        ready = host.disk.pending[0]
        if host.disk.done(ready) is WriteOutcome.FULL:
            self.note("refused-write", host.id)
            host.pipeline.refused(self.now / 1000)
            self.settle(host)
            return
        if host.pipeline.is_refused:
            for held in host.pipeline.recovered():
                self.enqueue(host, held)
        self.keep_promises(host, host.replica, ready.number)
        self.settle(host)

    def keep_promises(self, host: RaftHost, replica: Replica, number: int = 0) -> None:
        """Send the messages that waited for the disk, which has synced all Readys up to
        ``number``."""
        for ready in host.pipeline.safe(number):
            for message in ready.messages_after_sync:
                self.transmit(message)
            replica.advance(ready)

    def apply(self, host: RaftHost, replica: Replica, ready: Ready) -> None:
        """Apply the committed entries of a Ready, and answer the clients."""
        if ready.restore is not None:
            host.load(ready.restore)
            self.note("restore", host.id, ready.restore.index)
        for entry in ready.committed:
            self.checkers.check_applied(host.id, host.applied, entry)
            host.applied = entry.index
            if entry.kind == EntryKind.NORMAL:
                host.value = entry.data
                host.log.append(entry.data)
            waiting = host.writes.pop(entry.index, None)
            if waiting is not None:
                done = entry.term == waiting.term
                self.finish(waiting, self.now) if done else self.next_turn(waiting.client)
            if (waiting := host.forwarded.pop((entry.index, entry.term), None)) is not None:
                self.note("answered-by-follower", host.id)
                self.finish(waiting, self.now)
        for ctx, index in ready.reads:
            assert index <= host.applied
            waiting = host.reads.pop(cast("int", ctx))
            waiting.value = host.value
            self.finish(waiting, self.now)
        for ctx in ready.aborted_reads:
            self.next_turn(host.reads.pop(cast("int", ctx)).client)
        if replica.role is not Role.LEADER and host.writes:
            for waiting in host.writes.values():
                self.finish(waiting, None)
            host.writes.clear()

    def maybe_compact(self, host: RaftHost, replica: Replica) -> None:
        """Take a snapshot if enough entries were applied since the last one."""
        if host.applied - host.compacted < self.faults.compact_entries:
            return
        chunks = split_chunks(b"\n".join(host.log), 64)
        host.compacted = host.applied
        replica.compact(replica.snapshot_at(host.applied, chunks), self.rng.below(10))
        self.note("compact", host.id, host.applied)
        self.settle(host)

    # -- the network

    def transmit(self, message: Message) -> None:
        """Send a message as bytes. The network may lose, delay or duplicate it, but never corrupts
        it."""
        link = (message.from_, message.to)
        self.network.faults = self.mix.network
        delays = self.network.arrivals(str(message.from_), str(message.to), self.now / 1000)
        if not delays:
            self.note("lost-message")
            return
        data = encode(message)
        for delay in delays:
            self.at(1 + int(1000 * delay), lambda: self.deliver(link, data))

    def deliver(self, link: tuple[MemberID, MemberID], data: bytes) -> None:
        """Deliver a message to its host."""
        host = self.hosts.get(link[1])
        if host is None or host.replica is None:
            return
        message = decode(data)
        self.note("message", type(message).__name__, *link, message.term)
        host.replica.step(message)
        self.settle(host)

    # -- clients

    def client_turn(self, client: int) -> None:
        """Have a client ask some host to write or to read."""
        if self.calm:
            return
        hosts = [host for host in self.hosts.values() if host.replica is not None]
        leaders = [host for host in hosts if host.role is Role.LEADER]
        if not hosts:
            self.next_turn(client)
            return
        host = self.rng.choice(leaders if leaders and self.rng.chance(0.4) else hosts)
        try:
            (self.write_at if self.rng.chance(0.6) else self.read_at)(host, client)
        except SwarmError:
            self.next_turn(client)

    def write_at(self, host: RaftHost, client: int) -> None:
        """Begin a write of a new value. A follower's leader gets it without delay."""
        assert host.replica is not None
        leader = self.hosts.get(host.replica.leader or 0, host)
        if leader.replica is None:
            leader = host
        replica = leader.replica
        assert replica is not None
        self.next_value += 1
        value = b"%d" % self.next_value
        waiting = PendingOperation(client, "write", value, self.now, replica.term)
        index = replica.propose(value)
        if leader is host:
            assert index not in host.writes
            host.writes[index] = waiting
        else:
            replica.allow_early_commit(host.id)
            key = index, replica.term
            host.forwarded[key] = waiting
            self.at(PATIENCE_MS, lambda: self.give_up_write(host, key))
        self.settle(leader)

    def read_at(self, host: RaftHost, client: int) -> None:
        """Begin a linearizable read."""
        assert host.replica is not None
        incarnation, ctx = host.incarnation, self.next_ctx + 1
        host.replica.read_index(ctx)
        self.next_ctx = ctx
        host.reads[ctx] = PendingOperation(client, "read", None, self.now)
        self.at(PATIENCE_MS, lambda: self.give_up_read(host, incarnation, ctx))
        self.settle(host)

    def give_up_write(self, host: RaftHost, key: tuple[int, int]) -> None:
        """End a write through a follower with an unknown outcome, unless it was answered."""
        if (waiting := host.forwarded.pop(key, None)) is not None:
            self.finish(waiting, None)

    def give_up_read(self, host: RaftHost, incarnation: int, ctx: int) -> None:
        """Let a client stop waiting for a read; a later answer still enters the history."""
        if host.incarnation == incarnation and ctx in host.reads:
            self.next_turn(host.reads[ctx].client)
            host.reads[ctx].client = -1

    def finish(self, waiting: PendingOperation, end: int | None) -> None:
        """Add an operation to the history, and let its client continue."""
        self.note("done", waiting.kind, waiting.value, end is not None)
        self.history.append(Operation(waiting.kind, waiting.value, waiting.begin, end))
        self.next_turn(waiting.client)

    def next_turn(self, client: int) -> None:
        """Schedule the client's next operation. Some follow at once, while the leader may still be
        behind the follower that has answered."""
        if client >= 0:
            pause = 20 + self.rng.below(200) if self.rng.chance(0.8) else 1
            self.at(pause, lambda: self.client_turn(client))

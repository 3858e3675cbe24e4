"""A few Raft members in one process, driven step by step, for scripts and tests of one scenario.

Nothing happens by itself. Messages wait in ``messages`` until they are delivered or dropped, a
Ready waits for its disk until :meth:`LocalRaft.sync`, and time passes with :meth:`LocalRaft.tick`.
"""

from __future__ import annotations

from collections.abc import Callable

from pyswarm._base.env import Rng
from pyswarm.raft import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Member,
    MemberID,
    Message,
    Pipeline,
    RaftConfig,
    Ready,
    Replica,
    split_chunks,
)
from pyswarm.raft.storedlog import StoredLog

EPOCH = 1


class LocalMember:
    """One member: its replica (None while it is down), its disk and the entries that it applied."""

    def __init__(self, config: RaftConfig, disk: StoredLog) -> None:
        self.config = config
        self.disk = disk
        self.replica: Replica | None = None
        self.pipeline: Pipeline
        self.applied: list[Entry] = []
        self.lives = 0  # how often the member has been started

    @property
    def commands(self) -> list[bytes]:
        """The data of the commands applied so far."""
        return [entry.data for entry in self.applied if entry.kind == EntryKind.NORMAL]


class LocalRaft:
    """The members, and the messages between them."""

    def __init__(
        self,
        voters: int = 3,
        *,
        learners: int = 0,
        counts_starts: int | bool = False,
        **settings: int | bool,
    ) -> None:
        """Create a cluster of ``voters`` and ``learners``; ``settings`` are fields of
        ``RaftConfig``."""
        self.counts_starts: bool = bool(counts_starts)
        self.settings = settings
        self.nodes: dict[MemberID, LocalMember] = {}
        self.messages: list[Message] = []
        self.cut_links: set[tuple[MemberID, MemberID]] = set()
        count = voters + learners
        members = tuple(Member(id, voter=id <= voters) for id in range(1, count + 1))
        self.founders: Configuration = Configuration(members, count + 1, EPOCH)
        for member in members:
            self.add(member.id)

    def __getitem__(self, id: MemberID) -> Replica:
        """Return the replica of a member that is up."""
        replica = self.nodes[id].replica
        assert replica is not None, f"member {id} is down"
        return replica

    @property
    def up(self) -> list[MemberID]:
        """The members that run."""
        return [id for id, node in self.nodes.items() if node.replica is not None]

    # -- hosts

    def add(self, id: MemberID) -> None:
        """Start a new member: an initial member, or a joining member that knows only the epoch."""
        config = RaftConfig(id=id, **self.settings)  # type: ignore[arg-type]
        disk = StoredLog() if id in self.founders else StoredLog(HardState(epoch=EPOCH))
        self.nodes[id] = LocalMember(config, disk)
        self.restart(id)

    def crash(self, id: MemberID, *, keep_writes: bool = False) -> None:
        """Stop a member. Unsynced writes are lost, unless ``keep_writes`` is set."""
        node = self.nodes[id]
        for ready in node.pipeline.waiting if keep_writes else ():
            node.disk.write(ready.snapshot, ready.hard_state, ready.entries)
        node.replica = None

    def restart(self, id: MemberID) -> None:
        """Start a member from its disk."""
        node = self.nodes[id]
        disk = node.disk
        node.lives += 1
        is_new_founder = id in self.founders and not disk.entries and not disk.hard_state.term
        node.applied.clear()
        node.replica = Replica(
            node.config,
            Rng(id).child(node.lives),
            hard_state=disk.hard_state,
            snapshot=disk.snapshot,
            entries=tuple(disk.entries),
            bootstrap=self.founders if is_new_founder and disk.snapshot is None else None,
            counts_starts=self.counts_starts,
        )
        node.pipeline = Pipeline(node.replica)

    # -- the steps

    def process_ready(self, id: MemberID) -> Ready | None:
        """Take one Ready: send the messages that need no sync, apply the committed entries, and
        queue its writes for the disk."""
        node = self.nodes[id]
        ready = self[id].ready()
        if ready is None:
            return None
        self.messages += ready.messages
        if ready.restore is not None:
            node.applied.clear()
        node.applied += ready.committed
        node.pipeline.take(ready)
        return ready

    def sync(self, id: MemberID) -> int:
        """Write all that waits for the disk, and send the messages that depend on it."""
        node = self.nodes[id]
        waiting = node.pipeline.waiting
        for ready in waiting:
            node.disk.write(ready.snapshot, ready.hard_state, ready.entries)
        safe = node.pipeline.safe(waiting[-1].number if waiting else 0)
        for ready in safe:
            self.messages += ready.messages_after_sync
            self[id].advance(ready)
        return len(safe)

    def deliver(
        self, *ids: MemberID, choose: Callable[[Message], bool] = lambda message: True
    ) -> list[Message]:
        """Deliver the messages that wait for ``ids`` (all if none are given)."""
        taken = self.drop(*ids, choose=choose)
        for message in taken:
            node = self.nodes.get(message.to)
            link = (message.from_, message.to)
            if node is not None and node.replica is not None and link not in self.cut_links:
                node.replica.step(message)
        return taken

    def drop(
        self, *ids: MemberID, choose: Callable[[Message], bool] = lambda message: True
    ) -> list[Message]:
        """Drop the messages that wait for ``ids`` (all if none are given)."""
        lost: list[Message] = []
        rest: list[Message] = []
        for message in self.messages:
            chosen = (not ids or message.to in ids) and choose(message)
            (lost if chosen else rest).append(message)
        self.messages = rest
        return lost

    def tick(self, id: MemberID, count: int = 1) -> None:
        """Let time pass for one member."""
        for _ in range(count):
            self[id].tick()

    def compact(self, id: MemberID, keep: int = 0) -> None:
        """Take a snapshot of what the member has applied (its commands, in small chunks)."""
        replica = self[id]
        chunks = split_chunks(b"\n".join(self.nodes[id].commands) or b"-", 16)
        replica.compact(replica.snapshot_at(replica.applied_index, chunks), keep)

    # -- the network

    def isolate(self, *ids: MemberID) -> None:
        """Cut ``ids`` off from the others, both ways."""
        for a in self.nodes:
            for b in self.nodes:
                if (a in ids) != (b in ids):
                    self.cut_links.add((a, b))

    def heal(self) -> None:
        """Restore all links."""
        self.cut_links.clear()

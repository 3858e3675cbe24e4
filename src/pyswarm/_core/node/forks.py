"""What a manager does about the histories of its peers (:mod:`pyswarm._core.node.base.history`).

- Managers with forked histories ignore each other, so neither can alter or remove the other.
- The history that has branched off yields to the other one if that has a leader, or if it has only
  one voter itself. Its managers refuse their disks. Any other fork is left to an operator.
- A removed manager may delete its log only if the swarm's history is known to contain it.
"""

from typing import Protocol

from pyswarm._core.node.base.history import Position, Relation, compare, contains, has_branched_off
from pyswarm._core.node.leadership import Leadership
from pyswarm._core.store import Store
from pyswarm.model.objects import KINDS
from pyswarm.raft import EntryKind, Message, Replica
from pyswarm.raft.message import (
    AppendEntries,
    InstallSnapshot,
    Removed,
    Started,
    StartReply,
    VoteReply,
    VoteRequest,
)

OTHER_HISTORY = (
    "the leader's history does not contain this manager's, so one of them runs from an old copy of "
    "the swarm's state; stop the managers of the copy that you do not want to keep"
)

_FROM_LEADER = (AppendEntries, InstallSnapshot)
_INFREQUENT = frozenset((InstallSnapshot, Removed, Started, VoteReply, VoteRequest))


class _Manager(Protocol):
    replica: Replica
    store: Store
    leadership: Leadership | None

    @property
    def is_restoring(self) -> bool: ...


class ForkGuard:
    """One manager's comparisons with its peers."""

    def __init__(self, manager: _Manager) -> None:
        self._manager, self._replica = manager, manager.replica
        self._forked: dict[str, None] = {}  # the node ids of the peers that are ignored
        self._remover = Position()  # the history that has removed this member
        self._has_followed_remover = False

    @property
    def position(self) -> Position:
        """The position of this manager's committed state."""
        return Position.of(self._manager.store, self._replica.epoch)

    def _position_with_mark(self) -> Position:
        leader = self._manager.leadership
        mark = None if leader is None else leader.mark
        return self.position if mark is None else self.position.continued_by(mark)

    def position_to_send(self, message: Message) -> str:
        """Return the position that accompanies a Raft message, if any. A leader states its
        position and its mark to each follower, until that has accepted one of its entries."""
        if type(message) is AppendEntries:
            leader = self._manager.leadership
            if leader is not None and self._replica.match_index(message.to) > leader.first_index:
                return ""
        elif type(message) not in _INFREQUENT:
            return ""
        is_from_leader = isinstance(message, _FROM_LEADER)
        return (self._position_with_mark() if is_from_leader else self.position).text

    def admits(self, node_id: str, message: Message, text: str) -> bool:
        """Return whether a peer's message, with the position ``text``, may be passed to Raft."""
        if not (text or self._forked or type(message) is Removed):
            return True  # the usual case
        replica, is_from_leader = self._replica, isinstance(message, _FROM_LEADER)
        # A deposed leader's mark may never have been committed.
        if text and not (is_from_leader and message.term < replica.term):
            is_led = is_from_leader or type(message) is Removed
            if self.meet(text, is_led=is_led) is Relation.FORKED:
                self._forked[node_id] = None
            else:
                self._forked.pop(node_id, None)
        if node_id in self._forked:
            return isinstance(message, Started | StartReply)  # they may expose the old copy
        if type(message) is Removed:
            self.note_survivor(text)
            self._has_followed_remover |= replica.leader == message.from_
        return True

    def meet(self, text: str, *, is_led: bool) -> Relation:
        """Return what a peer's position is to this manager's, and refuse the disk if this history
        has to yield. ``is_led`` says whether the peer's history has a leader."""
        is_sole_voter = self._replica.configuration.voters == (self._replica.id,)
        # The only voter cannot be deposed, so its mark is as good as committed.
        own = self._position_with_mark() if is_sole_voter else self.position
        theirs = Position.parse(text)
        if (is_led or is_sole_voter) and has_branched_off(own, theirs):
            self._replica.refuse_disk()
        return compare(theirs, own)

    def note_survivor(self, text: str) -> None:
        """Record the position of a peer whose swarm has removed this member."""
        if (position := Position.parse(text)).version > self._remover.version:
            self._remover = position

    def may_drop_log(self) -> bool:
        """Return whether the swarm that has removed this member is known to have its whole log,
        including the entries that it does not know to be committed."""
        replica = self._replica
        if not replica.last_index or replica.committed_configuration.was_removed(replica.id):
            return True
        if not self._remover.marks:
            return self._has_followed_remover
        return contains(self._remover, self._position_of_log())

    def _position_of_log(self) -> Position:
        """Return the position that this manager would have if its whole log were committed."""
        replica, store = self._replica, self._manager.store
        if self._manager.is_restoring and replica.entry(store.version + 1) is None:
            return Position()  # the store has yet to be replaced by a snapshot
        entries = filter(None, map(replica.entry, range(store.version + 1, replica.last_index + 1)))
        if changes := [entry for entry in entries if entry.kind is EntryKind.NORMAL]:
            committed, store = store, Store()
            for kind in KINDS:
                store.add_restored(kind, committed.all(kind))
            store.restored(committed.version, committed.stamp)
            for entry in changes:
                store.apply(entry.index, entry.data)
        return Position.of(store, replica.epoch)

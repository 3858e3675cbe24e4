"""Keeps a node from working with peers whose release is too old for it.

Raft's messages do not name a release, and the stored descriptions of the managers are out of date
after all of them were stopped and upgraded. Sessions do name it, in both directions, and a manager
without a leader asks every other manager for one.

A manager whose log needs the migration of :mod:`.upgrade` ignores a peer's Raft messages until that
peer has reported a supported release. It can therefore only be elected, and migrate, by a majority
that reads the result. It stops if it meets an older manager before that.
"""

from collections.abc import Iterable
from contextlib import suppress
from itertools import islice

from pyswarm._core.node.base.config import RecoveredLog
from pyswarm._core.store import Store
from pyswarm._core.store.entry import stated_format
from pyswarm.errors import InvalidArgument
from pyswarm.model import Node, NodeState
from pyswarm.model.encoding.formats import OLDEST_FORMAT, format_of
from pyswarm.raft import Entry, EntryKind, Snapshot
from pyswarm.raft.snapshot import unpack_slices


def format_of_log(entries: Iterable[Entry], snapshot: Snapshot | None) -> int:
    """Return the newest format that these entries and this snapshot state; 0 if they have no
    data."""
    parts = [entry.data for entry in entries if entry.kind is EntryKind.NORMAL]
    if snapshot is not None:
        with suppress(InvalidArgument):  # whoever restores the snapshot reports that
            parts += islice(unpack_slices(snapshot.chunks), 1)
    return max(map(stated_format, parts), default=0)


def needs_migration(log: RecoveredLog | None) -> bool:
    """Return whether a log has only data from before the oldest format in which swarms run."""
    return log is not None and 0 < format_of_log(log.entries, log.snapshot) < OLDEST_FORMAT


def find_running_older_node(store: Store, own_id: str) -> Node | None:
    """Return a node that works under a leader of 1.5, and that a later leader would refuse."""
    ready = (node for node in store.nodes() if node.state is NodeState.READY and node.id != own_id)
    return next((node for node in ready if format_of(node.description) < OLDEST_FORMAT), None)


class PeerReleases:
    """What a node has learned about the releases of its peers since it started."""

    def __init__(self, log: RecoveredLog | None) -> None:
        self._started_with_old_log = needs_migration(log)
        self._is_supported: dict[str, bool] = {}  # by node id

    def note_supported(self, node_id: str, *, is_manager: bool) -> None:
        """Record that a peer has reported a supported release. Before a log is applied, a replica
        of ``Cluster.form`` takes the other managers for workers."""
        if is_manager or self._started_with_old_log or node_id in self._is_supported:
            self._is_supported[node_id] = True

    def note_unsupported(self, node_id: str) -> bool:
        """Record that a peer is too old, and return whether that was unknown."""
        was_unknown = self._is_supported.get(node_id, True)
        self._is_supported[node_id] = False
        return was_unknown

    def awaits_migration(self, store: Store) -> bool:
        """Return whether the release that wrote this manager's disk can still open it."""
        if not self._started_with_old_log:
            return False
        return not store.has_swarm or store.swarm.format < OLDEST_FORMAT

    def admits(self, node_id: str, store: Store) -> bool:
        """Return whether to accept the Raft messages of a peer."""
        is_supported = self._is_supported.get(node_id)
        return not self.awaits_migration(store) if is_supported is None else is_supported

    def may_replicate_to(self, node: Node) -> bool:
        """Return whether a manager may be sent entries. An older one would store them without
        being able to read them, and could then no longer open its disk."""
        return self._is_supported.get(node.id, format_of(node.description) >= OLDEST_FORMAT)

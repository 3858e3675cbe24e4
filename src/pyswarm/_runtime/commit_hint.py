"""Remembers how much of a manager's log is committed, for a restart without a quorum.

Raft does not store its commit index, because the next leader reports it. Until there is a leader, a
restarted manager would know only its last snapshot, and stale reads would return that old state.
The hint may be out of date or missing: it only decides how much is applied before a leader is
known.
"""

import msgpack
import trio

from pyswarm._core.node import NodeMachine
from pyswarm._runtime.node import RunningNode
from pyswarm._runtime.node_disk import Disk

Position = tuple[int, int, int]  # the epoch, index and term of an entry

RECORD = "committed"

SAVE_EVERY_S = 1.0
"""The interval between saves of the hint, each of which costs an extra sync. The hint of a manager
that is killed is at most this old."""

REPLAY_POLL_S = 0.01


def restore_commit_hint(machine: NodeMachine, disk: Disk) -> None:
    """Give a node that has not started yet the commit position that its last run saved."""
    if machine.manager is not None and (data := disk.directory.state.load(RECORD)) is not None:
        machine.manager.replica.restore_committed(*msgpack.unpackb(data)[:3])


def save_commit_hint(node: RunningNode, saved: Position | None = None) -> Position | None:
    """Queue a write of the hint unless it is ``saved`` already, and return the latest hint."""
    manager, disk = node.machine.manager, node.disk
    if manager is None or node.halted is not None or not disk.is_persistent:
        return saved
    replica = manager.replica
    position = replica.committed_position
    if not replica.stable_index and (entry := replica.entry(replica.commit_index)) is not None:
        # A new manager's first entries are still on their way to the disk. If they never arrive,
        # this hint is ignored.
        position = replica.epoch, entry.index, entry.term
    # The only voter needs no hint, because it elects itself as soon as it starts.
    if replica.configuration.voters == (replica.id,) or position == saved:
        return saved
    disk.directory.state.save(RECORD, msgpack.packb(position))  # a failure need not delay the log
    return position


async def save_commit_hints(node: RunningNode) -> None:
    """Save the hint after commits, and a last time when cancelled."""
    saved: Position | None = None
    try:
        while node.halted is None:
            before, saved = saved, save_commit_hint(node, saved)
            if saved == before:
                await node.wait_changed()
            await trio.sleep(SAVE_EVERY_S)
    finally:
        save_commit_hint(node, saved)


async def wait_replayed(node: RunningNode) -> None:
    """Wait until the store contains every entry that this manager knows to be committed without
    contacting other managers."""
    while (manager := node.machine.manager) is not None and node.halted is None:
        replica = manager.replica
        can_elect_itself = replica.configuration.voters == (replica.id,) and not manager.disk_error
        is_behind = manager.is_restoring or replica.applied_index < replica.commit_index
        if not is_behind and (node.machine.is_leader or not can_elect_itself):
            return
        await trio.sleep(REPLAY_POLL_S)

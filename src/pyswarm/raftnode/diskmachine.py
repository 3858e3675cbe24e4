"""The interface of a state machine on disk, and the format of its checkpoints.

The log holds no copy of such a state. In place of a snapshot it has a *checkpoint* of a few bytes,
with the index that a machine must have reached before it can continue with the entries that follow.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Generic

from pyswarm.raft import Snapshot
from pyswarm.raft.message import InstallSnapshot, Message
from pyswarm.raftnode.statemachine import CHECKPOINT, SLICED, R_co


class DiskMachine(ABC, Generic[R_co]):
    """A state machine whose state survives a restart, such as a database.

    All methods are called in the member's thread, between two commands. The type parameter is the
    result of ``apply``. :func:`pyswarm.testing.check_disk_machine` tests a subclass.
    """

    @abstractmethod
    def applied_index(self) -> int:
        """Return the last index that ``apply`` has stored, or 0 if the state is empty."""

    @abstractmethod
    def apply(self, command: bytes, index: int, /) -> R_co:
        """Apply one command, and store ``index`` atomically with its effect, even if it has none.

        Indexes increase, with gaps. The change need not be synced. An exception stops the member
        unless it is among the node's ``refusals``, and must leave the state unchanged.
        """

    @abstractmethod
    def sync(self) -> None:
        """Make the state survive a power failure, because the log is about to discard commands."""

    @abstractmethod
    def snapshot_to(self, directory: Path, /) -> Callable[[], object] | None:
        """Write a consistent copy of the state and its index into the empty ``directory``.

        This is called only when a peer needs the state. The copy may consist of regular files and
        directories. Return slow work as a function, which runs in another thread while further
        commands are applied. The copy may include those commands.
        """

    @abstractmethod
    def restore_from(self, directory: Path, /) -> None:
        """Replace the state atomically by a copy that a peer's ``snapshot_to`` has written.

        The files are complete and synced, and may be moved. ``directory`` is inside the
        ``FileDirectory`` of the log, or in the temporary directory for other storage.
        """


DISK_METHODS = ("applied_index", "sync", "snapshot_to", "restore_from")


def checkpoint_chunks(required: int) -> tuple[bytes, bytes]:
    """Return the chunks of a checkpoint that needs a machine at index ``required`` or later."""
    return SLICED, CHECKPOINT + required.to_bytes(8, "big")


def required_by_snapshot(snapshot: Snapshot) -> int | None:
    """Return the index that a checkpoint requires, or None if ``snapshot`` contains a state."""
    return _decode(snapshot.chunks[-1]) if snapshot.chunks[:-1] == (SLICED,) else None


def required_by_message(message: Message) -> int | None:
    """Return the index that a checkpoint requires, or None unless ``message`` completes one."""
    if type(message) is InstallSnapshot and (message.chunk, message.chunks) == (1, 2):
        return _decode(message.data)
    return None


def _decode(chunk: bytes) -> int | None:
    return int.from_bytes(chunk[-8:], "big") if chunk[:-8] == CHECKPOINT else None

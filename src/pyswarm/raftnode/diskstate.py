"""Keeps a :class:`~pyswarm.raftnode.DiskMachine` consistent with its member's log.

The two are written independently, so either can be ahead after a crash. A machine only ever
contains committed commands, which leaves three cases:

- It is ahead of the log: the commands that it has are skipped.
- It is between the log's checkpoint and its end: the missing commands are replayed.
- It is behind a checkpoint, its own or the leader's: :mod:`~pyswarm.raftnode.fetcher` copies the
  state of a peer.

A group that used to run a plain machine may still have a *full snapshot*, which contains the state
but no index. A machine that was restored from it counts as empty until its next command.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import inf
from pathlib import Path
from typing import NamedTuple

import attrs

from pyswarm.errors import FailedPrecondition, MachineFailed
from pyswarm.raft import MemberID, Replica, Snapshot, latest_configuration
from pyswarm.raftnode.diskmachine import DiskMachine, checkpoint_chunks, required_by_snapshot
from pyswarm.raftnode.statemachine import Refusals, machine_errors, restore_snapshot
from pyswarm.storage.protocol import Recovered


class Holdings(NamedTuple):
    """The part of the group's history that one member has."""

    applied: int  # the machine's index
    required: int  # the index from which the log can take a machine further
    last: int  # the end of the log
    members: tuple[MemberID, ...]


def is_lost(wanted: int, holdings: Mapping[MemberID, Holdings]) -> bool:
    """Return whether ``holdings`` cover all members, and prove that no combination of their
    machines and logs reaches the index ``wanted``."""
    if any(id not in holdings for held in holdings.values() for id in held.members):
        return False
    reached = max(held.applied for held in holdings.values())
    for held in sorted(holdings.values(), key=lambda held: held.required):
        if held.required <= reached:
            reached = max(reached, held.last)
    return reached < wanted


class DiskState:
    """The position of ``machine`` relative to the log that was ``recovered``.

    Raises ``FailedPrecondition`` if the two cannot belong together. Methods that call the machine
    raise ``MachineFailed``.
    """

    def __init__(
        self, machine: DiskMachine, refusals: Refusals, id: MemberID, recovered: Recovered
    ) -> None:
        self.machine = machine
        self._refusals = refusals
        self.index: int = 0
        """The machine's index. Commands up to it are skipped."""
        self.required: int = (recovered.snapshot and required_by_snapshot(recovered.snapshot)) or 0
        """The index that the log's checkpoint required when this member started."""
        self.has_log: bool = not recovered.is_empty
        """False until the log's first write. The machine waits for it, so that a crash never
        leaves a state without a log."""
        self.full_index: int = 0
        """The index of the full snapshot from which the machine was restored, if any."""
        self.on_command: Callable[[int, bytes], None] = lambda index, command: None
        self.on_replaced: Callable[[], None] = lambda: None
        self.free_disk_space: Callable[[Exception], bool] = lambda failure: False
        self.awaits_disk_space: bool = False
        """Whether a failed command waits for the removal of the copies that peers had asked for."""
        self._has_applied = False
        self._read_index()
        self.index_at_start: int = self.index
        if self.index and not self.has_log:
            raise FailedPrecondition(
                f"raft: {self._describe()}, but the log is empty",
                hint="start it with its own log, or delete the state and join as a new member",
            )
        is_alone = latest_configuration(recovered.snapshot, recovered.entries).ids == (id,)
        if is_alone and self.is_missing:
            raise self.lost_error(self.required)

    @property
    def is_missing(self) -> bool:
        """Whether the machine lacks commands that its own log has discarded."""
        return self.index < self.required

    def _describe(self) -> str:
        return f"{type(self.machine).__name__} is at index {self.index}"

    def lost_error(self, wanted: int) -> FailedPrecondition:
        """Return the error for a state that no member can supply."""
        return FailedPrecondition(
            f"raft: {self._describe()}, but the log needs index {wanted}, and no other member "
            "has that state",
            hint="put the machine's files back, or restore them and the log from the same backup",
        )

    def holdings(self, replica: Replica) -> Holdings:
        """Return what this member has."""
        return Holdings(self.index, self.required, replica.last_index, replica.configuration.ids)

    def check_read(self, index: int) -> None:
        """Check the machine against a read index, which covers everything that was committed before
        this member started. A machine beyond it would skip commands that it has never seen."""
        if index < self.index_at_start:
            raise FailedPrecondition(
                f"raft: {self._describe()}, but the group's log ends at index {index}",
                hint="the state is from another group or a later backup than the log: delete it, "
                "or keep it and start a new group with force_new_cluster=True",
            )

    def _read_index(self, highest: float = inf) -> None:
        """Ask the machine for its index. A value that is too low would repeat commands, and one
        above ``highest`` would skip some."""
        with machine_errors(self.machine, "applied_index"):
            index = self.machine.applied_index()
        if type(index) is not int or not self.index <= index <= highest:
            expected = self.index or "0 or more"
            what = f"returned {index!r}, but must return the last command's index ({expected})"
            raise MachineFailed(self.machine, "applied_index", what) from ValueError(what)
        self.index = index if index >= self.full_index else 0

    def apply(self, command: bytes, index: int) -> tuple[object, Exception | None]:
        """Apply a command after ``self.index``. Return its result and its refusal."""
        self.on_command(index, command)
        try:
            value = self.machine.apply(command, index)
        except Exception as error:
            refusal = self._refusals.check(error, index)
            self._read_index(index)  # the machine may have stored the index nevertheless
            return None, refusal
        self.index = index
        if not self._has_applied:  # a machine that stores no index fails at its first command
            self._has_applied = True
            self._read_index(index)
        return value, None

    def postpone(self, failure: MachineFailed, index: int) -> None:
        """Prepare to repeat the command at ``index``, if a copy for a peer may have filled the
        disk. Each database has its own exception for that. Otherwise raise ``failure``."""
        if not self.free_disk_space(failure):
            raise failure
        self._read_index(index)
        if self.index == index:  # the machine may have stored only a part of the command
            raise failure
        self.awaits_disk_space = True

    def sync(self) -> None:
        """Make the state durable up to ``self.index``."""
        with machine_errors(self.machine, "sync"):
            self.machine.sync()
        self._read_index(max(self.index, self.full_index))

    def restore_from(self, directory: Path, index: int) -> None:
        """Install a copy that a peer began to write when its machine was at ``index``."""
        self.on_replaced()
        with machine_errors(self.machine, "restore_from"):
            self.machine.restore_from(directory)
        self.index = self.full_index = 0
        self._read_index()
        self.sync()
        if self.index < index:
            what = f"left the state at index {self.index}, but snapshot_to() was called at {index}"
            raise MachineFailed(self.machine, "restore_from", what) from ValueError(what)

    def restore(self, snapshot: Snapshot) -> None:
        """Restore a full snapshot that is ahead of the machine. The log must have stored it."""
        if required_by_snapshot(snapshot) is None and self.index < snapshot.index:
            self.on_replaced()
            self.index, self.required, self.full_index = 0, 0, snapshot.index
            for _ in restore_snapshot(self.machine, snapshot.chunks):
                pass

    def rebase(self, found: Recovered) -> Recovered:
        """Return the log for a forced new group, with a checkpoint at the machine's index.

        A shorter log would give new commands indexes that the machine skips. A longer one may hold
        abandoned entries in place of the machine's commands, which new members must not replay.
        """
        if self.is_missing:
            raise self.lost_error(self.required)
        if self.index <= (found.snapshot.index if found.snapshot else 0):
            return found
        self.sync()
        covered = [entry for entry in found.entries if entry.index <= self.index]
        rest = found.entries[len(covered) :]
        term = covered[-1].term if rest else found.hard_state.term
        configuration = latest_configuration(found.snapshot, covered)
        checkpoint = Snapshot(self.index, term, configuration, checkpoint_chunks(self.index))
        return attrs.evolve(found, snapshot=checkpoint, entries=rest)

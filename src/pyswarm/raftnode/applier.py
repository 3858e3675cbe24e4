"""Applies committed entries to the state machine, and answers the callers that wait for them."""

from __future__ import annotations

from collections import deque
from typing import Any

import attrs

from pyswarm._io.loops.waiter import Waiter
from pyswarm.errors import MachineFailed, Unavailable
from pyswarm.raft import Entry, EntryKind, Ready, Replica
from pyswarm.raft.configuration import decode_configuration
from pyswarm.raft.log import NORMAL
from pyswarm.raftnode.calls import lost_error, skipped_error
from pyswarm.raftnode.diskstate import DiskState
from pyswarm.raftnode.forwarder import ProposalForwarder, displaced_error
from pyswarm.raftnode.snapshots import MemberSnapshots
from pyswarm.raftnode.statemachine import Refusals


@attrs.define(eq=False, repr=False)
class Applier:
    """The state machine's side of one member. Its methods raise ``MachineFailed``."""

    _machine: Any
    _refusals: Refusals
    _disk: DiskState | None
    _replica: Replica
    _snapshots: MemberSnapshots
    _forwarder: ProposalForwarder
    index: int  # of the last entry applied
    waiting: dict[int, Waiter] = attrs.Factory(dict)  # proposals, by index
    reading: dict[Any, Waiter] = attrs.Factory(dict)  # reads, by number
    deferred: deque[Ready] = attrs.Factory(deque)
    """The Readys that wait for a snapshot to be restored, for the state, or for disk space."""
    answered: int = 0  # the number of local proposals in the last batch
    proposals: int = 0  # the same for all batches

    def take(self, ready: Ready) -> None:
        """Apply ``ready``, or defer it if the machine cannot take it yet."""
        if not (ready.committed or ready.reads or ready.aborted_reads or ready.restore):
            return
        if self.deferred or ready.restore or self._must_wait(ready):
            self.deferred.append(ready)
        else:
            self._apply_ready(ready)

    def _must_wait(self, ready: Ready) -> bool:
        if (disk := self._disk) is None:
            return False
        # A full snapshot has no index, so only the log can record that the machine contains it.
        is_unsaved = ready.restore is not None and ready.restore.index > self._replica.stable_index
        return disk.is_missing or not disk.has_log or is_unsaved or disk.awaits_disk_space

    @property
    def has_work(self) -> bool:
        """Whether :meth:`step` has something to do."""
        if self.deferred:
            return not self._must_wait(self.deferred[0])
        return self._snapshots.has_pending_slice

    def step(self) -> None:
        """Process the next slice of a snapshot, or the next deferred Ready."""
        deferred, snapshots = self.deferred, self._snapshots
        if deferred and (snapshot := deferred[0].restore) is not None:
            snapshots.restore(snapshot)
            deferred[0] = attrs.evolve(deferred[0], restore=None)
        elif not snapshots.has_pending_slice:
            self._apply_ready(deferred.popleft())
        elif (index := snapshots.step()) is not None:
            self.index = index
            for covered in [i for i in self.waiting if i <= index]:
                self.waiting.pop(covered).answer(None, lost_error())

    def _apply_ready(self, ready: Ready) -> None:
        if ready.committed and (postponed := self._apply(ready.committed)):
            self.deferred.appendleft(attrs.evolve(ready, committed=postponed))
            return
        for number, index in ready.reads:
            if self._disk is not None:
                self._disk.check_read(index)
            if (waiter := self.reading.get(number)) is not None:
                waiter.answer(None)
        for number in ready.aborted_reads:
            if (waiter := self.reading.get(number)) is not None:
                waiter.answer(None, Unavailable("raft: the leader changed"))

    def _apply(self, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
        """Apply entries, and return those that have to wait for disk space."""
        postponed: tuple[Entry, ...] = ()
        waiting, size, answered = self.waiting, 0, 0
        apply, disk = self._machine.apply, self._disk
        for entry in entries:
            index, term, kind, data = entry
            size += len(data)
            value: object = None
            error: Exception | None = None
            if kind is not NORMAL:
                if kind == EntryKind.MEMBERSHIP:
                    value = decode_configuration(data)
            elif disk is None:
                try:
                    value = apply(data)
                except Exception as raised:
                    error = self._refusals.check(raised, index)
            elif index > disk.index:
                try:
                    value, error = disk.apply(data, index)
                except MachineFailed as failure:
                    disk.postpone(failure, index)
                    postponed = entries[index - entries[0].index :]
                    break
            elif waiting or self._forwarder.waiting:
                error = skipped_error()
            self.index = index
            waiter = waiting.pop(index, None)
            if waiter is None:
                if self._forwarder.waiting:
                    self._forwarder.remember(entry, value, error)
            elif waiter.term == term:
                answered += 1
                waiter.answer(value, error)
            else:
                waiter.answer(None, displaced_error())
        self.answered = answered
        self.proposals += answered
        self._snapshots.applied(len(entries) - len(postponed), size)
        return postponed

    def fail_lost_proposals(self, was_leader: bool) -> None:
        """Fail the proposals that a change of leaders may have lost. These are the forwarded
        proposals that have no index yet, and all proposals if this member was the leader. Any other
        proposal is answered when its entry is applied."""
        for waiter in self._forwarder.waiting.values():
            waiter.answer(None, lost_error())
        if was_leader:
            for waiter in self.waiting.values():
                waiter.answer(None, lost_error())
            self.waiting.clear()

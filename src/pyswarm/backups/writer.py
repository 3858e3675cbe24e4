"""Copies a manager's committed state to the backup location.

A leader runs two procedures side by side, so that a large snapshot does not hold up new entries:
:meth:`Writer.append_records` and :meth:`Writer.maintain`. A manager that has stopped cleanly runs
:meth:`Writer.flush`. Each record is derived from the head that it follows. After a conflict or a
failed request, the writer therefore only has to read the head again.

Only committed entries are written, so all managers of one owner write the same history. What a
writer does about a head of another owner is decided in :meth:`Writer._check_owner`.
"""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Callable
from math import inf

import attrs

from pyswarm._util.backoff import backoff
from pyswarm.backups import layout
from pyswarm.backups.founding import (
    COPY_TOKEN_MARGIN_S,
    HEARTBEAT_S,
    SILENCE_S,
    TOKEN_MARGIN_S,
    Restored,
    Silence,
    create_exclusively,
)
from pyswarm.backups.layout import Codec, Record, StateKey, StoredSnapshot
from pyswarm.backups.policy import BackupPolicy
from pyswarm.backups.reader import Reader
from pyswarm.backups.requests import ConfirmLeadership, Create, Delete, Get, List, Pause, Procedure
from pyswarm.env import Entropy
from pyswarm.errors import AlreadyExists, FailedPrecondition, SwarmError, Unavailable
from pyswarm.model.replicas import has_stopped
from pyswarm.node.checks import CHECKS_FORMAT
from pyswarm.node.formation import has_data
from pyswarm.node.leadership import is_superseded
from pyswarm.node.manager import Manager
from pyswarm.node.membership import manager_addresses
from pyswarm.node.snapshots import LOG_BYTES_MAX, SnapshotTaker
from pyswarm.raft import Entry, EntryKind, Snapshot, latest_configuration

BUFFER_BYTES_MAX = 64 * 1024 * 1024
"""The maximum total size of the entries that wait to be uploaded. Beyond this, the oldest are
dropped, and the backup continues with a snapshot."""
ENTRY_OVERHEAD_BYTES = 200

SEGMENT_BYTES_MAX = 2 * layout.PART_BYTES  # the size limit for the entries in one record

SEGMENTS_MIN, REQUEST_COST_BYTES = 600, 32 * 1024
"""A snapshot is due once a restore would read this many records, and these requests would take
longer than downloading the snapshot."""

LIST_EVERY_S = 60.0
"""How often a writer lists the location, which takes two requests.

The listing detects deleted objects. It also detects an outdated head after a long pause: another
writer's record may have expired by then, so creating a record with its name would not conflict."""

PRUNE_EVERY_S = 3600.0
DELETE_BATCH = 1000  # the most that S3 deletes in one request
RETRY_FIRST_S, RETRY_MAX_S = 0.1, 4.0
POLL_S = 0.02


class Superseded(FailedPrecondition):
    """Another swarm has taken over the backup, or the backup has writes that this swarm lacks. This
    swarm must not accept further writes."""


class AwaitsSilence(Unavailable):
    """The location has another owner, which may be gone."""


class _Deposed(Unavailable):
    """This manager could not confirm its leadership, so a later leader may have written the
    head."""


@attrs.frozen
class _Upload:
    """A snapshot at the location that no record refers to yet."""

    snapshot: StoredSnapshot
    term: int
    fingerprint: tuple[int, int] | None
    follows: StoredSnapshot | None  # the head's snapshot when this one was taken


def may_write(manager: Manager) -> bool:
    """Return whether a manager's state may be written to the backup. It must not be written if the
    manager's disk was refused as outdated, diverged or stray."""
    is_sound = not manager.replica.disk_refusal and not manager.is_restoring
    return is_sound and manager.store.has_swarm and not was_replaced(manager)


def was_replaced(manager: Manager) -> bool:
    """Return whether a manager knows that another swarm has taken over its backup."""
    if manager.leadership is not None:
        return manager.leadership.is_superseded
    return is_superseded(manager.store, manager.replica)


def must_flush(manager: Manager, *, has_led: bool) -> bool:
    """Return whether a manager that has stopped may have writes that no other one will back up."""
    leader = manager.store.node(manager.leader.node_id) if manager.leader is not None else None
    has_running_leader = leader is not None and not has_stopped(leader)
    is_own = manager.replica.leader == manager.replica.id
    return may_write(manager) and (has_led or is_own or not has_running_leader)


class Writer:
    """The backup work of one manager, during one leadership or after its stop."""

    def __init__(
        self,
        manager: Manager,
        policy: BackupPolicy,
        codec: Codec,
        now: Callable[[], float],
        on_missing: Callable[[str], None] = lambda name: None,
    ) -> None:
        self._on_missing = on_missing
        self._manager, self._policy, self._codec, self._now = manager, policy, codec, now
        swarm = manager.store.swarm
        self._key = layout.backup_key(swarm)
        self._owner = layout.owner_name(swarm.id, manager.replica.epoch)
        self._reader = Reader(codec, self._key)
        self._silence = Silence()
        self.head: Record | None = None
        """The newest record that this writer may append to. Its sequence number is 0 if the
        location is empty."""
        self._is_head_known = False
        self._listed_at = self._written_at = -inf
        self._listed_sequence = 0  # the head at the last listing
        # A snapshot that cannot be restored, because one of its parts or a later record is missing.
        self._broken: StoredSnapshot | None = None
        self._is_history_lost = False  # whether the states before that snapshot are lost too
        self._age_offset = 0.0  # the backup's age minus the monotonic clock
        self._buffer: deque[Entry] = deque()
        self._buffer_bytes = 0
        self._collected = manager.replica.applied_index  # the index at the buffer's end
        self._upload: _Upload | None = None
        self._has_own_snapshot = False
        self._oldest = 1
        self._complete_at = now()
        self.errors: dict[str, SwarmError] = {}
        """The error of each procedure whose last attempt has failed."""
        self.failures: int = 0
        self._failing_since = inf

    @property
    def failing_s(self) -> float:
        """For how long there have been :attr:`errors`."""
        return self._now() - self._failing_since if self.errors else 0.0

    @property
    def has_lasting_error(self) -> bool:
        """Whether one of the :attr:`errors` needs an operator."""
        return not all(isinstance(error, Unavailable) for error in self.errors.values())

    @property
    def is_current(self) -> bool:
        """Whether the backup has everything that this manager has applied."""
        return self._continues() and self._head.index >= self._manager.replica.applied_index

    @property
    def has_stored_state(self) -> bool:
        """Whether this writer has stored a record from which its swarm can be restored."""
        return self._written_at > -inf and self._head.snapshot is not None

    @property
    def owed_token_time(self) -> float | None:
        """The time to which the swarm must advance its fencing tokens after it has taken over the
        location, or None if they are high enough."""
        head, swarm = self.head, self._manager.store.swarm
        if head is None or head.owner != self._owner or swarm.format < CHECKS_FORMAT:
            return None
        token_time = swarm.token_time(self._manager.clock.at(self._now()))
        return head.token_time if token_time < head.token_time - TOKEN_MARGIN_S / 2 else None

    @property
    def lag_s(self) -> float:
        """An upper bound for the age of the oldest write that the backup lacks."""
        return 0.0 if self.is_current else self._now() - self._complete_at

    @property
    def _head(self) -> Record:
        assert self.head is not None
        return self.head

    def _state_key(self) -> StateKey:
        return StateKey.derive(self._key, self._manager.store.swarm.unlock_key)

    # -- entries

    def collect(self) -> None:
        """Keep the newly applied entries, which the log may drop before they are uploaded."""
        replica = self._manager.replica
        for index in range(self._collected + 1, replica.applied_index + 1):
            if (entry := replica.entry(index)) is None:
                self._drop_through(index)
            else:
                self._buffer.append(entry)
                self._buffer_bytes += _size(entry)
        self._collected = replica.applied_index
        while self._buffer_bytes > BUFFER_BYTES_MAX:
            self._drop_through(self._buffer[0].index)

    def _drop_through(self, index: int) -> None:
        while self._buffer and self._buffer[0].index <= index:
            self._buffer_bytes -= _size(self._buffer.popleft())

    def _entry(self, index: int) -> Entry | None:
        offset = index - (self._collected - len(self._buffer) + 1)
        is_buffered = 0 <= offset < len(self._buffer)
        return self._buffer[offset] if is_buffered else self._manager.replica.entry(index)

    def _entries_after(self, index: int) -> list[Entry]:
        entries, size = [], 0
        while index < self._collected and size < SEGMENT_BYTES_MAX:
            if (entry := self._entry(index := index + 1)) is None:
                break
            entries.append(entry)
            size += _size(entry)
        return entries

    def _continues(self, record: Record | None = None) -> bool:
        """Return whether entries can be added to a record, by default the head."""
        record = record or self.head
        if record is None or record.owner != self._owner or record.snapshot is None:
            return False
        has_next = record.index >= self._collected or self._entry(record.index + 1) is not None
        is_intact = record.snapshot != self._broken
        return has_next and is_intact and record.snapshot.lock == self._state_key().lock

    # -- records

    def append_records(self) -> Procedure[None]:
        """Write new entries and heartbeats. Ends only by raising ``Superseded``."""
        yield from self._repeat("records", self._append_when_due)

    def _append_when_due(self) -> Procedure[None]:
        began = self._now()
        if not self._is_head_known:
            yield from self._read_head()
        if began >= self._listed_at + LIST_EVERY_S and not (yield from self._check_objects()):
            return
        self.collect()
        if self.is_current:
            self._complete_at = began
        has_news = self._upload is not None or (self._continues() and not self.is_current)
        is_silent = self._head.owner == self._owner and began >= self._written_at + HEARTBEAT_S
        if (has_news or is_silent) and not (yield from self._append(is_closed=False)):
            return
        if not self._continues():
            yield Pause(POLL_S)  # wait for the snapshot to be uploaded
        elif self._buffer_bytes < SEGMENT_BYTES_MAX:
            wake_at = min(began + self._policy.interval, self._written_at + HEARTBEAT_S)
            yield Pause(max(wake_at - self._now(), 0.0))

    def _read_head(self) -> Procedure[None]:
        asked_at, known = self._now(), self.head
        head = (yield from self._reader.head()) or Record()
        self.head, self._is_head_known = None, False
        yield from self._check_owner(head, asked_at)
        # Only wall clocks can measure a period without a writer. They may be wrong, so only a small
        # part of that period counts towards the backup's age.
        idle_s = self._manager.clock.at(self._now()) - head.time if head.time else 0.0
        age = head.age + min(max(idle_s, 0.0), self._policy.keep / 10)
        self.head, self._age_offset, self._is_head_known = head, age - self._now(), True
        if known is not None and head.sequence < known.sequence:  # the location was emptied
            self._upload, self._oldest, self._listed_sequence = None, 1, 0
            self._on_missing(layout.record_name(known.sequence))

    def _check_objects(self) -> Procedure[bool]:
        """Make a snapshot due if the head's state lacks an object. Return False if the head has
        changed instead."""
        asked_at, head = self._now(), self._head
        snapshot = head.snapshot if head.owner == self._owner else None
        down_to = max(self._listed_sequence, snapshot.sequence) if snapshot else head.sequence
        listed = yield from self._reader.sequences(down_to)
        if max(listed, default=0) != head.sequence:
            self._is_head_known = False
            yield from self._read_head()
            if self._head != head:  # otherwise the listing lags behind
                return False
        if (
            snapshot is not None
            and snapshot != self._broken
            and (name := (yield from self._reader.first_missing(head, listed, down_to)))
        ):
            older = yield from self._reader.sequences(snapshot.sequence)
            has_records = min(older, default=inf) <= snapshot.sequence
            has_history = has_records and (yield from self._reader.has_snapshots())
            self._broken, self._is_history_lost, self._upload = snapshot, not has_history, None
            self._on_missing(name)
        self._listed_at, self._listed_sequence = asked_at, head.sequence
        return True

    def _check_owner(self, head: Record, asked_at: float) -> Procedure[None]:
        """Raise an error unless this manager may write the record after ``head``."""
        if head.owner == self._owner:
            if self._lacks_entries_of(head):
                if not (yield ConfirmLeadership()):
                    raise _Deposed("another manager has written the backup")
                # A confirmed leader has every committed entry, unless the disks are old copies.
                if self._lacks_entries_of(head):
                    raise Superseded("the backup has writes that the managers' disks lack")
        elif self._owner in head.former_owners:
            raise Superseded("another swarm has taken over the backup")
        elif head.sequence:
            # This epoch has never owned the location. If the swarm is the same, an operator has
            # recovered or restored it.
            is_same_swarm = head.swarm_id == self._manager.store.swarm.id
            if head.has_data and not is_same_swarm:
                raise FailedPrecondition(
                    f"the location holds the backup of another swarm, {head.swarm_id}",
                    hint="give each swarm its own backup location",
                )
            if not self._silence.is_abandoned(head, asked_at, self._now()):
                if is_same_swarm and self._silence.has_moved:
                    raise Superseded("another copy of this swarm is writing the backup")
                raise AwaitsSilence(
                    "the backup is paused until it is certain that its last writer has stopped",
                    hint=f"that takes {SILENCE_S:g} s",
                )

    def _lacks_entries_of(self, head: Record) -> bool:
        """Return whether the applied log ends before the state of ``head``, or differs from it.
        Entries that were compacted cannot be compared."""
        last = self._entry(head.index)
        if head.index > self._manager.replica.applied_index or (last and last.term != head.term):
            return True
        entry = self._entry(head.fingerprint[0]) if head.fingerprint else None
        return entry is not None and _fingerprint(entry) != head.fingerprint

    def _append(self, *, is_closed: bool) -> Procedure[bool]:
        """Write the next record. Return False if another writer was first."""
        manager, now, upload = self._manager, self._now(), self._upload
        time = manager.clock.at(now)
        record = self._with_snapshot(upload) if upload is not None else self._head
        if record.owner != self._owner and record is self._head:
            self._upload = None
            return False
        entries = self._entries_after(record.index) if self._continues(record) else []
        is_takeover = self._head.owner not in ("", self._owner)
        token_floor = record.token_time + (TOKEN_MARGIN_S if is_takeover else 0.0)
        record = record.successor(
            self._owner,
            addrs=tuple(peer.addr for peer in manager_addresses(manager.replica.configuration)),
            token_time=max(token_floor, manager.store.swarm.token_time(time)),
            age=max(record.age, now + self._age_offset),
            oldest=max(record.oldest, self._oldest),
        )
        if self._is_history_lost and self._head.snapshot == self._broken != record.snapshot:
            record = attrs.evolve(record, oldest=record.sequence)
        sealed = b""
        if entries:
            sealed = self._codec.seal_entries(record.sequence, entries, self._state_key())
            record = _with_entries(record, entries)
        is_complete = record.index >= self._collected
        record = attrs.evolve(
            record,
            time=time,
            format=manager.store.swarm.format,
            is_closed=is_closed and is_complete,
            node_id=manager.config.identity.node_id if is_complete else record.node_id,
            has_data=has_data(manager.store) or (record.has_data and not is_complete),
        )
        self._is_head_known = False  # until this write succeeds
        name = layout.record_name(record.sequence)
        if not (yield Create(name, self._codec.encode(record, self._key, sealed))):
            return False
        self.head, self._is_head_known, self._written_at = record, True, now
        if upload is self._upload:
            self._upload = None
        if is_complete:
            self._complete_at = now
        self._drop_through(record.index)
        return True

    def _with_snapshot(self, upload: _Upload) -> Record:
        """Return the head with its snapshot replaced by the uploaded one, unless that would lose
        entries."""
        head, snapshot = self._head, upload.snapshot
        if head.snapshot is not None and head.snapshot.sequence > snapshot.sequence:
            return head
        if snapshot.sequence > head.sequence + 1:  # the location was emptied during the upload
            return head
        if head.owner != self._owner or head.snapshot is None or snapshot.index >= head.index:
            former = head.successor(self._owner).former_owners
            return attrs.evolve(
                head,
                owner=self._owner,
                former_owners=former,
                node_id=self._manager.config.identity.node_id,
                snapshot=snapshot,
                segments=(),
                segment_bytes=0,
                index=snapshot.index,
                term=upload.term,
                fingerprint=upload.fingerprint,
            )
        if head.snapshot != upload.follows or head.snapshot.lock != snapshot.lock:
            return head
        start = snapshot.sequence
        segments = tuple(
            (max(first, start), last) for first, last in head.segments if last >= start
        )
        return attrs.evolve(head, snapshot=snapshot, segments=segments, segment_bytes=0)

    # -- snapshots and retention

    def maintain(self) -> Procedure[None]:
        """Upload snapshots and remove what has expired, forever."""
        prune_at = -inf

        def step() -> Procedure[None]:
            nonlocal prune_at
            if self.head is None or self._upload is not None:
                yield Pause(POLL_S if "records" not in self.errors else 1.0)
            elif self._is_snapshot_due():
                yield from self._upload_snapshot()
            elif self._now() >= prune_at:
                yield from self._prune()
                prune_at = self._now() + min(PRUNE_EVERY_S, self._policy.keep / 4)
            else:
                yield Pause(min(self._policy.interval, 1.0))

        yield from self._repeat("snapshots", step)

    def _is_snapshot_due(self) -> bool:
        head = self._head
        # Each leader takes one, in case the state of the previous leader had diverged.
        if head.snapshot is None or not self._continues() or not self._has_own_snapshot:
            return True
        size, count = head.snapshot.size, sum(last - first + 1 for first, last in head.segments)
        return (
            head.segment_bytes > max(LOG_BYTES_MAX, size)
            or count > max(SEGMENTS_MIN, size // REQUEST_COST_BYTES)
            # Without a newer snapshot, no record could expire.
            or head.age > head.snapshot.age + self._policy.keep / 4
        )

    def _upload_snapshot(self) -> Procedure[None]:
        manager, head, key = self._manager, self._head, self._state_key()
        if manager.checks.has_no_majority:
            raise FailedPrecondition("no snapshot is taken while the managers' states differ")
        self.collect()
        snapshot = manager.replica.snapshot_at(manager.replica.applied_index, ())
        fingerprint = _fingerprint(self._entry(manager.store.version))
        taker = SnapshotTaker(manager.store, snapshot.index)
        while not taker.step():
            yield Pause(0.0)
        snapshot = attrs.evolve(snapshot, chunks=taker.chunks)
        stored = yield from upload_snapshot(snapshot, head, key, self._codec.entropy)
        self._upload = _Upload(stored, snapshot.term, fingerprint, head.snapshot)
        self._has_own_snapshot = True

    def _prune(self) -> Procedure[None]:
        head = self._head
        cutoff = head.age - self._policy.keep
        if cutoff > 0:
            kept = yield from self._reader.last_where(head, lambda record: record.age <= cutoff)
            self._oldest = max(self._oldest, kept.sequence if kept is not None else 1)
        # Objects are deleted only after a record has announced that they have expired.
        while self.head is None or self.head.oldest < self._oldest:
            yield Pause(min(self._policy.interval, 1.0))
        if self.head.oldest == 1:
            return
        if (needed := (yield from self._reader.read(self.head.oldest)).record.snapshot) is None:
            return
        floor = needed.sequence
        for folder, after in (layout.SNAPSHOTS, ""), (layout.LOG, layout.record_name(floor)):
            while names := [
                name
                for name in (yield List(folder, DELETE_BATCH, after))
                if (layout.sequence_of(name) or floor) < floor
            ]:
                yield Delete(names)

    # -- stopping, and failures

    def flush(self) -> Procedure[None]:
        """Write what the backup lacks, and close it if no other manager runs."""
        own_id = self._manager.config.identity.node_id
        others = (node for node in self._manager.store.nodes() if node.id != own_id)
        is_last = all(has_stopped(node) for node in others if node.manager is not None)
        self.collect()
        self._listed_sequence = 0
        while True:
            try:
                yield from self._read_head()
                if not (yield from self._check_objects()):
                    continue
            except _Deposed:
                return
            is_closed = is_last or self._head.is_closed
            if self.is_current and self._head.is_closed == is_closed:
                return
            if not self._continues() and self._upload is None:
                yield from self._upload_snapshot()
            if (yield from self._append(is_closed=is_closed)) and self.is_current:
                return

    def _repeat(self, name: str, step: Callable[[], Procedure[None]]) -> Procedure[None]:
        retries = 0
        while True:
            try:
                yield from step()
            except Superseded:
                raise
            except SwarmError as error:
                if not self.errors:
                    self._failing_since = self._now()
                # Keep the earlier error if its type is the same, so that the reported message does
                # not change with each retry.
                if type(self.errors.get(name)) is not type(error):
                    self.errors[name] = error.with_traceback(None)
                self.failures += 1
            else:
                self.errors.pop(name, None)
                retries = 0
                continue
            yield Pause(backoff(RETRY_FIRST_S, RETRY_MAX_S, retries))
            retries += 1


def upload_snapshot(
    snapshot: Snapshot, head: Record, key: StateKey, entropy: Entropy
) -> Procedure[StoredSnapshot]:
    """Store a snapshot that includes all entries up to ``head``."""
    name, parts = layout.snapshot_name(head.sequence + 1, entropy(8)), 0
    for part, data in layout.encode_parts(name, snapshot, key, entropy):
        if not (yield Create(part, data)) and (yield Get([part])) != [data]:
            raise layout.damaged(part)
        parts += 1
    return StoredSnapshot(
        name, parts, snapshot.size, snapshot.index, head.sequence + 1, head.age, key.lock
    )


def write_copy(restored: Restored, target: Reader) -> Procedure[None]:
    """Store a restored state as a closed backup at an empty location. Raises ``AlreadyExists``."""
    state, store, codec = restored.state, restored.store, target.codec
    in_use = AlreadyExists("the target location holds a backup already", hint="choose a new prefix")
    if (yield from target.newest_sequence()):
        raise in_use
    taker = SnapshotTaker(store, state.index)
    while not taker.step():
        yield Pause(0.0)
    configuration = latest_configuration(state.snapshot, state.entries)
    snapshot = Snapshot(state.index, state.record.term, configuration, taker.chunks)
    record = attrs.evolve(
        state.record,
        sequence=1,
        owner=layout.owner_name(store.swarm.id, restored.epoch),
        former_owners=(*state.record.former_owners, state.record.owner),
        is_closed=True,
        token_time=restored.token_time + COPY_TOKEN_MARGIN_S,
        age=0.0,
        oldest=1,
        snapshot=(yield from upload_snapshot(snapshot, Record(), state.key, codec.entropy)),
        segments=(),
        segment_bytes=0,
    )
    if not (yield from create_exclusively(codec, record, layout.backup_key(store.swarm))):
        raise in_use


def _with_entries(record: Record, entries: list[Entry]) -> Record:
    segments, sequence = record.segments, record.sequence
    if segments and segments[-1][1] == sequence - 1:
        segments = (*segments[:-1], (segments[-1][0], sequence))
    else:
        segments = (*segments, (sequence, sequence))
    size = record.segment_bytes + sum(len(entry.data) for entry in entries)
    change = next((entry for entry in reversed(entries) if entry.kind is EntryKind.NORMAL), None)
    return attrs.evolve(
        record,
        segments=segments,
        segment_bytes=size,
        index=entries[-1].index,
        term=entries[-1].term,
        fingerprint=_fingerprint(change) or record.fingerprint,
    )


def _fingerprint(entry: Entry | None) -> tuple[int, int] | None:
    return None if entry is None else (entry.index, zlib.crc32(entry.data))


def _size(entry: Entry) -> int:
    return len(entry.data) + ENTRY_OVERHEAD_BYTES

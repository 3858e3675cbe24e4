"""Copies a manager's committed state to the backup location.

A leader runs three coroutines side by side, so that snapshots do not hold up new entries, and long
listings hold up neither: :meth:`Writer.append_records`, :meth:`Writer.upload_snapshots` and
:meth:`Writer.maintain`. Their duties fail and back off separately (:mod:`.duties`). A manager that
has stopped cleanly runs :meth:`Writer.flush`. Each record is derived from the head that it follows.
After a conflict, the writer therefore only has to read the head again.

Only committed entries are written, so all managers of one owner write the same history. What a
writer does about a head of another owner is decided in :mod:`.ownership`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf

import attrs

from pyswarm._core.backups import expiry, layout, ownership, tokens
from pyswarm._core.backups.duties import Duties
from pyswarm._core.backups.founding import HEARTBEAT_S, SILENCE_S, Silence, check_conditional
from pyswarm._core.backups.layout import Codec, Record, StateKey, StoredSnapshot
from pyswarm._core.backups.ownership import Activity, Head, Superseded, Verdict
from pyswarm._core.backups.policy import BackupPolicy
from pyswarm._core.backups.reader import Reader
from pyswarm._core.backups.requests import (
    RETRY_MAX_S,
    BackupRefused,
    BackupUnavailable,
    ConfirmLeadership,
    Create,
    Get,
    SansIOCoroutine,
    create,
    retry,
)
from pyswarm._core.backups.uploads import SnapshotUpload
from pyswarm._core.node.base.inputs import NodeInput, Reinstate, Supersede
from pyswarm._core.node.formation import has_data
from pyswarm._core.node.leadership import is_finally_superseded, is_superseded
from pyswarm._core.node.manager import Manager
from pyswarm._core.node.members.membership import manager_addresses
from pyswarm._core.node.snapshots import LOG_BYTES_MAX
from pyswarm.errors import FailedPrecondition, Unavailable
from pyswarm.model import Swarm
from pyswarm.model.encoding.format_gates import CLOCKS_FORMAT, STATED_FORMAT
from pyswarm.model.settings.replicas import has_stopped
from pyswarm.raft import Entry, EntryKind

BUFFER_BYTES_MAX = 64 * 1024 * 1024
"""The maximum total size of the entries that wait to be uploaded. Beyond this, the oldest are
dropped, and the backup continues with a snapshot."""
ENTRY_OVERHEAD_BYTES = 200

SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX, SEGMENT_S = 128 * 1024, 2 * layout.PART_BYTES, 2.0
"""The bounds of the size limit for the entries in one record. No heartbeat can overtake a record,
so the limit follows what the link carries in ``SEGMENT_S``."""

LARGE_RECORD_S, LARGE_RECORD_ATTEMPTS = 12.0, 3
"""A record above ``SEGMENT_BYTES_MIN`` begins within ``SEGMENT_S`` of another, and is given up
after this time, so that a heartbeat can follow within ``SILENCE_S``. A single entry that keeps
failing in this way is uploaded as part of a snapshot."""

SEGMENTS_MIN, REQUEST_COST_BYTES = 600, 32 * 1024
"""A snapshot is due once a restore would read this many records, and these requests would take
longer than downloading the snapshot."""

LIST_EVERY_S = 60.0
"""How often a writer lists the location, which takes two requests.

The listing detects deleted objects. It also detects an outdated head after a long pause: another
writer's record may have expired by then, so creating a record with its name would not conflict."""

LISTED_NAMES_MAX = 10_000  # for each LIST_EVERY_S; an unsorted store is listed less often

PROBE_EVERY_S = 86_400.0
PROBE_ATTEMPTS = 6  # their pauses add up to three seconds
EXPIRE_EVERY_MIN_S, EXPIRE_EVERY_MAX_S = 1.0, 3600.0
MAINTENANCE_RETRY_MAX_S = 60.0  # these attempts cost many requests

SOLE_WRITER_S = 60.0
"""After this long, the previous leader has finished its last upload or has given it up."""

FIRST_READ_S = 1.0
"""For this long, a new leader that is still reading the head reports no lag rather than the worst
case, so that an ordinary election raises no alert."""

POLL_S = 0.02


class _Deposed(Unavailable):
    """This manager could not confirm its leadership, so a later leader may have written the
    head."""


@attrs.frozen
class _Upload:
    """A snapshot that no record refers to yet."""

    parts: SnapshotUpload
    time: float
    clock_steps: float


def is_sound(manager: Manager) -> bool:
    """Return whether a manager has a state, on a disk that was not refused as outdated, diverged or
    stray."""
    return manager.store.has_swarm and not (manager.replica.disk_refusal or manager.is_restoring)


def may_write(manager: Manager) -> bool:
    """Return whether a manager's state may be written to the backup."""
    return is_sound(manager) and not was_replaced(manager)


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
    # A follower may commit before its leader. Only the entry that records the follower's stop
    # proves that the leader has committed the earlier ones too.
    own = manager.store.node(manager.config.identity.node_id)
    may_be_ahead = own is not None and not has_stopped(own)
    return may_write(manager) and (has_led or is_own or may_be_ahead or not has_running_leader)


class Writer:
    """The backup work of one manager, during one leadership or after its stop. ``tell`` gives its
    node an input."""

    def __init__(
        self,
        manager: Manager,
        policy: BackupPolicy,
        codec: Codec,
        now: Callable[[], float],
        tell: Callable[[NodeInput], None],
        on_missing: Callable[[str], None] = lambda name: None,
    ) -> None:
        self._tell, self._on_missing = tell, on_missing
        self._manager, self._policy, self._codec, self._now = manager, policy, codec, now
        swarm = manager.store.swarm
        self._head_key = b""  # the backup key of the head, if the location has one
        self._keys_for: Swarm | None = None
        self._owner = layout.owner_name(swarm.id, manager.replica.epoch)
        self._reader = Reader(codec)
        seeds = (codec.seed, *codec.former_seeds, *([] if swarm.keys_version else [b""]))
        self._reader.likely_keys = [layout.backup_key(swarm, seed) for seed in seeds]
        self._silence = Silence()
        self.head: Record | None = None
        """The newest record that this writer may append to. Its sequence number is 0 if the
        location is empty."""
        self._is_head_known = False
        self._must_list = True  # whether the record after the head may have expired
        self._is_before_gap = False  # whether a listing has shown records that the head hides
        self._listed_at = -inf  # when the listing began that last found the head
        self._written_at = -inf  # when the upload of this writer's last record began
        self._stored_at = -inf  # when it ended, unless a later one has failed
        self._last_write: Create | None = None
        self._failed_write: tuple[bytes, Record, bytes] | None = None  # it may still take effect
        self._segment_bytes = 2 * SEGMENT_BYTES_MIN
        self._large_failures = (0, 0)  # the index of an entry, and its failed uploads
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
        self._expiry_floor = 0  # objects below it have expired, and are about to be deleted
        self._temporary_files: list[str] = []
        self._began_at = now()
        self._complete_at = -inf  # when this writer last saw that the head has every write
        self.duties: Duties = Duties(now)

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
        """See :func:`.tokens.time_owed`."""
        swarm, now = self._manager.store.swarm, self._manager.clock.at(self._now())
        return tokens.time_owed(self.head, self._owner, swarm, now)

    @property
    def lag_s(self) -> float | None:
        """An upper bound for the age of the oldest write that the backup lacks. That is the swarm's
        age if the location is not known to have its state. See also :data:`FIRST_READ_S`."""
        head, swarm, now = self._own_head, self._manager.store.swarm, self._now()
        if self.is_current:
            return 0.0
        if self.head is None and not self.duties.errors and self.running_s < FIRST_READ_S:
            return None
        since = swarm.created_at
        if head is not None and head.snapshot != self._broken:
            if self._complete_at > -inf:
                return now - self._complete_at
            # A clock that needed a correction may also have measured a downtime wrongly.
            if not head.steps_until(swarm.clock_steps):
                since = head.state_time
        return max(self._manager.clock.at(now) - since, self.running_s)

    @property
    def running_s(self) -> float:
        """The time since this writer was created."""
        return self._now() - self._began_at

    @property
    def _head(self) -> Record:
        assert self.head is not None
        return self.head

    def _state_key(self) -> StateKey:
        """Return the key for the present state. No entry is newer than that state, so the one that
        replaces the swarm's keys is never written under the old key."""
        if (swarm := self._manager.store.swarm) is not self._keys_for:
            self._keys_for, self._present_key = swarm, StateKey.of(swarm, self._codec.seed)
        return self._present_key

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
        entries: list[Entry] = []
        size = 0
        while index < self._collected and (entry := self._entry(index := index + 1)) is not None:
            size += _size(entry)
            if entries and size > self._segment_bytes:
                break
            entries.append(entry)
        return entries

    def _continues(self, record: Record | None = None) -> bool:
        """Return whether entries can be added to a record, by default the head."""
        record = record or self.head
        if record is None or record.owner != self._owner or record.snapshot is None:
            return False
        has_next = record.index >= self._collected or self._entry(record.index + 1) is not None
        is_intact = record.snapshot != self._broken
        if self._large_failures == (record.index + 1, LARGE_RECORD_ATTEMPTS):
            return False
        return has_next and is_intact and record.snapshot.has_key(self._state_key())

    # -- records

    def append_records(self) -> SansIOCoroutine[None]:
        """Write new entries and heartbeats. Ends only if the swarm is superseded, and the other
        coroutines must then be ended too."""
        steps = {"records": (self._append_when_due, RETRY_MAX_S)}
        with suppress(Superseded):
            yield from self.duties.run(steps, (Superseded,))

    def _append_when_due(self) -> SansIOCoroutine[float]:
        began = self._now()
        if not self._is_head_known:
            # The first upload does not wait for a long listing, because `_check_objects` makes it.
            may_guess = self._listed_at == -inf and not was_replaced(self._manager)
            yield from self._read_head(may_guess=may_guess)
        self.collect()
        collected = self._collected
        if self.is_current:
            self._complete_at = began
        has_changes = self._finished_upload is not None or (
            self._continues() and not self.is_current
        )
        is_silent = self._head.owner == self._owner and began >= self._written_at + HEARTBEAT_S
        if has_changes or is_silent:
            yield from self._append(is_closed=False)
        if not self._is_head_known:
            return 0.0
        if not self._continues():
            return POLL_S  # wait for the snapshot to be uploaded
        self._drop_through(self._head.index)
        if self._head.index < collected or self._buffer_bytes >= SEGMENT_BYTES_MAX:
            return 0.0
        return min(began + self._policy.interval, self._written_at + HEARTBEAT_S) - self._now()

    def _read_head(self, *, may_guess: bool = False) -> SansIOCoroutine[None]:
        asked_at, known = self._now(), self.head
        is_recent = self._trusts_head
        sequence = known.sequence if known else 0
        found = yield from self._reader.head(sequence, is_recent=is_recent, may_guess=may_guess)
        head, self._head_key = found or Record(), self._reader.key if found else b""
        self.head, self._is_head_known = None, False
        if head != known:
            self._complete_at = -inf
        is_emptied = known is not None and head.sequence < known.sequence
        if known is not None and head.owner != self._owner and head != known:
            self._upload = None  # a running owner removes the parts that it does not know
        if is_emptied:
            self._oldest, self._listed_sequence, self._expiry_floor = 1, 0, 0
            self._upload = self._last_write = None
        yield from self._check_owner(head, asked_at)
        # Only wall clocks can measure a period without a writer. They may be wrong, so only a small
        # part of that period counts towards the backup's age.
        idle_s = self._manager.clock.at(self._now()) - head.time if head.time else 0.0
        offset = head.age + min(max(idle_s, 0.0), self._policy.keep / 10) - self._now()
        is_same = known is not None and head.sequence - known.sequence in (0, 1)
        self._age_offset = max(offset, self._age_offset) if is_same else offset
        self.head, self._is_head_known = head, True
        if known is not None and head.sequence > known.sequence:
            self._note_gap(known, head)
        if not is_recent:
            self._must_list, self._listed_at, self._is_before_gap = False, asked_at, False
        if head.owner == self._owner and self._was_restored_from(head):
            self._has_own_snapshot = True
        if known is not None and is_emptied:
            self._on_missing(layout.record_name(known.sequence))

    def _note_gap(self, known: Record, head: Record) -> None:
        """Make a snapshot due if ``head`` does not descend from ``known``. A writer that has
        guessed the head can have written into a gap, where no restore finds its records."""
        if head.owner == self._owner and (self._is_before_gap or head.index < known.index):
            self._broken, self._is_history_lost, self._upload = head.snapshot, False, None
            self._on_missing(layout.record_name(known.sequence + 1))

    def _was_restored_from(self, head: Record) -> bool:
        """Return whether this manager's state was downloaded from ``head``. Only a restore begins a
        term with a change; a new leader begins it with an empty entry."""
        entry = self._entry(head.index + 1)
        return entry is not None and entry.term > head.term and entry.kind is EntryKind.NORMAL

    def _check_owner(self, head: Record, asked_at: float) -> SansIOCoroutine[None]:
        """Raise an error unless this manager may write the record after ``head``."""
        manager, activity = self._manager, Activity.UNKNOWN
        # A confirmed leader has every committed entry, unless the disks are old copies.
        if self._classify(head) is Head.OWN_AHEAD and not (yield ConfirmLeadership()):
            raise _Deposed("another manager has written the backup")
        if head.owner not in ("", self._owner):
            if self._silence.is_abandoned(head, asked_at, self._now()):
                activity = Activity.GONE
            elif self._silence.has_moved:
                activity = Activity.WRITING
        kind = self._classify(head)
        verdict = ownership.decide(kind, activity, is_superseded=was_replaced(manager))
        if is_finally_superseded(manager.store, manager.replica):
            verdict = Verdict.YIELD
        if verdict is not Verdict.WRITE:
            error = ownership.verdict_error(verdict, kind, activity, head)
            if verdict is Verdict.HOLD:
                self._tell(Supersede("the backup is a copy from a restore", is_by_copy=True))
            elif verdict is Verdict.YIELD:
                is_final = yield from ownership.is_final(kind, self._owner, self._reader)
                self._tell(Supersede(error.message, is_final=is_final))
            raise error
        if manager.leadership is not None and manager.leadership.write_refusal() is not None:
            self._tell(Reinstate())

    def _classify(self, head: Record) -> Head:
        manager, last = self._manager, self._entry(head.index)
        has_other_term = last is not None and last.term != head.term
        lacks_entry = head.index > manager.replica.applied_index or has_other_term
        position = manager.forks.position
        return ownership.classify(head, manager.store.swarm.id, position, lacks_entry=lacks_entry)

    def _append(self, *, is_closed: bool) -> SansIOCoroutine[None]:
        """Write the next record, unless another writer is first."""
        base = self._next_base()
        if base.owner != self._owner:
            self._upload = None
            return
        entries = self._entries_after(base.index) if self._continues(base) else []
        size = sum(map(_size, entries))
        if size <= SEGMENT_BYTES_MIN:
            yield from self._write(base, entries, is_closed)
            return
        if self._now() > self._stored_at + SEGMENT_S:
            yield from self._write(base, [], is_closed)
            if not self._is_head_known or self._stored_at == -inf:
                return
            base = self._head
        began = self._now()
        try:
            yield from self._write(base, entries, is_closed, LARGE_RECORD_S)
        except BackupUnavailable:
            self._segment_bytes = max(size // 4, SEGMENT_BYTES_MIN)
            index, failures = self._large_failures
            if len(entries) == 1:
                self._large_failures = entries[0].index, failures * (index == entries[0].index) + 1
            raise
        carried = int(size * SEGMENT_S / max(self._now() - began, POLL_S))
        self._segment_bytes = min(max(carried, SEGMENT_BYTES_MIN), SEGMENT_BYTES_MAX)

    def _next_base(self) -> Record:
        upload = self._finished_upload
        return self._head if upload is None else self._with_snapshot(upload)

    def _write(
        self, record: Record, entries: list[Entry], is_closed: bool, limit_s: float = inf
    ) -> SansIOCoroutine[None]:
        """Write the record after the head, with the state of ``record`` and these entries."""
        manager, now, upload = self._manager, self._now(), self._finished_upload
        time = manager.clock.at(now)
        record = record.successor(
            self._owner,
            addrs=tuple(peer.addr for peer in manager_addresses(manager.replica.configuration)),
            token_time=tokens.time_to_record(self._head, self._owner, manager.store.swarm, time),
            age=max(record.age, now + self._age_offset),
            oldest=max(record.oldest, self._oldest),
        )
        if self._is_history_lost and self._head.snapshot == self._broken != record.snapshot:
            record = attrs.evolve(record, oldest=record.sequence)
        sealed = b""
        if entries:
            sealed = self._codec.seal_entries(record.sequence, entries, self._state_key())
            record = _with_entries(record, entries)
        swarm, is_complete = manager.store.swarm, record.index >= manager.replica.applied_index
        is_lagging = swarm.format >= STATED_FORMAT and not is_complete
        state_time = record.state_time + record.steps_until(swarm.clock_steps)
        rewinds = [sequence for sequence in record.rewinds if sequence > record.oldest]
        if time < self._head.time:
            rewinds.append(record.sequence)
        has_clocks = swarm.format >= CLOCKS_FORMAT
        record = attrs.evolve(
            record,
            time=time,
            clock_steps=swarm.clock_steps if has_clocks else None,
            rewinds=tuple(rewinds[-layout.REWINDS_MAX :]) if has_clocks else (),
            format=swarm.format,
            position=manager.forks.position.up_to(record.index).text,
            complete_time=state_time if is_lagging else None,
            is_closed=is_closed and is_complete,
            node_id=manager.config.identity.node_id if is_complete else record.node_id,
            has_data=has_data(manager.store) or (record.has_data and not is_complete),
        )
        self._is_head_known, self._stored_at = False, -inf  # until this write succeeds
        key = layout.backup_key(swarm, self._codec.seed)
        record = layout.with_earlier_keys(record, self._head_key, key)
        data = self._codec.encode(record, key, sealed)
        request = Create(layout.record_name(record.sequence), data, limit_s)
        try:
            stored = yield from create(request)
        except BackupUnavailable as error:
            # On a slow link, reading a large head again would delay the next heartbeat too much.
            self._failed_write = data, record, key
            self._is_head_known = self._trusts_head and not isinstance(error, BackupRefused)
            raise
        failed, self._failed_write = self._failed_write, None
        if stored != data:
            if failed is not None and stored == failed[0]:
                self._note_head(*failed[1:])
            return
        # A record that followed a recent listing cannot have expired yet. That saves a new writer a
        # second listing, which takes long in a large directory.
        is_listed = self._now() < self._listed_at + min(SILENCE_S, self._policy.keep / 2)
        self._must_list = self._must_list or not (self._trusts_head or is_listed)
        self._note_head(record, key)
        self._written_at, self._stored_at, self._last_write = now, self._now(), request
        if upload is self._upload:
            self._upload = None
        if is_complete:
            self._complete_at = now
        self._drop_through(record.index)

    def _note_head(self, record: Record, key: bytes) -> None:
        """Make a record that this writer has stored the head."""
        self.head, self._is_head_known, self._head_key = record, not self._must_list, key
        self._reader.note_head(record, key)

    @property
    def _trusts_head(self) -> bool:
        """Whether no other owner can have followed the head. After a long silence, the next name
        may be free only because such a record has expired, which takes a listing to see."""
        return not self._must_list and self._now() < self._written_at + SILENCE_S

    @property
    def _finished_upload(self) -> _Upload | None:
        upload = self._upload
        is_finished = upload and upload.parts.stored and upload.parts.key == self._state_key()
        return upload if is_finished else None

    def _with_snapshot(self, upload: _Upload) -> Record:
        """Return the head with its snapshot replaced by the uploaded one, unless that would lose
        entries."""
        head, snapshot = self._head, upload.parts.stored
        assert snapshot is not None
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
                term=upload.parts.header.term,
                time=upload.time,
                clock_steps=upload.clock_steps,
                complete_time=None,
            )
        if head.snapshot != upload.parts.head.snapshot or not head.snapshot.has_key(snapshot):
            return head
        start = snapshot.sequence
        segments = tuple(
            (max(first, start), last) for first, last in head.segments if last >= start
        )
        return attrs.evolve(head, snapshot=snapshot, segments=segments, segment_bytes=0)

    # -- maintenance

    def upload_snapshots(self) -> SansIOCoroutine[None]:
        """Upload snapshots, forever. None may begin while unfinished ones are being removed."""
        steps = {
            "leftovers": (self._remove_leftovers, MAINTENANCE_RETRY_MAX_S),
            "snapshots": (self._snapshot_when_due, 2 * RETRY_MAX_S),
        }
        yield from self.duties.run(steps)

    def maintain(self) -> SansIOCoroutine[None]:
        """Check the location, and remove what has expired, forever."""
        steps = {
            "probe": (self._probe, MAINTENANCE_RETRY_MAX_S),
            "checks": (self._check_when_due, MAINTENANCE_RETRY_MAX_S),
            "expiry": (self._expire, MAINTENANCE_RETRY_MAX_S),
        }
        yield from self.duties.run(steps)

    @property
    def _own_head(self) -> Record | None:
        """The head, if it is this owner's and has a state."""
        head = self.head
        return head if head and head.owner == self._owner and head.snapshot else None

    @property
    def _idle_s(self) -> float:
        """The pause of a duty that has nothing to do yet. It is shorter for a new writer."""
        return max(min(self._policy.interval, self.running_s, 1.0), POLL_S)

    @property
    def _expire_every_s(self) -> float:
        return max(self._policy.keep / 4, EXPIRE_EVERY_MIN_S)

    def _snapshot_when_due(self) -> SansIOCoroutine[float]:
        if self.head is None or self._finished_upload is not None:
            return 1.0 if "records" in self.duties.errors else POLL_S
        if self._upload is None and not self._is_snapshot_due():
            return self._idle_s
        yield from self._upload_part()
        return 0.0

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
            or head.age > head.snapshot.age + self._expire_every_s
        )

    def _upload_part(self) -> SansIOCoroutine[None]:
        """Upload the next part of the current snapshot, or the first part of a new one."""
        manager, head, key = self._manager, self._head, self._state_key()
        if manager.checks.has_no_majority:
            self._upload = None
            raise FailedPrecondition("no snapshot is taken while the managers' states differ")
        if (upload := self._upload) is None or upload.parts.key != key:
            self.collect()
            header = manager.replica.snapshot_at(manager.replica.applied_index, ())
            upload = self._upload = _Upload(
                SnapshotUpload(manager.store, header, head, key, self._codec.entropy),
                manager.clock.at(self._now()),
                manager.store.swarm.clock_steps,
            )
        yield from upload.parts.step()
        self._has_own_snapshot |= upload.parts.stored is not None

    def _probe(self) -> SansIOCoroutine[float]:
        """Try what a restore needs, because a swarm that has its disks would not notice a store
        that cannot do it."""
        if (request := self._last_write) is None:
            return self._idle_s
        (data,) = yield Get([request.name])
        if data is None:
            raise BackupUnavailable("the backup's store has lost an object that it had accepted")
        if data != request.data:
            raise FailedPrecondition(
                "the backup's store returns other contents than it was given",
                hint="check for a cache or a proxy in between, or use another store",
            )
        # GCS allows one write a second to a name, and a later probe would take a newer record.
        repeated = attrs.evolve(request, limit_s=inf)
        yield from retry(lambda: check_conditional(repeated), PROBE_ATTEMPTS)
        if not (yield from self._reader.newest_sequence(may_guess=True)):
            raise BackupUnavailable("the backup's store does not list the objects that it has")
        return PROBE_EVERY_S

    def _check_when_due(self) -> SansIOCoroutine[float]:
        if (head := self._own_head) is None:
            return self._idle_s
        listed = yield from self._check_objects(head)
        return LIST_EVERY_S * max(listed / LISTED_NAMES_MAX, 1.0)

    def _check_objects(self, head: Record) -> SansIOCoroutine[int]:
        """Make a snapshot due if the state of ``head`` lacks an object, and have the head read
        again if the listing contradicts it. Return the number of records that were listed."""
        snapshot = head.snapshot
        assert snapshot is not None
        down_to = max(self._listed_sequence, snapshot.sequence)
        listed = yield from self._reader.sequences(down_to)
        newest = max(listed, default=0)
        if newest < head.sequence and (yield Get([layout.record_name(head.sequence)])) == [None]:
            self._is_head_known, self._must_list = False, True
            return len(listed)
        if newest > (following := (self.head or head).sequence + 1):
            self._must_list = True
            if following not in listed:
                self._is_head_known, self._is_before_gap = False, True
        if snapshot != self._broken and (
            name := (yield from self._reader.first_missing(head, listed, down_to))
        ):
            older = yield from self._reader.sequences(snapshot.sequence)
            has_records = min(older, default=inf) <= snapshot.sequence
            has_history = has_records and (yield from self._reader.snapshot_sequences())
            if self.head is not None and self.head.snapshot == snapshot:
                self._broken, self._is_history_lost, self._upload = snapshot, not has_history, None
                self._on_missing(name)
        self._listed_sequence = head.sequence
        return len(listed)

    def _remove_leftovers(self) -> SansIOCoroutine[float]:
        """Delete the parts that earlier leaders have left unfinished. This is done once, as soon as
        none of them can add a record: they lack the entries of this leader's term."""
        head = self.head
        if head is None or head.owner not in ("", self._owner):
            return self._idle_s
        # A record may refer to this upload by the time that the requests below are answered.
        own = self._upload.parts.name if self._upload is not None else ""
        if head.term != self._manager.replica.status().term:
            if self.running_s < SOLE_WRITER_S:
                return self._idle_s
            if not (yield ConfirmLeadership()):
                return SOLE_WRITER_S
            # The previous leader's last record may have arrived after the head was read.
            if (yield Get([layout.record_name(head.sequence + 1)])) != [None]:
                return SOLE_WRITER_S
        yield from expiry.delete_unfinished(self._reader, head, own)
        return inf

    def _expire(self) -> SansIOCoroutine[float]:
        if (head := self._own_head) is None:
            return self._idle_s
        reader, pause = self._reader, min(self._expire_every_s, EXPIRE_EVERY_MAX_S)
        if not self._expiry_floor:
            cutoff = self._now() + self._age_offset - self._policy.keep
            kept = yield from expiry.first_kept(reader, head, cutoff)
            if kept is None or not (floor := expiry.floor_of(kept)) or not self._follows(head):
                return pause
            self._oldest, self._expiry_floor = max(self._oldest, kept.sequence), floor
        failing_s = self.duties.failing_s("records") if "records" in self.duties.errors else None
        step = expiry.next_step(head, self._oldest, self._expiry_floor, failing_s)
        if step is expiry.Step.WAIT:
            return self._idle_s
        if step is expiry.Step.SEARCH_AGAIN:
            self._expiry_floor = 0
            return min(pause, MAINTENANCE_RETRY_MAX_S)
        self._temporary_files = yield from expiry.delete_below(
            reader, self._expiry_floor, self._temporary_files
        )
        self._expiry_floor = 0
        return pause

    def _follows(self, earlier: Record) -> bool:
        """Return whether the location still has the history of an earlier head."""
        return self.head is not None and self.head.sequence >= earlier.sequence

    # -- stopping

    def flush(self) -> SansIOCoroutine[None]:
        """Write what the backup lacks, and close it if no other manager runs."""
        own_id = self._manager.config.identity.node_id
        others = (node for node in self._manager.store.nodes() if node.id != own_id)
        is_last = all(has_stopped(node) for node in others if node.manager is not None)
        self.collect()
        self._listed_sequence, self._is_head_known, is_checked = 0, False, False
        while True:
            try:
                if not self._is_head_known:
                    yield from self._read_head()
            except _Deposed:
                return
            is_closed, before = is_last or self._head.is_closed, self._last_write
            if not self.is_current or self._head.is_closed != is_closed:
                while not self._continues() and self._finished_upload is None:
                    yield from self._upload_part()
                yield from self._append(is_closed=is_closed)
                if self._last_write is before or not self.is_current:
                    continue
            if is_checked:
                return
            # The check comes last, so that a slow listing cannot cost the last writes.
            is_checked = self._is_head_known = True
            with suppress(BackupUnavailable):
                yield from self._check_objects(self._head)
            if self._is_head_known and self.is_current:
                return


def _with_entries(record: Record, entries: list[Entry]) -> Record:
    segments, sequence = record.segments, record.sequence
    if segments and segments[-1][1] == sequence - 1:
        segments = (*segments[:-1], (segments[-1][0], sequence))
    else:
        segments = (*segments, (sequence, sequence))
    size = record.segment_bytes + sum(len(entry.data) for entry in entries)
    return attrs.evolve(
        record,
        segments=segments,
        segment_bytes=size,
        index=entries[-1].index,
        term=entries[-1].term,
    )


def _size(entry: Entry) -> int:
    return len(entry.data) + ENTRY_OVERHEAD_BYTES

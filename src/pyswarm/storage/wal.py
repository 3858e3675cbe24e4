"""The write-ahead log: a sequence of segment files, and a manifest that names them.

``manifest`` names the valid segments (first and last sequence number) and the log's owner. It is
replaced atomically: a segment becomes valid when the manifest names it, and is unlinked only after
the manifest no longer does. So a crash leaves either the old or the new set of segments, plus
unused files, which are removed later.

Reading changes nothing. The first write after opening removes what a crash has left after the last
record, a torn tail or unused space, and begins a new segment: a later run never appends to an
existing file.

Once the log is open, all of this runs on the disk's thread.
"""

from __future__ import annotations

import contextlib
import re
from bisect import bisect_right
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import attrs
import msgpack

from pyswarm.errors import MissingFile, OtherNode, WriteFailed
from pyswarm.raft.entry import Entry, HardState
from pyswarm.raft.records import (
    ENTRIES,
    FORMAT,
    FRAME_BYTES,
    HEADER_BYTES,
    RECORD_BODY_BYTES_MAX,
    SEGMENT,
    TRAILER_BYTES,
    FileHeader,
    LogState,
    RecordCodec,
    SnapshotMark,
    cut_short,
    damaged,
    decode_header,
    decode_log_record,
    encode_entries,
    encode_hard_state,
    encode_mark,
    encode_state,
)
from pyswarm.storage.errors import disk_errors
from pyswarm.storage.files import (
    Files,
    close_trimmed,
    decode_small_file,
    encode_small_file,
    remove_file,
    replace_file,
)
from pyswarm.storage.keys import KeyRing, codec_of, new_codec
from pyswarm.storage.protocol import Batch, Identity

SEGMENT_BYTES = 16 * 1024 * 1024
"""The preallocated size of a segment. A new segment costs about a millisecond, every 50,000 small
entries; after a snapshot, space is freed in whole segments."""
BLOCK_BYTES, FILL_BYTES = 4096, 64 * 1024
"""The first write into a preallocated block takes 50% longer, since the file system must
note that the block holds data. So a small write also writes zeros to the next blocks."""
MANIFEST = "manifest"
DROPPED = "dropped"  # the manifest of a log that is being removed
MANIFEST_MAGIC = b"PYSWMMAN"
_NAME = re.compile(r"([0-9a-f]{16})\.wal\Z")


class LogSegment(NamedTuple):
    """One file of the log."""

    sequence: int
    first_index: int
    key_id: int


@attrs.define(eq=False)
class TermRuns:
    """The term of each index from ``first`` to ``last``, run-length encoded, which is compact
    because terms never decrease. The runs are replaced and never changed in place, so that the copy
    for each commit is cheap. Few commits begin a new term."""

    first: int = 0
    last: int = 0
    last_term: int = 0
    starts: tuple[int, ...] = (0,)
    terms: tuple[int, ...] = (0,)

    def reset(self, last: int, term: int) -> None:
        """Forget everything but the term at ``last``."""
        self.first = self.last = last
        self.last_term = term
        self.starts = (last,)
        self.terms = (term,)

    def copy(self) -> TermRuns:
        return TermRuns(self.first, self.last, self.last_term, self.starts, self.terms)

    def at(self, index: int) -> int | None:
        if not self.first <= index <= self.last:
            return None
        return self.terms[bisect_right(self.starts, index) - 1]

    def cut(self, last: int) -> None:
        """Forget the terms after ``last``."""
        if last < self.first:
            self.reset(last, 0)
        elif last < self.last:
            keep = bisect_right(self.starts, last)
            self.starts, self.terms = self.starts[:keep], self.terms[:keep]
            self.last, self.last_term = last, self.terms[-1]

    def extend(self, entries: Sequence[Entry]) -> None:
        """Add the terms of ``entries``, which replace all entries from their first index on."""
        index = entries[0].index
        if index <= self.last:
            self.cut(index - 1)
        if entries[-1].term != self.last_term:
            for entry in entries:
                if entry.term != self.last_term:
                    self.last_term = entry.term
                    self.starts += (entry.index,)
                    self.terms += (entry.term,)
        self.last = entries[-1].index


@attrs.define(eq=False, repr=False)
class WriteAheadLog:
    """The segments in ``directory``. Call ``read`` first, once."""

    directory: Path
    identity: Identity
    ring: KeyRing | None
    files: Files
    segment_bytes: int
    segments: list[LogSegment] = attrs.Factory(list)
    next_sequence: int = 1
    hard_state: HardState = HardState()
    mark: SnapshotMark | None = None
    terms: TermRuns = attrs.Factory(TermRuns)
    entries: list[Entry] = attrs.Factory(list)
    notes: list[str] = attrs.Factory(list)
    tails: dict[str, int] = attrs.Factory(dict)  # where the records end in each unclosed segment
    leftovers: list[str] = attrs.Factory(list)
    has_manifest: bool = False
    fd: int = -1
    codec: RecordCodec | None = None
    offset: int = 0
    reserved: int = 0  # the size of the current segment, which no write goes beyond
    filled: int = 0  # up to where the segment's blocks have been written, if only with zeros
    group: int = 0
    # `packb` would create a Packer for each call
    pack: Callable[[object], bytes] = attrs.Factory(lambda: msgpack.Packer().pack)

    # -- reading

    def read(self) -> None:
        """Fill ``hard_state``, ``mark`` and ``entries``; change nothing.

        Raises ``DamagedRecords``, ``MissingFile``, ``OtherNode``, ``NewerFormat`` and
        ``WrongDataKey``.
        """
        names = {
            int(match[1], 16): name
            for name in self.files.list(self.directory)
            if (match := _NAME.match(name))
        }
        first, last = self.read_manifest(bool(names))
        for sequence in range(first, last + 1):
            name = segment_name(sequence)
            if sequence not in names:
                raise MissingFile(name)
            self.read_segment(name, sequence, is_last=sequence == last)
        self.leftovers = [name for number, name in names.items() if not first <= number <= last]
        self.notes += [f"{name} is not in the manifest and is removed" for name in self.leftovers]
        self.next_sequence = last + 1

    def read_manifest(self, has_segments: bool) -> tuple[int, int]:
        """Return the first and the last valid segment."""
        try:
            data = self.files.read(self.directory / MANIFEST)
        except FileNotFoundError:
            if has_segments:
                raise MissingFile(MANIFEST) from None
            return 1, 0
        cluster, member, first, last = decode_small_file(MANIFEST_MAGIC, FORMAT, data, MANIFEST)
        self.check_identity(MANIFEST, cluster, member)
        self.has_manifest = True
        return first, last

    def check_identity(self, name: str, cluster: str, member: str) -> None:
        """Raise ``OtherNode`` if the file ``name`` belongs to another node."""
        actual = Identity(cluster, member)
        if actual != self.identity:
            raise OtherNode(name, str(actual), str(self.identity))

    def read_segment(self, name: str, sequence: int, is_last: bool) -> None:
        """Replay one segment."""
        data = self.files.read(self.directory / name)
        header = decode_header(data, SEGMENT, name)
        self.check_identity(name, header.cluster.decode(), header.member.decode())
        if header.sequence != sequence:
            raise damaged(name, 0, f"it is segment {header.sequence}")
        codec = codec_of(self.ring, header, name)
        scan = codec.scan(data, name)
        if scan.torn and not is_last:
            raise damaged(name, scan.end, scan.torn)
        # Before format 3, a torn tail was cut without a trailer; the next segment confirms its end.
        if is_last or len(data) != scan.end:
            codec.check_length(data, scan, name)
        # Segments from before format 3 do not record their size, but a torn write in them is
        # followed by zeros.
        is_short = len(data) < self.segment_bytes and any(data[-TRAILER_BYTES:])
        if scan.torn and is_short and not header.reserved:
            raise cut_short(name, scan.end)
        if scan.torn or len(data) > scan.end + TRAILER_BYTES:
            self.tails[name] = scan.end
        if scan.torn:
            self.notes.append(f"{name}: {scan.torn} at byte {scan.end} is truncated")
        if not scan.records:
            raise damaged(name, HEADER_BYTES, "it does not begin with a state")
        for number, record in enumerate(scan.records):
            decoded = decode_log_record(record, name)
            if isinstance(decoded, LogState) != (number == 0):
                raise damaged(name, record.offset, "a state is out of place")
            self.replay(decoded, name, record.offset)
        self.segments.append(LogSegment(sequence, header.first_index, header.key_id))

    def replay(
        self, decoded: LogState | HardState | SnapshotMark | list[Entry], name: str, offset: int
    ) -> None:
        """Apply one record."""
        if isinstance(decoded, HardState):
            self.hard_state = decoded
        elif isinstance(decoded, LogState):
            self.replay_state(decoded, name, offset)
        elif isinstance(decoded, SnapshotMark):
            self.mark = decoded
            if not decoded.keeps_log:
                self.entries.clear()
                self.terms.reset(decoded.snapshot_index, decoded.snapshot_term)
        else:
            self.resume_at(decoded[0].index, name, offset)
            self.terms.extend(decoded)
            self.entries += decoded

    def replay_state(self, state: LogState, name: str, offset: int) -> None:
        """Apply the state at a segment's beginning. In the first segment it is all that is known;
        in a later one it must agree with the segments before."""
        self.hard_state = state.hard_state
        if state.snapshot_index:
            self.mark = SnapshotMark(state.snapshot_index, state.snapshot_term, True)
        if not self.segments:
            self.terms.reset(state.last_index, state.last_term)
            return
        # A group whose sync failed may be complete in the previous segment: it does not count.
        self.resume_at(state.last_index + 1, name, offset)

    def resume_at(self, index: int, name: str, offset: int) -> None:
        """Forget the entries from ``index`` on. Raises ``DamagedRecords`` if there is a gap."""
        if index > self.terms.last + 1:
            raise damaged(name, offset, f"entries from {self.terms.last + 1} are missing")
        self.terms.cut(index - 1)
        if self.entries:
            del self.entries[max(0, index - self.entries[0].index) :]

    # -- writing

    def write(self, batches: Sequence[Batch]) -> None:
        """Write and sync ``batches`` as one group; their snapshots are saved already.

        Raises ``DiskFull`` and ``WriteFailed``; then none of the batches counts as written.
        """
        if len(batches) == 1 and self.append(batches[0]):
            return
        undo = (self.hard_state, self.mark, self.terms)
        self.terms = self.terms.copy()
        try:
            records = self.group_records(batches)
            if records:
                with disk_errors("the log"):
                    self.write_group(records, undo)
        except BaseException:
            self.hard_state, self.mark, self.terms = undo
            self.abandon()
            raise

    def append(self, batch: Batch) -> bool:
        """Write a typical batch, whose entries continue the log in its current term and fit into
        the segment, so that nothing may have to be undone. For any other batch, return False
        without any effect."""
        entries, terms, codec = batch.entries, self.terms, self.codec
        if not entries or batch.hard_state or batch.snapshot or codec is None:
            return False
        if entries[0].index != terms.last + 1 or entries[-1].term != terms.last_term:
            return False
        body = self.pack(entries)
        size = len(body)
        if size > RECORD_BODY_BYTES_MAX or self.offset + size + FRAME_BYTES > self.reserved:
            return False
        data = codec.encode_group(((ENTRIES, body),), self.offset, self.group + 1)
        end = self.offset + len(data)
        if end > self.filled and size < BLOCK_BYTES // 4:
            self.filled = min(end - end % FILL_BYTES + FILL_BYTES, self.reserved)
            data += bytes(self.filled - end)
        try:
            self.files.write(self.fd, data, self.offset, sync=True)
        except BaseException:
            self.abandon()
            with disk_errors("the log"):
                raise
        self.offset = end
        self.group += 1
        terms.last = entries[-1].index
        return True

    def group_records(self, batches: Sequence[Batch]) -> list[tuple[int, bytes]]:
        """Return the records of a group. Hard states collapse into the last one, which goes first;
        entries of neighbouring batches are sealed together."""
        records: list[tuple[int, bytes]] = []
        run: list[Entry] = []
        hard_state: HardState | None = None
        for batch in batches:
            if batch.hard_state is not None:
                hard_state = batch.hard_state
            if batch.snapshot is not None:
                if run:
                    records += encode_entries(run)
                    run = []
                records.append(self.mark_snapshot(batch.snapshot.index, batch.snapshot.term))
            if batch.entries:
                if run and batch.entries[0].index != run[-1].index + 1:
                    records += encode_entries(run)
                    run = []
                self.record_terms(batch.entries)
                run += batch.entries
        if run:
            records += encode_entries(run)
        if hard_state is not None and hard_state != self.hard_state:
            self.hard_state = hard_state
            records.insert(0, encode_hard_state(hard_state))
        return records

    def record_terms(self, entries: Sequence[Entry]) -> None:
        """Record the terms of ``entries``. Raises ``WriteFailed`` for a gap, which means that the
        driver has continued after an error."""
        if entries[0].index > self.terms.last + 1:
            raise WriteFailed(
                f"cannot write the log: it ends at {self.terms.last}, and the next entry is "
                f"{entries[0].index}"
            )
        self.terms.extend(entries)

    def mark_snapshot(self, index: int, term: int) -> tuple[int, bytes]:
        """Return the record that marks this snapshot as current."""
        keeps_log = self.terms.at(index) == term
        self.mark = SnapshotMark(index, term, keeps_log)
        if not keeps_log:
            self.terms.reset(index, term)
        return encode_mark(self.mark)

    def write_group(
        self,
        records: list[tuple[int, bytes]],
        before: tuple[HardState, SnapshotMark | None, TermRuns],
    ) -> None:
        size = sum([len(body) for _, body in records]) + FRAME_BYTES * len(records)
        if not self.has_space(size):
            self.begin_segment(*before, space=size)
        assert self.codec is not None
        data = self.codec.encode_group(records, self.offset, self.group + 1)
        self.files.write(self.fd, data, self.offset, sync=True)
        self.offset += len(data)
        self.group += 1

    def has_space(self, size: int) -> bool:
        """Return whether ``size`` bytes fit into the current segment, so that nothing else has to
        be done first. Only valid while the disk's thread is idle."""
        return self.codec is not None and self.offset + size <= self.reserved

    def begin_segment(
        self, hard_state: HardState, mark: SnapshotMark | None, terms: TermRuns, space: int = 0
    ) -> None:
        """Start a new segment with at least ``space`` bytes for records after its state. It is
        valid from the moment the manifest names it."""
        self.prepare_directory()
        snapshot = (mark.snapshot_index, mark.snapshot_term) if mark else (0, 0)
        state = encode_state(LogState(hard_state, *snapshot, terms.last, terms.last_term))
        reserved = max(self.segment_bytes, HEADER_BYTES + FRAME_BYTES + len(state[1]) + space)
        sequence = self.next_sequence
        path = self.directory / segment_name(sequence)
        header = FileHeader(
            SEGMENT,
            sequence,
            terms.last + 1,
            self.identity.cluster.encode(),
            self.identity.member.encode(),
            reserved=reserved,
        )
        codec = new_codec(self.ring, header)
        group = codec.encode_group([state], HEADER_BYTES, 1)
        fd = self.files.create(path)
        try:
            self.files.allocate(fd, reserved)
            self.files.write(fd, codec.header.encode() + group, 0, sync=False)
            self.files.sync(fd)
            self.files.sync_directory(self.directory)
            # If the manifest fails half-way it may name this segment already: so from here on it is
            # part of the sequence (as an empty segment), and its number is taken.
            self.segments.append(LogSegment(sequence, terms.last + 1, codec.header.key_id))
            self.next_sequence = sequence + 1
            self.write_manifest(self.segments[0].sequence, sequence)
        except BaseException:
            close_trimmed(self.files, fd, HEADER_BYTES + len(group))
            raise
        self.close()
        self.fd, self.codec, self.reserved = fd, codec, reserved
        self.offset, self.filled, self.group = HEADER_BYTES + len(group), 0, 1

    def prepare_directory(self) -> None:
        """Prepare the directory before the first write of a run."""
        self.cut_tails()
        if not self.has_manifest:
            self.files.make_directory(self.directory)
            self.write_manifest(1, 0)
            self.has_manifest = True
            if DROPPED in self.files.list(self.directory):
                remove_file(self.files, self.directory / DROPPED)
        for name in self.leftovers:
            remove_file(self.files, self.directory / name)
        self.leftovers = []

    def write_manifest(self, first: int, last: int) -> None:
        row = (self.identity.cluster, self.identity.member, first, last)
        data = encode_small_file(MANIFEST_MAGIC, FORMAT, row)
        replace_file(self.files, self.directory / MANIFEST, data)

    def cut_tails(self) -> None:
        """Replace the data after the last complete group of each unclosed segment by a trailer."""
        for name, end in list(self.tails.items()):
            fd = self.files.open(self.directory / name)
            try:
                # The trailer comes first: a short file without a trailer would be refused after a
                # crash.
                self.files.write(fd, bytes(TRAILER_BYTES), end, sync=True)
                self.files.truncate(fd, end + TRAILER_BYTES)
                self.files.sync(fd)
            finally:
                self.files.close(fd)
            del self.tails[name]

    def close(self) -> None:
        """End the current segment, and free the space that it did not use."""
        if self.codec is not None:
            fd, self.fd, self.codec = self.fd, -1, None
            close_trimmed(self.files, fd, self.offset)

    def abandon(self) -> None:
        """End the current segment after a failed write: its nonces may be used up, and a group that
        was not synced may be complete in the file. The next write begins another segment, which
        states where the log really ends. (To sync the same file again would prove nothing: Linux
        reports a write error once, and then treats the data as written.)"""
        if self.codec is not None:
            self.tails[segment_name(self.codec.header.sequence)] = self.offset
            fd, self.fd, self.codec = self.fd, -1, None
            with contextlib.suppress(OSError):
                self.files.close(fd)
            with contextlib.suppress(OSError):  # the next write tries again
                self.cut_tails()

    def roll(self) -> None:
        """Continue in a new segment (under the current data key)."""
        with disk_errors("the log"):
            self.begin_segment(self.hard_state, self.mark, self.terms)

    def drop(self, index: int) -> None:
        """Remove the segments that a snapshot at ``index`` replaces."""
        keep = 0
        while keep + 1 < len(self.segments) and self.segments[keep + 1].first_index <= index + 1:
            keep += 1
        if keep:
            with disk_errors("the log"):
                self.write_manifest(self.segments[keep].sequence, self.segments[-1].sequence)
                removed, self.segments = self.segments[:keep], self.segments[keep:]
                for segment in removed:
                    self.tails.pop(name := segment_name(segment.sequence), None)
                    remove_file(self.files, self.directory / name)
                self.files.sync_directory(self.directory)


def segment_name(sequence: int) -> str:
    """Return a segment's file name: ``0000000000000001.wal``."""
    return f"{sequence:016x}.wal"

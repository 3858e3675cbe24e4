"""The format of a member's log, snapshots and small state on disk, without file access.

A file is a **header** of 256 bytes and **records** one after another::

    header  magic, format, sequence, first index, key id, salt, key check, owner, reserved ... crc
    record  | length 4 | marker 2 | type 1 | flags 1 | key id 4 | group 4 | header crc 4 | body ...
                                                                     behind the body: sealed tag 16
                                                                                    unsealed crc 4

After the last record there are zeros (the file is preallocated) or nothing. A log is a sequence of
such files, its *segments*. A segment begins with a STATE record that repeats the state from older
segments (hard state, snapshot, end of the log), so that the older segments can be deleted.

**Encryption.** With a data key, bodies are AES-GCM ciphertexts. Each file has a key of its own,
derived with a random salt, and the nonce of a record is its offset in the file. A file is only
appended to, and after a restart the log continues in a new file. So no nonce is used twice, and
decryption fails for a record that was moved, repeated or taken from another file. The record's
header is authenticated too. Without a data key, the CRC-32 of header and body takes the place of
the tag.

**Torn or damaged.** All waiting records are written as one *group* and synced once. The groups of a
file are numbered, and the last record of each is flagged. A crash can tear only the group that was
being written, which has not been acknowledged yet: the next group begins only after the previous
group is synced. The group of an invalid record is known from the record before it. If a valid
record of a later group follows, the invalid record had been synced: it is damaged, not torn. A torn
tail is cut off only in the last segment; in any other segment, it is damage.

**Truncation.** A file that is appended to gets its full size before its first record is valid, and
its header states that size. A crash leaves the size as it is. Closing the file shortens it to its
records and a trailer of zeros. So a shorter file that ends in any other way has lost synced data.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Any, NamedTuple, Protocol
from zlib import crc32

import attrs
import msgpack

from pyswarm.errors import DamagedRecords, NewerFormat
from pyswarm.raft.configuration import decode_configuration, encode_configuration
from pyswarm.raft.entry import Entry, EntryKind, HardState, Start, Starts
from pyswarm.raft.snapshot import Snapshot

FORMAT = 1  # the format written; files in a later format raise `NewerFormat`
MARKED_FORMAT = 6
"""The format of a journal that states the storage format of its swarm, which is 6 or later. Its
layout is the same, but the releases that would not look for that statement refuse the file."""
HEADER_BYTES = 256
RECORD_BODY_BYTES_MAX = 1024 * 1024
"""The maximum size in bytes of entries in one record (a larger entry has a record of its own): a
record is decrypted and checked as a whole."""
SEAL_TAG_BYTES = 16
FRAME_BYTES = 64  # an upper bound for the bytes that a record adds to its body
IDENTITY_BYTES_MAX = 64  # cluster and member names in the header; a swarm's ids are 25 characters
SALT_BYTES = 16
KEY_CHECK_BYTES = 16
TRAILER_BYTES = 32
"""The zeros that end a closed file. No record begins with that many zeros, so a file that was cut
between two records does not look closed."""

_MARKER = 0x7253
_MARKER_BYTES = b"Sr"  # the marker as bytes in the file
_HEADER = struct.Struct("<8sHHQQI16s16s64s64sQ")
_RECORD = struct.Struct("<IHBBII")  # the CRC-32 of these 16 bytes follows
_CRC = struct.Struct("<I")
_RECORD_BYTES = _RECORD.size + _CRC.size
_NONCE = struct.Struct("<QI")
_LAST_OF_GROUP = 1
_MSGPACK_UINT32 = b"\xce"


class RecordType(IntEnum):
    """The type of a record."""

    STATE = 1
    HARD_STATE = 2
    ENTRIES = 3
    SNAPSHOT_MARK = 4
    SNAPSHOT_META = 5
    SNAPSHOT_CHUNK = 6
    SNAPSHOT_END = 7
    BLOBS = 8


ENTRIES = RecordType.ENTRIES
"""A module-level alias for the write path: the lookup in the enum class is slower."""


class FileKind(bytes):
    """The magic bytes at the beginning of a file."""

    __slots__ = ()


SEGMENT = FileKind(b"PYSWMLOG")
SNAPSHOT = FileKind(b"PYSWMSNP")
JOURNAL = FileKind(b"PYSWMSTA")


class Seal(Protocol):
    """Authenticated encryption with the key of one file."""

    def encrypt(self, nonce: bytes, data: bytes, associated_data: bytes, /) -> bytes:
        """Return the ciphertext, followed by a tag of 16 bytes."""
        ...

    def decrypt(self, nonce: bytes, data: bytes, associated_data: bytes, /) -> bytes | None:
        """Return the data; None if authentication fails."""
        ...


@attrs.frozen
class FileHeader:
    """The first 256 bytes of a file."""

    kind: FileKind
    sequence: int
    """Segment and journal: a number that grows by one from file to file. Snapshot: its term."""
    first_index: int
    """Segment: the log's next index when the file was created. Snapshot: its index."""
    cluster: bytes
    member: bytes
    key_id: int = 0
    """The id of the data key; 0: the file is not encrypted."""
    salt: bytes = bytes(SALT_BYTES)
    key_check: bytes = attrs.field(default=bytes(KEY_CHECK_BYTES), repr=False)
    """A check value that distinguishes a wrong key from damage."""
    reserved: int = 0
    """The size of the file while it is being appended to. It is 0 in snapshots, and in the files of
    versions that did not record it."""
    format: int = FORMAT

    def encode(self) -> bytes:
        """Encode the header as 256 bytes."""
        assert max(len(self.cluster), len(self.member)) <= IDENTITY_BYTES_MAX
        assert len(self.salt) == SALT_BYTES and len(self.key_check) == KEY_CHECK_BYTES
        fields = _HEADER.pack(
            self.kind,
            self.format,
            0,
            self.sequence,
            self.first_index,
            self.key_id,
            self.salt,
            self.key_check,
            self.cluster,
            self.member,
            self.reserved,
        ).ljust(HEADER_BYTES - _CRC.size, b"\0")
        return fields + _CRC.pack(crc32(fields))

    @property
    def checksum_start(self) -> int:
        """The start value of the record headers' CRCs, so that a record of another file is invalid
        here."""
        return crc32(self.salt + self.sequence.to_bytes(8, "little"))


def decode_header(data: bytes, kind: FileKind, name: str) -> FileHeader:
    """Decode the header of the file called ``name``. Raises ``DamagedRecords`` and
    ``NewerFormat``."""
    head = data[: HEADER_BYTES - _CRC.size]
    newest = MARKED_FORMAT if kind == JOURNAL else FORMAT
    if data[:8] == kind and len(data) >= 10:
        number = int.from_bytes(data[8:10], "little")
        if number > newest:
            raise NewerFormat(
                f"{name} is in format {number}; this version reads up to {newest}",
                hint="start the version of pyswarm that wrote it, or a later one",
                details={"file": name, "format": number},
            )
    is_complete = len(data) >= HEADER_BYTES
    if not is_complete or data[:8] != kind or _CRC.unpack_from(data, len(head))[0] != crc32(head):
        raise damaged(name, 0, "its header has a wrong checksum")
    fields = _HEADER.unpack_from(data)
    _, number, _, sequence, first_index, key_id, salt, key_check, cluster, member, reserved = fields
    if number < FORMAT:
        raise damaged(name, 0, f"it is in format {number}")
    names = (cluster.rstrip(b"\0"), member.rstrip(b"\0"))
    return FileHeader(
        kind, sequence, first_index, *names, key_id, salt, key_check, reserved, number
    )


def damaged(name: str, offset: int, what: str) -> DamagedRecords:
    """Return the error for damage in the file called ``name``."""
    return DamagedRecords(
        f"{name} is damaged at byte {offset}: {what}",
        hint="nothing was changed; if the other managers have a quorum, remove this one from the "
        "swarm and join it again; otherwise restore a backup into a new directory",
        details={"file": name, "offset": offset},
    )


def cut_short(name: str, offset: int) -> DamagedRecords:
    """Return the error for a file whose records after ``offset`` were lost."""
    return damaged(
        name,
        offset,
        "its end is missing or unreadable, as after an interrupted copy or a file system repair",
    )


class Record(NamedTuple):
    """One record, as read from a file."""

    type: int
    body: bytes
    offset: int
    group: int
    last: bool


class Scan(NamedTuple):
    """The content of a file."""

    records: list[Record]
    """The records of complete groups."""
    end: int
    """The offset after the last of them."""
    torn: str
    """A description of the torn write at ``end``, or ""."""


class RecordCodec:
    """Writes and reads the records of one file."""

    __slots__ = ("header", "seal", "start", "tail")

    def __init__(self, header: FileHeader, seal: Seal | None) -> None:
        assert (seal is None) == (header.key_id == 0)
        self.header: FileHeader = header
        self.seal: Seal | None = seal
        self.start: int = header.checksum_start  # the initial value of each record header's CRC
        self.tail: int = _CRC.size if seal is None else SEAL_TAG_BYTES  # the bytes after a body

    def encode_group(
        self, records: Sequence[tuple[int, bytes]], offset: int, group: int, *, last: bool = True
    ) -> bytes:
        """Encode (type, body) pairs, to be written at ``offset`` and synced together.

        With ``last`` False, another call encodes more of the same group.
        """
        assert records and offset >= HEADER_BYTES and group > 0
        parts: list[bytes] = []
        final = len(records) - 1
        for number, (type, body) in enumerate(records):
            flags = _LAST_OF_GROUP if last and number == final else 0
            head = _RECORD.pack(len(body), _MARKER, type, flags, self.header.key_id, group)
            parts.append(head)
            parts.append(_CRC.pack(crc32(head, self.start)))
            if self.seal is None:
                parts.append(body)
                parts.append(_CRC.pack(crc32(body, crc32(head, offset & 0xFFFFFFFF))))
            else:
                parts.append(self.seal.encrypt(_NONCE.pack(offset, 0), body, head))
            offset += _RECORD_BYTES + len(body) + self.tail
        return b"".join(parts)

    def read_head(self, data: bytes, offset: int) -> tuple[int, ...] | None:
        """Return the fields of the record header at ``offset``, or None if that header
        is invalid."""
        if offset + _RECORD_BYTES > len(data):
            return None
        fields = _RECORD.unpack_from(data, offset)
        if fields[1] != _MARKER or fields[4] != self.header.key_id:
            return None
        check = crc32(data[offset : offset + _RECORD.size], self.start)
        return fields if _CRC.unpack_from(data, offset + _RECORD.size)[0] == check else None

    def read(self, data: bytes, offset: int, base: int = 0) -> Record | None:
        """Return the record at ``offset``, or None if no valid record is there. ``data`` is the
        file from byte ``base`` on."""
        fields = self.read_head(data, offset)
        if fields is None:
            return None
        length, _, type, flags, _, group = fields
        head = data[offset : offset + _RECORD.size]
        begin = offset + _RECORD_BYTES
        end, position = begin + length, base + offset
        if end + self.tail > len(data):
            return None
        body: bytes | None
        if self.seal is None:
            body = data[begin:end]
            check = crc32(body, crc32(head, position & 0xFFFFFFFF))
            if _CRC.unpack_from(data, end)[0] != check:
                return None
        else:
            sealed = data[begin : end + self.tail]
            body = self.seal.decrypt(_NONCE.pack(position, 0), sealed, head)
            if body is None:
                return None
        return Record(type, body, position, group, bool(flags & _LAST_OF_GROUP))

    def after(self, record: Record) -> int:
        """Return the offset after ``record``."""
        return record.offset + _RECORD_BYTES + len(record.body) + self.tail

    def scan(self, data: bytes, name: str) -> Scan:
        """Read all records of a file (``data`` is the whole file, header included).

        Raises ``DamagedRecords`` if a record that had been synced is invalid.
        """
        records: list[Record] = []
        offset = end = HEADER_BYTES
        group = kept_count = 0  # ``kept_count`` is the number of records before ``end``
        complete = True
        while (record := self.read(data, offset)) is not None:
            expected = group + 1 if complete else group
            if record.group != expected:
                raise damaged(name, offset, f"group {record.group} in place of {expected}")
            records.append(record)
            group, complete = record.group, record.last
            offset = self.after(record)
            if complete:
                end, kept_count = offset, len(records)
        lost_group = group + 1 if complete else group
        blank = is_blank(data, offset)
        if not blank and self.has_later_group(data, offset, lost_group):
            raise damaged(name, offset, "a record has a wrong checksum, but later ones are valid")
        del records[kept_count:]
        return Scan(records, end, "" if blank and complete else "an incomplete group of records")

    def check_length(self, data: bytes, scan: Scan, name: str) -> None:
        """Raise ``DamagedRecords`` if the file was truncated and has lost synced records."""
        if len(data) >= self.header.reserved:
            return
        closed_at = scan.end + TRAILER_BYTES
        has_trailer = data[scan.end : closed_at] == bytes(TRAILER_BYTES)
        # Extra zeros after the trailer mean that records were overwritten with zeros.
        if not has_trailer or (len(data) > closed_at and not scan.torn):
            raise cut_short(name, scan.end)

    def has_later_group(self, data: bytes, offset: int, group: int) -> bool:
        """Return True if a valid record of a group after ``group`` follows ``offset``, or its
        header is at ``offset`` itself."""
        if (head := self.read_head(data, offset)) is not None and head[5] > group:
            return True
        position = data.find(_MARKER_BYTES, offset + 4)
        while position >= 0:
            record = self.read(data, position - 4)
            if record is not None and record.group > group:
                return True
            position = data.find(_MARKER_BYTES, position + 1)
        return False


def is_blank(data: bytes, offset: int) -> bool:
    """Return True if there are only zeros from ``offset`` on."""
    if data[offset : offset + _RECORD_BYTES].strip(b"\0"):
        return False
    return not data[offset:].strip(b"\0")


# -- bodies


class LogState(NamedTuple):
    """The STATE record at the beginning of a segment, which makes earlier segments unnecessary."""

    hard_state: HardState
    snapshot_index: int
    snapshot_term: int
    last_index: int
    last_term: int


class SnapshotMark(NamedTuple):
    """The log record that states that a snapshot was saved. With ``keeps_log`` the entries after it
    stay; otherwise the log is empty."""

    snapshot_index: int
    snapshot_term: int
    keeps_log: bool


def encode_hard_state(state: HardState) -> tuple[int, bytes]:
    """Encode a HARD_STATE record."""
    return RecordType.HARD_STATE, msgpack.packb(_form_of(state))


def decode_hard_state(body: bytes) -> HardState:
    """Decode the body of a HARD_STATE record."""
    return _hard_state(*msgpack.unpackb(body, use_list=False))


def _form_of(state: HardState) -> tuple[Any, ...]:
    """Return the values to encode. If no start was counted, the restart counters are omitted, as in
    versions that do not count starts."""
    plain, starts = (state.term, state.vote, state.epoch), state.starts
    if starts.announced or starts.refusal:
        return (*plain, (starts.own, starts.known, starts.announced, starts.refusal))
    return (*plain, (starts.own, starts.known)) if starts != Starts() else plain


def _hard_state(term: int, vote: int | None, epoch: int, starts: Any = (0, ())) -> HardState:
    return HardState(term, vote, epoch, _starts(*starts))


def _starts(own: int, known: Any, announced: Any = (), refusal: str = "") -> Starts:
    return Starts(own, tuple(map(Start._make, known)), tuple(map(Start._make, announced)), refusal)


def encode_entries(entries: Sequence[Entry]) -> list[tuple[int, bytes]]:
    """Encode entries as ENTRIES records of up to ``RECORD_BODY_BYTES_MAX`` bytes (but at least one
    entry)."""
    body = msgpack.packb(entries)
    if len(body) <= RECORD_BODY_BYTES_MAX:
        return [(ENTRIES, body)]
    runs: list[list[Entry]] = [[]]
    bytes_left = RECORD_BODY_BYTES_MAX
    for entry in entries:
        bytes_left -= len(entry.data)
        if bytes_left < 0 and runs[-1]:
            runs.append([])
            bytes_left = RECORD_BODY_BYTES_MAX - len(entry.data)
        runs[-1].append(entry)
    return [(ENTRIES, msgpack.packb(run)) for run in runs]


def encode_mark(mark: SnapshotMark) -> tuple[int, bytes]:
    """Encode a SNAPSHOT_MARK record."""
    return RecordType.SNAPSHOT_MARK, msgpack.packb(mark)


def encode_state(state: LogState) -> tuple[int, bytes]:
    """Encode a STATE record."""
    return RecordType.STATE, msgpack.packb((_form_of(state.hard_state), *state[1:]))


def decode_log_record(
    record: Record, name: str
) -> LogState | HardState | SnapshotMark | list[Entry]:
    """Decode a record of a segment. Raises ``DamagedRecords``."""
    try:
        form: Any = msgpack.unpackb(record.body, use_list=False)
        if record.type == RecordType.ENTRIES:
            kinds = _KINDS
            return [Entry(index, term, kinds[kind], data) for index, term, kind, data in form]
        if record.type == RecordType.HARD_STATE:
            return _hard_state(*form)
        if record.type == RecordType.SNAPSHOT_MARK:
            return SnapshotMark(*form)
        if record.type == RecordType.STATE:
            return LogState(_hard_state(*form[0]), *form[1:])
    except (ValueError, TypeError, IndexError, KeyError, msgpack.UnpackException) as error:
        raise damaged(name, record.offset, "a record is malformed") from error
    raise damaged(name, record.offset, f"a record of unknown type {record.type}")


_KINDS = tuple(EntryKind)
assert [int(kind) for kind in _KINDS] == list(range(len(_KINDS)))


def snapshot_meta(snapshot: Snapshot, count: int) -> tuple[int, bytes]:
    """Encode the first record of a snapshot's file. Its size does not depend on ``count``, the
    number of chunks, so that a writer can leave space for it."""
    pack, configuration = msgpack.packb, encode_configuration(snapshot.configuration)
    fixed_count = _MSGPACK_UINT32 + count.to_bytes(4, "big")
    fields = pack(snapshot.index), pack(snapshot.term), fixed_count, pack(configuration)
    return RecordType.SNAPSHOT_META, msgpack.Packer().pack_array_header(4) + b"".join(fields)


def snapshot_end(count: int, checksum: int) -> tuple[int, bytes]:
    """Encode the last record of a snapshot's file. ``checksum`` is the CRC-32 of all chunks."""
    return RecordType.SNAPSHOT_END, msgpack.packb((count, checksum))


def verify_snapshot(records: Iterable[Record], name: str) -> Snapshot:
    """Check the records of a snapshot's file, one at a time, and return the snapshot without its
    chunks. Raises ``DamagedRecords``."""
    count = checksum = 0
    rows = iter(records)
    first, last = next(rows, None), next(rows, None)
    while last is not None and last.type == RecordType.SNAPSHOT_CHUNK:
        count, checksum = count + 1, crc32(last.body, checksum)
        last = next(rows, None)
    if first is None or last is None or next(rows, None) is not None:
        raise damaged(name, HEADER_BYTES, "it is incomplete")
    try:
        index, term, stated_count, configuration = msgpack.unpackb(first.body, use_list=False)
        end = msgpack.unpackb(last.body, use_list=False)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise damaged(name, HEADER_BYTES, "it is incomplete") from error
    has_both_ends = (first.type, last.type) == (RecordType.SNAPSHOT_META, RecordType.SNAPSHOT_END)
    if not has_both_ends or stated_count != count or end != (count, checksum):
        raise damaged(name, HEADER_BYTES, "it is incomplete")
    return Snapshot(index, term, decode_configuration(configuration))


def decode_snapshot(records: Iterable[Record], name: str) -> Snapshot:
    """Decode the records of a snapshot's file. Raises ``DamagedRecords``."""
    rows = list(records)
    head = verify_snapshot(rows, name)
    return attrs.evolve(head, chunks=tuple(record.body for record in rows[1:-1]))

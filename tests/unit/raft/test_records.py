"""The on-disk record format, tested in memory."""

from __future__ import annotations

from contextlib import nullcontext
from zlib import crc32

import attrs
import msgpack
import pytest
from hypothesis import given, settings, strategies as st

from pyswarm.errors import DamagedRecords, NewerFormat
from pyswarm.raft import Configuration, Entry, EntryKind, HardState, Member, Snapshot, Start, Starts
from pyswarm.raft.records import (
    HEADER_BYTES,
    JOURNAL,
    MARKED_FORMAT,
    RECORD_BODY_BYTES_MAX,
    SEGMENT,
    SNAPSHOT,
    TRAILER_BYTES,
    FileHeader,
    LogState,
    Record,
    RecordCodec,
    RecordType,
    SnapshotMark,
    decode_hard_state,
    decode_header,
    decode_log_record,
    decode_snapshot,
    encode_entries,
    encode_hard_state,
    encode_mark,
    encode_state,
    snapshot_end,
    snapshot_meta,
)

HEADER = FileHeader(SEGMENT, 7, 41, b"swarm", b"node", salt=b"s" * 16)


class XorSeal:
    """A fake cipher whose tag covers the nonce and the header, to check what the codec passes."""

    def encrypt(self, nonce: bytes, data: bytes, associated: bytes) -> bytes:
        return bytes(byte ^ 0xA5 for byte in data) + self.tag(nonce, data, associated)

    def decrypt(self, nonce: bytes, data: bytes, associated: bytes) -> bytes | None:
        plain = bytes(byte ^ 0xA5 for byte in data[:-16])
        return plain if data[-16:] == self.tag(nonce, plain, associated) else None

    def tag(self, nonce: bytes, data: bytes, associated: bytes) -> bytes:
        import hashlib

        return hashlib.sha256(nonce + associated + data).digest()[:16]


def codec(sealed: bool = False) -> RecordCodec:
    if sealed:
        header = FileHeader(SEGMENT, 7, 41, b"swarm", b"node", key_id=3, salt=b"s" * 16)
        return RecordCodec(header, XorSeal())
    return RecordCodec(HEADER, None)


def file_of(made: RecordCodec, *groups: list[tuple[int, bytes]]) -> bytes:
    data = made.header.encode()
    for number, group in enumerate(groups, 1):
        data += made.encode_group(group, len(data), number)
    return data


def test_header_round_trips() -> None:
    data = HEADER.encode()
    assert len(data) == HEADER_BYTES
    assert decode_header(data, SEGMENT, "f") == HEADER


def test_damaged_or_newer_header_is_rejected() -> None:
    data = HEADER.encode()
    for place in (0, 12, 20, 60, 100, 150, 255):
        bad = data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]
        with pytest.raises(DamagedRecords, match="f is damaged at byte 0"):
            decode_header(bad, SEGMENT, "f")
    with pytest.raises(DamagedRecords):
        decode_header(data, SNAPSHOT, "f")
    with pytest.raises(DamagedRecords):
        decode_header(data[:200], SEGMENT, "f")
    with pytest.raises(NewerFormat, match="f is in format 9; this version reads up to 1"):
        decode_header(data[:8] + b"\x09\x00" + data[10:], SEGMENT, "f")


@given(
    groups=st.lists(
        st.lists(st.tuples(st.integers(1, 8), st.binary(max_size=60)), min_size=1, max_size=4),
        max_size=5,
    ),
    sealed=st.booleans(),
    blank=st.integers(0, 100),
)
@settings(max_examples=60)
def test_record_groups_round_trip(groups, sealed, blank) -> None:
    made = codec(sealed)
    data = file_of(made, *groups)
    scan = made.scan(data + bytes(blank), "f")
    written = [pair for group in groups for pair in group]
    assert [(record.type, record.body) for record in scan.records] == written
    assert (scan.end, scan.torn) == (len(data), "")


@given(cut=st.integers(0, 400), sealed=st.booleans(), tail=st.binary(max_size=30))
@settings(max_examples=150)
def test_truncation_at_any_byte_leaves_whole_groups(cut, sealed, tail) -> None:
    made = codec(sealed)
    groups = [[(1, b"a" * 20), (2, b"b")], [(2, b"c" * 30)], [(3, b"d"), (3, b"e" * 9), (3, b"")]]
    ends = [len(file_of(made, *groups[:count])) for count in range(4)]
    data = file_of(made, *groups)
    size = max(HEADER_BYTES, min(len(data), HEADER_BYTES + cut))
    scan = made.scan(data[:size] + tail, "f")
    count = max(count for count in range(4) if ends[count] <= size)
    assert scan.end == ends[count]
    assert [record.body for record in scan.records] == [b for g in groups[:count] for _, b in g]


def test_record_from_another_file_is_not_accepted() -> None:
    ours = codec()
    theirs = RecordCodec(FileHeader(SEGMENT, 8, 41, b"swarm", b"node", salt=b"t" * 16), None)
    data = file_of(ours, [(1, b"x")])
    stray = theirs.encode_group([(1, b"y")], len(data), 2)
    scan = ours.scan(data + stray, "f")
    assert [record.body for record in scan.records] == [b"x"] and scan.torn


def test_command_data_resembling_a_record_is_not_read_as_one() -> None:
    """User data may contain what looks like a later record.

    Its checksum is invalid at that offset, so a torn tail that contains it is still a torn tail.
    """
    made = codec()
    begin = file_of(made, [(1, b"x")])
    fake = made.encode_group([(1, b"y")], HEADER_BYTES, 99)
    torn = made.encode_group([(2, b"...." + fake + b"....")], len(begin), 2)[:-6]
    scan = made.scan(begin + torn, "f")
    assert scan.end == len(begin) and scan.torn


def read_back(pair: tuple[int, bytes]):
    return decode_log_record(Record(*pair, 256, 1, True), "f")


def test_record_bodies_round_trip() -> None:
    state = HardState(5, None, 77)
    assert read_back(encode_hard_state(state)) == state
    assert read_back(encode_hard_state(HardState(5, 3))) == HardState(5, 3, 0)
    mark = SnapshotMark(9, 4, True)
    assert read_back(encode_mark(mark)) == mark
    whole = LogState(state, 9, 4, 12, 5)
    assert read_back(encode_state(whole)) == whole
    log = [Entry(1, 1, EntryKind.NOOP, b""), Entry(2, 1, EntryKind.NORMAL, b"\xff" * 9)]
    (pair,) = encode_entries(log)
    assert read_back(pair) == log and isinstance(read_back(pair)[0].kind, EntryKind)
    for type, body in ((2, b"\xc1"), (3, b"\x01"), (3, b"\x91\x94\x01\x01\x09\xa0"), (99, b"\xc0")):
        with pytest.raises(DamagedRecords):
            read_back((type, body))


def test_entries_are_gathered_up_to_a_size() -> None:
    half = RECORD_BODY_BYTES_MAX // 2
    sizes = [half, half, 1, 3 * half, 10, 10]
    log = [Entry(i, 1, EntryKind.NORMAL, bytes(size)) for i, size in enumerate(sizes, 1)]
    runs = [read_back(pair) for pair in encode_entries(log)]
    assert [len(run) for run in runs] == [2, 1, 1, 2]
    assert [entry for run in runs for entry in run] == log


def snapshot_records(snapshot: Snapshot) -> list[tuple[int, bytes]]:
    count, checksum = len(snapshot.chunks), crc32(b"".join(snapshot.chunks))
    chunks = [(RecordType.SNAPSHOT_CHUNK, chunk) for chunk in snapshot.chunks]
    return [snapshot_meta(snapshot, count), *chunks, snapshot_end(count, checksum)]


def test_snapshot_round_trips_and_damage_is_detected() -> None:
    members = Configuration((Member(1, context=b"a"), Member(4, False)), 5, 2)
    snapshot = Snapshot(10, 3, members, (b"one", b"two" * 100))
    records = [Record(type, body, 256, 1, False) for type, body in snapshot_records(snapshot)]
    assert decode_snapshot(records, "f") == snapshot
    empty = Snapshot(1, 1, Configuration())
    assert (
        decode_snapshot([Record(*p, 256, 1, False) for p in snapshot_records(empty)], "f") == empty
    )
    swapped = [records[0], records[2], records[1], records[3]]
    changed = [*records[:2], records[2]._replace(body=b"twx" * 100), records[3]]
    for bad in (
        [],
        records[:-1],
        records[1:],
        records[:1],
        swapped,
        changed,
        [*records, records[1]],
    ):
        with pytest.raises(DamagedRecords):
            decode_snapshot(bad, "f")
    assert records[0].type == RecordType.SNAPSHOT_META


def test_a_snapshot_with_a_record_of_another_type_is_damaged() -> None:
    pairs = snapshot_records(Snapshot(1, 1, Configuration(), (b"one",)))
    first, middle, last = (Record(*pair, 256, 1, False) for pair in pairs)
    with pytest.raises(DamagedRecords):
        decode_snapshot([first, middle._replace(type=RecordType.ENTRIES), last], "f")


def test_a_record_of_an_unknown_type_is_not_read_as_a_known_one() -> None:
    _, body = encode_state(LogState(HardState(), 0, 0, 0, 0))
    with pytest.raises(DamagedRecords):
        read_back((99, body))


def test_a_large_first_entry_has_a_record_of_its_own() -> None:
    log = [Entry(1, 1, EntryKind.NORMAL, bytes(RECORD_BODY_BYTES_MAX + 1))]
    assert [read_back(pair) for pair in encode_entries(log)] == [log]


@pytest.mark.parametrize(
    ("starts", "stored"),
    [
        (Starts(), []),
        (Starts(2, (Start(3, 4, 5),)), [[2, [[3, 4, 5]]]]),
        (Starts(2, announced=(Start(3, 4, 5),)), [[2, [], [[3, 4, 5]], ""]]),
        (Starts(refusal="outdated"), [[0, [], [], "outdated"]]),
    ],
)
def test_restart_counters_are_stored_in_the_oldest_form_that_holds_them(starts, stored) -> None:
    state = HardState(5, 3, 7, starts)
    _, body = pair = encode_hard_state(state)
    assert msgpack.unpackb(body) == [5, 3, 7, *stored]
    assert read_back(pair) == decode_hard_state(body) == state


@pytest.mark.parametrize(
    ("written", "format", "read", "error"),
    [
        (JOURNAL, MARKED_FORMAT, JOURNAL, None),
        (JOURNAL, MARKED_FORMAT + 1, JOURNAL, NewerFormat),
        (SEGMENT, MARKED_FORMAT, SEGMENT, NewerFormat),
        (JOURNAL, MARKED_FORMAT, SEGMENT, DamagedRecords),
        (SEGMENT, 0, SEGMENT, DamagedRecords),
    ],
)
def test_each_kind_of_file_has_its_own_formats(written, format, read, error) -> None:
    header = attrs.evolve(HEADER, kind=written, format=format)
    with pytest.raises(error) if error else nullcontext():
        assert decode_header(header.encode(), read, "f") == header


TWO_RECORDS = [(1, b"a"), (1, b"b")]


def with_wrong_byte(data: bytes, place: int) -> bytes:
    return data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]


@pytest.mark.parametrize("sealed", [False, True])
def test_a_wrong_byte_before_the_last_group_is_damage(sealed) -> None:
    made = codec(sealed)
    data, synced = file_of(made, TWO_RECORDS, TWO_RECORDS), len(file_of(made, TWO_RECORDS))
    for place in range(HEADER_BYTES, synced):
        with pytest.raises(DamagedRecords):
            made.scan(with_wrong_byte(data, place), "f")


@pytest.mark.parametrize("sealed", [False, True])
def test_a_wrong_byte_in_the_last_group_is_a_torn_write(sealed) -> None:
    made = codec(sealed)
    data, synced = file_of(made, TWO_RECORDS, TWO_RECORDS), len(file_of(made, TWO_RECORDS))
    for place in range(synced, len(data)):
        scan = made.scan(with_wrong_byte(data, place), "f")
        assert scan.torn
        assert scan.end == synced


@pytest.mark.parametrize("length", [None, 20], ids=["whole record", "only its header"])
def test_a_missing_group_is_damage(length) -> None:
    made = codec()
    data = file_of(made, [(1, b"a")])
    with pytest.raises(DamagedRecords):
        made.scan(data + made.encode_group([(1, b"c")], len(data), 3)[:length], "f")


def test_a_group_that_is_written_in_parts_counts_only_with_its_last_part() -> None:
    made = codec()
    data = file_of(made) + made.encode_group([(1, b"a")], HEADER_BYTES, 1, last=False)
    scan = made.scan(data, "f")
    assert scan.records == [] and scan.torn
    data += made.encode_group([(1, b"b")], len(data), 1)
    assert [record.body for record in made.scan(data, "f").records] == [b"a", b"b"]


ENDINGS = {
    "an open file of its full size": (bytes(100), True),
    "a closed file": (bytes(TRAILER_BYTES), True),
    "a closed file with other data after it": (bytes(TRAILER_BYTES) + b"?", True),
    "a cut between two records": (b"", False),
    "a cut within a record": (b"?" * 40, False),
    "records that have become zeros": (bytes(TRAILER_BYTES + 1), False),
}


@pytest.mark.parametrize(("ending", "is_whole"), ENDINGS.values(), ids=ENDINGS)
def test_a_short_file_must_end_as_a_closed_one_does(ending, is_whole) -> None:
    group = [(1, b"a")]
    made = RecordCodec(attrs.evolve(HEADER, reserved=len(file_of(codec(), group)) + 100), None)
    data = file_of(made, group) + ending
    with nullcontext() if is_whole else pytest.raises(DamagedRecords):
        made.check_length(data, made.scan(data, "f"), "f")

"""A torn tail is truncated and reported. Other damage raises an error and changes nothing."""

from __future__ import annotations

import hashlib
from pathlib import Path

import attrs
import pytest
from storage_helpers import Log, batch, entries, entry, snapshot

from pyswarm.raft import HardState
from pyswarm.raft.records import (
    HEADER_BYTES,
    SEGMENT,
    TRAILER_BYTES,
    LogState,
    RecordCodec,
    decode_header,
    encode_entries,
    encode_state,
)
from pyswarm.storage import (
    DamagedRecords,
    Identity,
    MissingFile,
    NewerFormat,
    OtherNode,
    WriteFailed,
    WrongDataKey,
)
from pyswarm.storage.files import encode_small_file
from pyswarm.storage.wal import MANIFEST_MAGIC


@pytest.fixture(params=[True, False], ids=["sealed", "unsealed"])
def sealed(request) -> bool:
    return request.param


def fingerprint(root: Path) -> dict[str, str]:
    return {
        str(path.relative_to(root)): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in sorted(root.rglob("*"))
        if path.is_file()
    }


def stops(root: Path, error: type[Exception], **options) -> Exception:
    before = fingerprint(root)
    with pytest.raises(error) as caught:
        Log(root, **options)
    assert fingerprint(root) == before
    return caught.value


def three_groups(root: Path, sealed: bool) -> tuple[Path, list[int]]:
    """A log of three groups in one segment; where each group ends."""
    log = Log(root, sealed=sealed)
    ends = []
    for number in range(3):
        first = number * 3 + 1
        log.put(batch(*entries(first, first + 1)), batch(entry(first + 2), term=number + 1))
        ends.append(log.storage._wal.offset)
    log.close()
    return next((root / "raft").glob("*.wal")), ends


def as_crashed(data: bytes) -> bytes:
    """Return a segment as a crash leaves it: with all of its reserved space."""
    data = bytes(data)
    return data.ljust(decode_header(data, SEGMENT, "").reserved, b"\0")


@pytest.mark.parametrize("crashed", [False, True], ids=["closed", "crashed"])
def test_a_segment_that_was_cut_short_is_refused(tmp_path, sealed, crashed) -> None:
    path, ends = three_groups(tmp_path, sealed)
    whole = as_crashed(path.read_bytes()) if crashed else path.read_bytes()
    for size in (*range(0, ends[2], 7), *ends, *(end + TRAILER_BYTES for end in ends[:2])):
        path.write_bytes(whole[:size])
        stops(tmp_path, DamagedRecords, sealed=sealed)


def test_a_closed_segment_whose_end_became_zeros_is_refused(tmp_path, sealed) -> None:
    path, ends = three_groups(tmp_path, sealed)
    whole = path.read_bytes()
    for size in (ends[0], ends[1], ends[2] - 5):
        path.write_bytes(whole[:size].ljust(len(whole), b"\0"))
        assert "its end is missing" in str(stops(tmp_path, DamagedRecords, sealed=sealed))


def test_a_group_larger_than_a_segment_cannot_be_cut_unnoticed(tmp_path, sealed) -> None:
    log = Log(tmp_path, sealed=sealed, segment_bytes=1024)
    log.put(batch(entry(1, 1, b"x" * 5000), term=1))
    log.close()
    path = next((tmp_path / "raft").glob("*.wal"))
    path.write_bytes(path.read_bytes()[:3000])
    stops(tmp_path, DamagedRecords, sealed=sealed, segment_bytes=1024)


def test_older_version_segment_may_end_mid_record_only_if_zero_padded(tmp_path, sealed) -> None:
    path, ends = three_groups(tmp_path, sealed)
    whole = path.read_bytes()
    header = attrs.evolve(decode_header(whole, SEGMENT, ""), reserved=0)
    older = header.encode() + whole[HEADER_BYTES : ends[2]]
    path.write_bytes(older)
    assert Log(tmp_path, sealed=sealed).recovered.entries == entries(1, 9)
    path.write_bytes(older[: ends[1] + 40].ljust(64 * 1024, b"\0"))
    assert Log(tmp_path, sealed=sealed).recovered.entries == entries(1, 6)
    path.write_bytes(older[: ends[1] + 40])
    stops(tmp_path, DamagedRecords, sealed=sealed)


def test_every_cut_of_the_last_group_is_a_torn_tail(tmp_path, sealed) -> None:
    path, ends = three_groups(tmp_path, sealed)
    whole = path.read_bytes()
    for size in range(ends[1] + 1, ends[2]):
        path.write_bytes(as_crashed(whole[:size]))
        before = fingerprint(tmp_path)
        log = Log(tmp_path, sealed=sealed)
        assert log.recovered.entries == entries(1, 6), size
        assert len(log.recovered.notes) == 1 and path.name in log.recovered.notes[0]
        log.close()
        assert fingerprint(tmp_path) == before, "reading changes nothing"


def test_the_log_goes_on_after_a_torn_tail(tmp_path, sealed) -> None:
    path, ends = three_groups(tmp_path, sealed)
    path.write_bytes(as_crashed(path.read_bytes()[: ends[2] - 5]))
    log = Log(tmp_path, sealed=sealed)
    log.put(batch(*entries(7, 8, 9), term=9))
    log.close()
    assert path.stat().st_size == ends[1] + TRAILER_BYTES
    log = Log(tmp_path, sealed=sealed)
    assert log.recovered.entries == entries(1, 6) + entries(7, 8, 9)
    assert log.recovered.notes == ()
    log.close()


def test_the_unused_space_of_every_crashed_run_is_freed(tmp_path, sealed) -> None:
    three_groups(tmp_path, sealed)
    for index in 10, 11:
        closed = {path: path.read_bytes() for path in (tmp_path / "raft").glob("*.wal")}
        for path, data in closed.items():
            path.write_bytes(as_crashed(data))
        log = Log(tmp_path, sealed=sealed)
        assert log.recovered.notes == ()
        log.put(batch(entry(index)))
        log.close()
        assert {path: path.read_bytes() for path in closed} == closed


@pytest.mark.long
def test_a_flipped_bit_in_an_earlier_group_is_damage(tmp_path, sealed) -> None:
    path, ends = three_groups(tmp_path, sealed)
    whole = path.read_bytes()
    for place in (*range(300), *range(300, ends[1], 3)):
        flipped = bytearray(whole)
        flipped[place] ^= 0x10
        path.write_bytes(flipped)
        stops(tmp_path, (DamagedRecords, NewerFormat, WrongDataKey), sealed=sealed)


def test_a_flipped_bit_in_the_last_group_never_brings_other_entries(tmp_path, sealed) -> None:
    path, ends = three_groups(tmp_path, sealed)
    whole = path.read_bytes()
    for place in range(ends[1], ends[2]):
        flipped = bytearray(whole)
        flipped[place] ^= 0x01
        path.write_bytes(flipped)
        stops(tmp_path, DamagedRecords, sealed=sealed)
        path.write_bytes(as_crashed(flipped))
        log = Log(tmp_path, sealed=sealed)
        assert log.recovered.entries == entries(1, 6), place
        log.close()


def test_damage_in_an_earlier_segment_names_the_file(tmp_path, sealed) -> None:
    for life in range(3):
        log = Log(tmp_path, sealed=sealed)
        log.put(batch(entry(life + 1), term=life + 1))
        log.close()
    first = min((tmp_path / "raft").glob("*.wal"))
    whole = first.read_bytes()
    first.write_bytes(whole[:-3])
    error = stops(tmp_path, DamagedRecords, sealed=sealed)
    assert first.name in str(error)
    first.write_bytes(whole + b"rubbish")
    stops(tmp_path, DamagedRecords, sealed=sealed)


def test_records_moved_within_a_file_are_detected(tmp_path, sealed) -> None:
    path, ends = three_groups(tmp_path, sealed)
    whole = path.read_bytes()
    path.write_bytes(whole[: ends[0]] + whole[ends[1] :])
    stops(tmp_path, DamagedRecords, sealed=sealed)


@pytest.mark.parametrize("which", ["first", "middle", "last", "manifest"])
def test_missing_file_is_reported(tmp_path, sealed, which) -> None:
    for life in range(3):
        log = Log(tmp_path, sealed=sealed)
        log.put(batch(entry(life + 1), term=life + 1))
        log.close()
    segments = sorted((tmp_path / "raft").glob("*.wal"))
    paths = dict(zip(("first", "middle", "last"), segments, strict=True))
    path = paths.get(which, tmp_path / "raft" / "manifest")
    path.unlink()
    error = stops(tmp_path, MissingFile, sealed=sealed)
    assert str(error) == f"{path.name} is missing"


def test_missing_or_damaged_snapshots_are_reported(tmp_path, sealed) -> None:
    log = Log(tmp_path, sealed=sealed)
    log.put(batch(*entries(1, 5), term=1), batch(snap=snapshot(3, 1, (b"a" * 100, b"b" * 100))))
    log.close()
    path = next((tmp_path / "raft").glob("*.snap"))
    whole = path.read_bytes()
    for place in range(0, len(whole), 7):
        path.write_bytes(whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :])
        stops(tmp_path, (DamagedRecords, NewerFormat, WrongDataKey), sealed=sealed)
        path.write_bytes(whole[:place])
        stops(tmp_path, DamagedRecords, sealed=sealed)
    path.unlink()
    stops(tmp_path, MissingFile, sealed=sealed)


def test_log_of_another_node_or_swarm_is_rejected(tmp_path, sealed) -> None:
    three_groups(tmp_path, sealed)
    for identity in (Identity("swarm1", "node2"), Identity("swarm2", "node1")):
        error = stops(tmp_path, OtherNode, sealed=sealed, identity=identity)
        assert "node node1 of swarm swarm1" in str(error)


def test_segment_of_another_node_is_rejected(tmp_path, sealed) -> None:
    three_groups(tmp_path / "a", sealed)
    log = Log(tmp_path / "b", sealed=sealed, identity=Identity("swarm1", "node2"))
    log.put(batch(entry(1), term=1))
    log.close()
    name = "0000000000000001.wal"
    (tmp_path / "a/raft" / name).write_bytes((tmp_path / "b/raft" / name).read_bytes())
    stops(tmp_path / "a", OtherNode, sealed=sealed)


def test_newer_format_is_rejected(tmp_path, sealed) -> None:
    path, _ = three_groups(tmp_path, sealed)
    for file in (path, tmp_path / "raft" / "manifest"):
        whole = file.read_bytes()
        file.write_bytes(whole[:8] + b"\x02\x00" + whole[10:])
        error = stops(tmp_path, NewerFormat, sealed=sealed)
        assert "is in format 2; this version reads up to 1" in str(error)
        file.write_bytes(whole)


def test_keys_of_another_directory_are_rejected(tmp_path) -> None:
    three_groups(tmp_path / "a", True)
    Log(tmp_path / "b", seed=2).close()
    (tmp_path / "a/keys").write_bytes((tmp_path / "b/keys").read_bytes())
    error = stops(tmp_path / "a", WrongDataKey)
    assert "data key 1" in str(error)


def test_encrypted_log_without_a_key_ring_is_rejected(tmp_path) -> None:
    three_groups(tmp_path, True)
    stops(tmp_path, WrongDataKey, sealed=False)


def test_incomplete_segment_is_removed(tmp_path, sealed) -> None:
    path, _ = three_groups(tmp_path, sealed)
    stray = path.with_name("0000000000000002.wal")
    stray.write_bytes(b"half a header")
    log = Log(tmp_path, sealed=sealed)
    assert log.recovered.entries == entries(1, 9)
    assert stray.exists() and stray.name in log.recovered.notes[0]
    log.put(batch(entry(10)))
    log.close()
    assert Log(tmp_path, sealed=sealed).recovered.entries == entries(1, 10)


def state(last: int = 0):
    return encode_state(LogState(HardState(), 0, 0, last, 1))


def forge(root: Path, *segments) -> list[Path]:
    """Write segments whose checksums are right, whatever their records mean."""
    log = Log(root, sealed=False)
    for _ in segments:
        log.storage.roll()
    log.close()
    for path, records in zip(paths := sorted(root.glob("raft/*.wal")), segments, strict=True):
        header = decode_header(path.read_bytes(), SEGMENT, "")
        group = RecordCodec(header, None).encode_group(records, HEADER_BYTES, 1) if records else b""
        path.write_bytes(header.encode() + group + bytes(TRAILER_BYTES))
    return paths


FIRST, SECOND = (encode_entries([entry(index)])[0] for index in (1, 2))


@pytest.mark.parametrize(
    "segments",
    [
        [[]],
        [[FIRST]],
        [[state(), state()]],
        [[state(), SECOND]],
        [[state(1), SECOND]],
        [[state(), FIRST], [state(2)]],
    ],
    ids=["empty", "no state", "two states", "gap", "no snapshot", "gap between segments"],
)
def test_valid_records_that_do_not_form_a_log_are_rejected(tmp_path, segments) -> None:
    forge(tmp_path, *segments)
    stops(tmp_path, DamagedRecords, sealed=False)


def test_a_copy_of_a_segment_cannot_stand_in_for_the_next(tmp_path) -> None:
    first, second = forge(tmp_path, [state(), FIRST], [state(1), SECOND])
    second.write_bytes(first.read_bytes())
    stops(tmp_path, DamagedRecords, sealed=False)


def test_the_next_segment_says_where_the_log_really_ended(tmp_path) -> None:
    first, _ = forge(tmp_path, [state(), FIRST, SECOND], [state(1)])
    records = first.read_bytes()[:-TRAILER_BYTES]
    first.write_bytes(records)  # there was no trailer before format 3
    assert Log(tmp_path, sealed=False).recovered.entries == (entry(1),)
    for damaged in (records + bytes(99), as_crashed(records + b"torn" * 20)):
        first.write_bytes(damaged)
        stops(tmp_path, DamagedRecords, sealed=False)


def test_trimming_frees_the_space_of_a_crashed_run_without_a_write(tmp_path) -> None:
    path, ends = three_groups(tmp_path, True)
    path.write_bytes(as_crashed(path.read_bytes()))
    log = Log(tmp_path)
    log.storage.trim()
    log.close()
    assert path.stat().st_size == ends[2] + TRAILER_BYTES


def test_the_manifest_of_another_node_is_rejected(tmp_path) -> None:
    forge(tmp_path, [state(), FIRST])
    (tmp_path / "raft/manifest").write_bytes(
        encode_small_file(MANIFEST_MAGIC, 1, ("swarm1", "other", 1, 0))
    )
    stops(tmp_path, OtherNode, sealed=False)


def test_the_log_continues_from_where_it_really_ended(tmp_path) -> None:
    forge(tmp_path, [state(), FIRST, SECOND], [state(1)])
    assert isinstance(Log(tmp_path, sealed=False).write(batch(entry(3))), WriteFailed)


def test_a_torn_write_that_fills_the_segment_is_cut_off(tmp_path) -> None:
    (path,) = forge(tmp_path, [state(), FIRST])
    records = path.read_bytes()[:-TRAILER_BYTES]
    header = attrs.evolve(
        decode_header(records, SEGMENT, ""), reserved=len(records) + TRAILER_BYTES
    )
    path.write_bytes(header.encode() + records[HEADER_BYTES:] + b"x" * TRAILER_BYTES)
    log = Log(tmp_path, sealed=False)
    log.put(batch(entry(2)))
    log.close()
    assert Log(tmp_path, sealed=False).recovered.entries == entries(1, 2)


def torn_by_an_older_version(directory, tail):
    """Write a segment that states no size and ends with ``tail``, and return its size."""
    (path,) = forge(directory, [state(), FIRST])
    data = path.read_bytes()[:-TRAILER_BYTES] + tail
    header = attrs.evolve(decode_header(data, SEGMENT, ""), reserved=0)
    return path.write_bytes(header.encode() + data[HEADER_BYTES:])


def test_a_torn_write_of_an_older_version_may_end_in_zeros(tmp_path):
    torn_by_an_older_version(tmp_path, b"x" + bytes(98))
    assert Log(tmp_path, sealed=False, segment_bytes=9999).recovered.entries == (entry(1),)


def test_a_torn_write_of_an_older_version_may_end_with_its_segment(tmp_path):
    size = torn_by_an_older_version(tmp_path, b"x" * 99)
    assert Log(tmp_path, sealed=False, segment_bytes=size).recovered.entries == (entry(1),)


def test_a_segment_that_a_crash_has_left_after_a_snapshot_is_removed(tmp_path) -> None:
    first, _ = forge(tmp_path, [state(), FIRST], [state(1)])
    data = first.read_bytes()
    for item in (batch(snap=snapshot(1)), batch(entry(2))):
        first.write_bytes(data)
        log = Log(tmp_path, sealed=False)
        log.put(item)
        log.close()
        assert not first.exists()

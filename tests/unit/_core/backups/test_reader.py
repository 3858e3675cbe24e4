"""Reading a backup that is damaged, expires or grows meanwhile."""

from math import inf

import msgpack
import pytest

from pyswarm._core.backups import history, layout, reader
from pyswarm._core.backups.layout import Record, StoredSnapshot
from pyswarm._core.backups.requests import Get, List, Pause
from pyswarm.errors import DamagedBackup, Locked, NewerFormat, NotABackup, NotFound
from support.backup_harness import START, Location, backed_up, name


def heartbeats(there, numbers):
    for sequence in numbers:
        there.forge(sequence, like=1)


def test_damage_to_any_part_of_a_record_is_told_from_a_wrong_secret():
    _, there = backed_up("se")
    data = there[name(2)]
    wrapped, description, _ = msgpack.unpackb(data[13:])
    flipped = [
        data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in (0, 9, 30, 150, len(data) - 1)
    ]
    retyped = data[:13] + msgpack.packb([wrapped, description, 1])
    for damaged in (
        *flipped,
        retyped,
        data[:8],
        data[:-1],
        data[:8] + b"\0" + data[9:],
        there[name(1)],
    ):
        there[name(2)] = damaged
        with pytest.raises(DamagedBackup, match=name(2)):
            there.restore()
    there[name(2)] = data[:8] + b"\3" + data[9:]
    with pytest.raises(NewerFormat):
        there.restore()


def test_fields_of_a_later_release_are_ignored():
    assert layout._known_fields(Record, {"index": 1, "colour": "red"}) == {"index": 1}


@pytest.mark.parametrize(
    ("format", "oldest", "in_use", "kept"),
    [
        (6, 2, b"c", b"ab"),
        (6, 3, b"c", b"b"),
        (6, 9, b"a", b"a"),
        (6, 9, None, b""),
        (5, 1, b"a", b""),
    ],
)
def test_a_record_keeps_the_keys_that_a_kept_state_needs(format, oldest, in_use, kept):
    snapshot = in_use and StoredSnapshot("", 1, 1, 1, 1, 0, "", layout._key_id(in_use))
    record = Record(
        sequence=9, format=format, oldest=oldest, snapshot=snapshot, earlier_keys=((2, b"a"),)
    )
    assert (
        b"".join(dict(layout.with_earlier_keys(record, b"b", b"c").earlier_keys).values()) == kept
    )


@pytest.mark.parametrize("fields", [{"segments": ((3, 3),), "index": 2}, {"segments": ((2, 2),)}])
def test_a_state_with_a_gap_is_never_restored(fields):
    _, there = backed_up("see")
    there.forge(3, **fields)
    with pytest.raises(DamagedBackup, match="follows a gap"):
        there.restore()


@pytest.mark.parametrize("is_sorted", [True, False])
def test_only_a_sorted_listing_is_cut_short(is_sorted):
    _, there = backed_up()
    heartbeats(there, range(2, 81))
    there.is_sorted, own = is_sorted, there.reader()
    counts = [len(there.run(own.sequences(to))) for to in (0, 10, 11)]
    assert counts == [80, 80, 70 if is_sorted else 80]
    assert len(there.run(own.names("log", name(3)))) == (2 if is_sorted else 80)
    assert [reader._counts_down([*map(name, range(n, 0, -1))], to=inf) for n in (64, 65)] == [
        False,
        True,
    ]


@pytest.mark.parametrize("listed", [0, 1, 30])
def test_the_head_is_found_beyond_a_listing_that_lags(listed):
    _, there = backed_up()
    heartbeats(there, range(2, 41))
    there.unlisted = {*map(name, range(listed + 1, 41))}
    assert there.run(there.reader().head()).sequence == 40
    assert len(there.sent(List)) == (1 if listed == 30 else 3)


def test_a_reader_does_not_chase_a_faster_writer():
    _, there = backed_up()
    numbers = iter(range(2, 999))
    there.before = lambda _: heartbeats(there, [next(numbers), next(numbers)])
    assert there.run(there.reader().head()).sequence == 37


def test_a_head_that_expires_after_the_listing_is_looked_for_again():
    _, there = backed_up()
    there.once(Get, lambda: (there.forge(5, like=1), there.remove(1)))
    assert there.run(there.reader().head()).sequence == 5
    there[name(5)] = None
    with pytest.raises(DamagedBackup, match="is missing"):
        there.run(there.reader().head())


@pytest.mark.parametrize(
    ("records", "lost", "stateless", "error"),
    [
        ("s", [1], [], NotABackup),
        ("ss", [1, 2], [], DamagedBackup),
        ("shs", [2, 3], [1], DamagedBackup),
        ("sh", [], [2], DamagedBackup),
        ("ss", [2], [1], NotFound),
        ("sh", [], [1, 2], NotFound),
    ],
)
def test_a_location_with_a_part_of_a_state_does_not_count_as_empty(records, lost, stateless, error):
    _, there = backed_up(records)
    there.remove(*lost)
    for sequence in stateless:
        there.forge(sequence, snapshot=None)
    for time in None, inf:
        with pytest.raises(error) as raised:
            there.restore(time)
        assert raised.type is error and "as early" not in raised.value.message


def test_a_first_record_that_arrives_during_the_check_is_no_damage():
    _, there = backed_up("ss")
    records = {name(n): there.pop(name(n)) for n in (1, 2)}
    there.once(List, lambda: there.update(records), skip=1)
    assert there.run(there.reader().checked_head()).sequence == 2
    there.clear()
    assert not there.run(history.has_used(there.reader(), there.codec()))
    with pytest.raises(NotFound):
        there.restore()


def at(there, seconds):
    found = there.restore(START + seconds)
    return found.restored.state.record.sequence, found.gap


def test_a_time_selects_the_last_intact_record_by_then():
    _, there = backed_up("seeeeee")
    assert [at(there, seconds) for seconds in (0, 19, 20, 999)] == [
        (1, ""),
        (2, ""),
        (3, ""),
        (7, ""),
    ]
    there[name(7)] = b"x"
    assert at(there, 999) == (6, f"{name(7)} is missing or damaged in the backup")
    there[name(4)] = b"x"
    there.remove(3)
    assert at(there, 35) == (2, f"{name(3)} is missing or damaged in the backup")
    there.forge(1, snapshot=None)
    for seconds in -1, 0:
        with pytest.raises(NotFound, match="as early"):
            at(there, seconds)


@pytest.mark.parametrize(
    ("changes", "seconds", "gap"),
    [
        ({}, 29, ""),
        ({}, 30, "not being written"),
        ({2: {"is_closed": True}}, 50, ""),
        ({3: {"index": 2}}, 50, ""),
        ({3: {"index": 2, "complete_time": 1.0}}, 50, "not being written"),
        ({1: {"is_closed": True}}, 50, "not being written"),
        ({1: {"time": START + 10}}, 50, "not being written"),
        ({1: {"is_closed": True, "time": START + 10}}, 50, ""),
        ({3: {"clock_steps": 80.0}}, 20, "never showed"),
        ({3: {"clock_steps": 80.0}}, 19, ""),
        ({2: {"complete_time": 1.0}}, 50, "not being written"),
    ],
)
def test_a_restore_says_why_writes_may_be_missing(changes, seconds, gap):
    _, there = backed_up("see")
    there.forge(3, time=START + 100)
    for sequence, fields in changes.items():
        there.forge(sequence, **fields)
    sequence, found = at(there, seconds)
    assert sequence == 2 and gap in found and bool(gap) == bool(found)


@pytest.mark.parametrize(
    ("seconds", "sequence", "is_ambiguous"),
    [(5, 1, False), (16, 7, True), (44, 8, True), (45, 5, True), (60, 8, False)],
)
def test_a_time_that_the_clock_has_shown_twice_is_ambiguous(seconds, sequence, is_ambiguous):
    _, there = backed_up("seeeeeee")
    for number, time in (7, 15), (8, 25):
        there.forge(number, time=START + time, clock_steps=-45.0, rewinds=(1, 7))
    found, gap = at(there, seconds)
    assert (found, "ambiguous" in gap) == (sequence, is_ambiguous)


@pytest.mark.parametrize(
    ("lost", "earliest"),
    [
        ([], 1),
        ([1], 1),
        ([1, 2], 4),
        ([1, 2, 3], 4),
        ([1, 2, 3, 4], 6),
        ([1, 2, 3, 4, 5, 6], 1),
        (range(8), 1),
    ],
)
def test_a_history_without_its_first_two_records_is_shorter_and_not_damaged(lost, earliest):
    _, there = backed_up("seesese")
    head = there.head
    there.remove(*lost)
    assert there.run(there.reader().earliest(head)) == earliest


def test_an_expired_record_that_was_left_behind_does_not_lengthen_the_history():
    _, there = backed_up("seesese")
    there.forge(7, oldest=2)
    there.remove(2, 3)
    assert there.run(there.reader().earliest(there.head)) == 4


@pytest.mark.parametrize("skip", range(9))
def test_a_state_that_expires_during_a_download_gives_way_to_a_later_one(skip):
    for read in lambda own: history.verify(own, ""), lambda own: history.restore_at(own, "", None):
        _, there = backed_up("ses")
        there.forge(3, oldest=3)
        later = {one: there.pop(one) for one in (name(3), *there.head.snapshot.names)}
        there.once(Get, lambda there=there, later=later: (there.clear(), there.update(later)), skip)
        found = there.run(read(there.reader()))
        assert (found[1] if isinstance(found, tuple) else found.restored.state.record) == there.head


def test_a_verification_goes_on_if_only_the_newest_state_is_left():
    _, there = backed_up("ses")
    head = there.head
    there.forge(4, like=3, oldest=3)
    there.remove(1, 2)
    assert there.run(there.reader().verify(head)) == 0


def test_downloads_that_keep_expiring_end():
    def attempt():
        yield Pause(1)
        raise reader.Expired("again")

    with pytest.raises(reader.Expired):
        (there := Location()).run(history._despite_expiry(attempt))
    assert there.now == 3


def test_a_verification_reads_every_object_and_state(monkeypatch):
    monkeypatch.setattr(reader, "RECORD_BATCH", 2)
    _, there = backed_up("sehse")
    own, progress = there.reader(), []
    own.on_progress = lambda done, total, unit: progress.append((done, total))
    there.run(history.verify(own, ""))
    assert sum(one.names[0][0] == "s" for one in there.sent(Get)) == 2
    there.restore(reader=own)
    assert progress == [*((done, 5) for done in range(5)), (0, 2), (1, 2)]
    for key, data in [*there.items()]:
        there[key] = data[:-1]
        with pytest.raises(DamagedBackup, match=key):
            there.run(history.verify(own, ""))
        there[key] = data
    there.forge(1, snapshot=None)
    assert there.run(history.verify(own, ""))[0].sequence == 2
    there.forge(3, index=7)
    with pytest.raises(DamagedBackup, match="gap"):
        there.run(history.verify(own, ""))


def test_a_verification_leaves_out_only_the_states_of_earlier_unlock_keys():
    leader, there = backed_up()
    for key in b"old", b"new":
        leader.change_swarm(unlock_key=key)
        leader.sync(after=1)
    assert there.run(there.reader(unlock_key=b"new").verify(there.head)) == 1
    with pytest.raises(Locked):
        there.run(there.reader(unlock_key=b"old").verify(there.head))


def test_an_earlier_state_needs_the_latest_unlock_key_and_gets_it():
    leader, there = backed_up()
    for key in b"old", b"new":
        leader.change_swarm(unlock_key=key)
        leader.sync(after=10)
    reader, time = there.reader(unlock_key=b"old"), there.head.time - 5
    assert there.restore(time, reader).restored.store.swarm.unlock_key == b"old"
    with pytest.raises(Locked, match="later revocations"):
        there.restore(time, reader, keeps_revocations=True)
    reader.unlock_keys = [b"old", b"new"]
    restored = there.restore(time, reader, keeps_revocations=True).restored
    assert restored.store.swarm.unlock_key == b"new"


def test_a_long_listing_is_parsed_in_pages():
    there = Location()
    assert len(there.run(reader.numbered(["notes", *map(name, range(1, 1002))]))) == 1001
    assert there.requests == [Pause(0)]


def test_the_time_between_a_clean_stop_and_the_next_owners_first_write_lacks_nothing():
    _, there = backed_up("sehe")
    there.forge(2, is_closed=True)
    there.forge(3, time=START + 10)
    there.forge(4, time=START + 100)
    assert at(there, 50) == (3, "")


def test_a_record_without_a_state_is_not_the_earliest_after_an_unannounced_expiry():
    _, there = backed_up("shhs")
    there.forge(3, snapshot=None)
    there.remove(1, 2)
    assert there.run(there.reader().earliest(there.head)) == 4


def test_a_search_among_damaged_records_lists_them_once():
    _, there = backed_up("shhhh")
    there.update({name(3): b"x", name(4): b"x"})
    assert there.run(there.reader().last_where(there.head, bool)) == there.head
    assert len(there.sent(List)) == 1

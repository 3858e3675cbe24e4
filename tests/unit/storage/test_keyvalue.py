"""The rules of a node's state in a custom storage."""

import random
import threading
from contextlib import aclosing
from functools import partial

import msgpack
import pytest
import trio

from pyswarm.errors import (
    DamagedRecords,
    MissingFile,
    NewerFormat,
    ReadFailed,
    StorageLocked,
    WriteFailed,
    WrongUnlockKey,
)
from pyswarm.raft import Configuration, Entry, EntryKind, HardState, Member, Snapshot
from pyswarm.raft.storedlog import StoredLog
from pyswarm.secretstore import UnlockKey
from pyswarm.storage import Batch, Identity, Recovered, keyvalue
from pyswarm.storage.keyvalue import KeyValueDirectory, set_aside_values
from pyswarm.storage.protocol import FORMAT_RECORD
from pyswarm.storage.writer import until_done
from support.storages import DictStorage

OWNER = Identity("swarm", "node")
A, B = UnlockKey(b"a" * 32), UnlockKey(b"b" * 32)
MIB = 1024 * 1024


@pytest.fixture
def storage():
    return DictStorage()


def opened(storage, unlock_key=None):
    return aclosing(KeyValueDirectory(storage, unlock_key))


def entries(first, last, term=1):
    return tuple(Entry(index, term, EntryKind.NORMAL, b"data") for index in range(first, last + 1))


def snapshot(index, term=1, data=b"state"):
    return Snapshot(index, term, Configuration((Member(1),), 2), (data,))


async def save(directory, name, data=b"data"):
    await until_done(partial(directory.state.save, name, data))


async def write(directory, hard_state=None, entries=(), snapshot=None):
    await until_done(partial(directory.log(OWNER).submit, Batch(hard_state, entries, snapshot)))


async def fill(storage, unlock_key=None):
    async with opened(storage, unlock_key) as directory:
        await save(directory, "node")
        await write(directory, HardState(1), entries(1, 3))


def stored_log(storage, unlock_key=None):
    return KeyValueDirectory(storage, unlock_key).log(OWNER).load()


def stored_names(storage):
    return KeyValueDirectory(storage).state.names()


# -- records


async def test_records_are_readable_at_once_and_stored_when_the_directory_closes(storage):
    async with opened(storage) as directory:
        for name in ("task/b", "task/a", "node", "gone"):
            directory.state.save(name, name.encode())
        directory.state.delete("gone")
        assert directory.state.names("task/") == ["task/a", "task/b"]
        await write(directory, HardState(1))
        directory.state.save("empty", b"")
    assert directory.disk.is_closed
    state = KeyValueDirectory(storage).state
    assert state.names() == ["empty", "node", "task/a", "task/b"]
    assert [state.load(name) for name in ("node", "empty", "gone")] == [b"node", b"", None]


async def test_only_changes_reach_the_storage(storage):
    async with opened(storage) as directory:
        await directory.state.flush()
        await write(directory)
        await until_done(partial(directory.log(OWNER).save_snapshot, snapshot(1)))
        assert storage.calls == [] and not directory.has_log() and directory.error is None
        await save(directory, "a")
        await save(directory, "b")
    async with opened(storage) as directory:
        await save(directory, "c")
    assert list(map(sorted, storage.calls)) == [["key", "state/a"], ["state/b"], ["state/c"]]


async def test_a_marked_format_makes_early_releases_refuse_the_key(storage):
    formats = []
    for name, data in [("a", b""), (FORMAT_RECORD, b"7"), ("a", b""), (FORMAT_RECORD, None)]:
        async with opened(storage) as directory:
            await save(directory, name, data)
            formats.append(msgpack.unpackb(storage.data["key"])[0])
            await directory.rewrap(None, 0)
            assert msgpack.unpackb(storage.data["key"])[0] == formats[-1]
    assert formats == [1, 6, 6, 1]


# -- encryption and damage


async def test_each_value_is_encrypted_with_a_new_salt(storage):
    async with opened(storage) as directory:
        await save(directory, "a", b"password")
        await save(directory, "a", b"password")
    first, second = (call["state/a"] for call in storage.calls)
    assert first != second and b"password" not in first + second


@pytest.mark.parametrize(
    ("changes", "error", "text"),
    [
        ({"key": None}, MissingFile, "key"),
        ({"key": b"\xc1"}, DamagedRecords, "'key'"),
        ({"key": msgpack.packb(1)}, DamagedRecords, "'key'"),
        ({"key": msgpack.packb([7])}, NewerFormat, "format 7"),
        ({"state/node": b""}, DamagedRecords, "state/node"),
        ({"state/node": b"pyswarm: stored in parts\nab 2"}, DamagedRecords, "state/node"),
        ({"state/node": "text"}, ReadFailed, "TypeError"),
        ({f"log/entry/{1:020}": None}, DamagedRecords, "0001"),
        ({f"log/entry/{2:020}": None}, DamagedRecords, "0002"),
    ],
)
async def test_damage_is_refused(storage, changes, error, text):
    await fill(storage)
    storage.write(changes)
    with pytest.raises(error, match=text):
        KeyValueDirectory(storage)


async def test_a_value_is_bound_to_its_name_and_its_node(storage):
    await fill(storage)
    await fill(other := DictStorage())
    for value in (storage.data["log/hard-state"], other.data["state/node"]):
        with pytest.raises(DamagedRecords):
            KeyValueDirectory(DictStorage(storage.data | {"state/node": value}))


async def test_a_storage_is_locked_from_its_first_write(storage):
    await fill(storage, A)
    with pytest.raises(StorageLocked):
        KeyValueDirectory(storage)
    with pytest.raises(WrongUnlockKey):
        KeyValueDirectory(storage, B)
    directory = KeyValueDirectory(storage, A)
    assert (directory.unlock_key, directory.unlock_key_version) == (A, 0)


@pytest.mark.parametrize(
    ("current", "key", "version", "keys_version", "is_done"),
    [
        (A, B, 6, 0, True),
        (A, B, 5, 9, False),
        (A, B, 0, 0, False),
        (A, None, 6, 0, True),
        (A, None, 1, 0, False),
        (A, None, 0, 0, True),
        (None, None, 0, 0, True),
        (A, A, 6, 5, False),
        (A, A, 6, 6, True),
    ],
)
async def test_only_a_newer_key_a_rotation_or_a_reset_replaces_the_data_key(
    storage, current, key, version, keys_version, is_done
):
    await fill(storage)
    async with opened(storage) as directory:
        await directory.rewrap(current, 5, keys_version=5)
        before = storage.load()
        assert await directory.rewrap(key, version, keys_version=keys_version) is False
    expected = (key, version) if is_done else (current, 5)
    for one in (directory, KeyValueDirectory(storage, expected[0] or B)):
        assert (one.unlock_key, one.unlock_key_version) == expected
    assert stored_log(storage, expected[0]).entries == entries(1, 3)
    if is_done:
        with pytest.raises(DamagedRecords):
            KeyValueDirectory(DictStorage(storage.data | {"key": before["key"]}), current)
    else:
        assert storage.data == before


async def test_an_empty_storage_is_written_only_to_lock_it(storage):
    async with opened(storage) as directory:
        await directory.rewrap(None, 0)
        await directory.rewrap(None, 1)
        assert storage.data == {}
        await directory.rewrap(A, 1)
    assert KeyValueDirectory(storage, A).unlock_key == A


# -- the log


async def test_the_stored_log_follows_the_rules_of_raft(storage):
    rng, model = random.Random(3), StoredLog()
    for term in range(1, 240, 4):
        async with opened(storage) as directory:
            log = directory.log(OWNER)
            assert log.load() == Recovered(model.hard_state, model.snapshot, tuple(model.entries))
            assert log.load() == Recovered()  # its memory is released
            for step in range(term, term + 4):
                base = model.snapshot.index if model.snapshot else 0
                index = rng.randint(base + 1, model.last_index + 1)
                batch = Batch(HardState(step), entries(index, index + rng.randrange(5), step))
                if rng.random() < 0.3:
                    terms = [step, *(one.term for one in model.entries if one.index == index)]
                    batch = Batch(snapshot=snapshot(index, rng.choice(terms)))
                model.write(batch.snapshot, batch.hard_state, batch.entries)
                log.submit(batch, lambda error: None)


async def test_a_snapshot_can_be_repeated_and_hides_the_entries_that_it_covers(storage):
    async with opened(storage) as directory:
        await write(directory, None, entries(1, 5), snapshot(2))
        await write(directory, None, entries(1, 2), snapshot(2, data=b"again"))
        assert stored_log(storage) == Recovered(
            HardState(), snapshot(2, 1, b"again"), entries(3, 5)
        )
        await write(directory, None, entries(3, 3, term=2))
    assert stored_log(storage).entries == entries(3, 3, term=2)


async def test_each_snapshot_deletes_exactly_the_entries_that_it_replaces(storage):
    async with opened(storage) as directory:
        await write(directory, None, entries(1, 2) + entries(3, 5, term=2))
        for index, term, deleted in [(2, 1, [1, 2]), (3, 2, [3]), (50, 3, [4, 5])]:
            await write(directory, snapshot=snapshot(index, term))
            keys = [key for key, value in storage.calls[-1].items() if value is None]
            assert keys == [f"log/entry/{number:020}" for number in deleted]


async def test_a_dropped_log_leaves_only_the_records_and_can_begin_again(storage):
    await fill(storage)
    async with opened(storage) as directory:
        await write(directory)
        assert directory.has_log()
        await write(directory, snapshot=snapshot(1))
        await until_done(directory.drop_log)
        assert sorted(storage.data) == ["key", "state/node"]
        assert not directory.has_log() and not KeyValueDirectory(storage).has_log()
        assert directory.log(OWNER).load() == Recovered()
        await write(directory, None, entries(1, 2))
        assert directory.has_log()
    assert stored_log(storage).entries == entries(1, 2)


# -- the size of calls


@pytest.mark.parametrize("restarts", [False, True])
async def test_no_operation_exceeds_the_limits_of_one_call(storage, restarts):
    async with opened(storage) as first:
        for number in range(300):
            first.state.save(f"task/{number}", b"")
        await save(first, FORMAT_RECORD, b"8")
        async with aclosing(KeyValueDirectory(storage) if restarts else first) as directory:
            await write(directory, HardState(1), entries(1, 400))
            await write(directory, snapshot=(large := snapshot(200, data=bytes(MIB))))
            await directory.rewrap(A, 1)
    assert stored_log(storage, A) == Recovered(HardState(1), large, entries(201, 400))
    set_aside_values(storage, 8)
    assert all(key.startswith("set-aside-1/") for key in storage.data)
    for call in storage.calls:
        assert len(call) <= 128 and sum(map(len, filter(None, call.values()))) <= MIB


@pytest.mark.parametrize("marks", [[], [b"7"], [b"8", None]])
async def test_an_earlier_format_keeps_its_layout(storage, marks):
    async with opened(storage) as directory:
        for mark in marks:
            await save(directory, FORMAT_RECORD, mark)
        await write(directory, None, entries(2, 200), snapshot(1, data=bytes(MIB)))
    assert len(storage.calls) == len(marks) + 1


async def test_a_release_that_cannot_join_parts_refuses_the_key_until_they_are_gone(storage):
    """A new leader can undo a move to format 8. The storage may crash after any call."""
    large = snapshot(1, data=bytes(MIB))
    async with opened(storage) as directory:
        await save(directory, FORMAT_RECORD, b"8")
        await write(directory, snapshot=large)
        image, storage.calls = DictStorage(storage.data), []
        assert msgpack.unpackb(image.data["key"])[0] == 8
        directory.disk.run((are_queued := threading.Event()).wait)
        directory.state.save(FORMAT_RECORD, b"7")
        directory.log(OWNER).submit(Batch(None, entries(2, 200)), lambda error: None)
        are_queued.set()
    for call in storage.calls:
        image.write(call)
        assert stored_log(image).snapshot == large
        format = msgpack.unpackb(image.data["key"])[0]
        assert format == 8 or not any(".part-" in key or key == "journal" for key in image.data)
    assert format == 6


async def test_a_node_that_leaves_joins_no_parts_and_deletes_its_log_in_small_calls(storage):
    for leaves in (False, True):
        set_aside_values(storage, 8)
        async with opened(storage) as directory:
            await save(directory, FORMAT_RECORD, b"8")
            await write(directory, None, entries(2, 200), snapshot(1, data=bytes(MIB)))
            if leaves:
                directory.drop_log()
                directory.state.delete(FORMAT_RECORD)
    for call in storage.calls:
        assert len(call) <= 128 and sum(map(len, filter(None, call.values()))) <= MIB


# -- failures


@pytest.mark.parametrize("error", [OSError("gone"), SystemExit("gone")])
@pytest.mark.parametrize("failed", ["a manager's record", "the first entry", "a new key"])
async def test_nothing_follows_a_write_whose_late_effect_would_be_unsafe(storage, failed, error):
    if failed == "a manager's record":
        await fill(storage)
    async with opened(storage) as directory:
        await save(directory, "node")
        operation = {
            "a manager's record": partial(save, directory, "a"),
            "the first entry": partial(write, directory, None, entries(1, 1)),
            "a new key": partial(directory.rewrap, A, 1),
        }[failed]
        storage.error = error
        with pytest.raises(WriteFailed, match=r"gone.*restarted") as raised:
            await operation()
        assert raised.value.__cause__ is error and directory.error is raised.value
        storage.error, storage.calls = None, []
        later = [partial(save, directory, "b"), partial(directory.rewrap, B, 2)]
        for operation in [*later, directory.state.flush, directory.log(OWNER).aclose]:
            with pytest.raises(WriteFailed):
                await operation()
        assert storage.calls == [] and directory.unlock_key != B


@pytest.mark.parametrize("was_manager", [False, True])
async def test_a_worker_writes_its_records_again(storage, was_manager, caplog):
    async with opened(storage) as directory:
        if was_manager:
            await write(directory, HardState(1))
            await until_done(directory.drop_log)
        storage.error = OSError("gone")
        for name, data in [("a", b""), ("b", b""), ("a", None), ("c", b"")]:
            with pytest.raises(WriteFailed, match=r"gone$"):
                await save(directory, name, data)
        storage.error = None
        await directory.state.flush()
        assert stored_names(storage) == ["b", "c"] and directory.error is None
        await save(directory, "d")
        assert list(storage.calls[-1]) == ["state/d"]
    assert caplog.messages == ["the storage could not be written: OSError: gone"]


async def test_the_data_key_is_stored_although_an_earlier_clean_up_has_failed():
    async with opened(storage := DictStorage({"unused.part-ab-0": b""})) as directory:
        storage.error = OSError("gone")
        with pytest.raises(WriteFailed):
            await save(directory, "a")
        storage.error = None
        await directory.state.flush()
    assert stored_names(storage) == ["a"]


async def test_closing_gives_up_on_a_hanging_write_and_begins_no_other(storage, monkeypatch):
    monkeypatch.setattr(keyvalue, "CLOSE_TIMEOUT_S", 0.01)
    began, answers, calls = threading.Event(), threading.Event(), []
    storage.write = lambda changes: (calls.append(changes), began.set(), answers.wait(60))
    directory = KeyValueDirectory(storage)
    directory.state.save("a", b"")
    assert began.wait(60)
    directory.state.save("b", b"")
    thread = directory.disk._thread
    with pytest.raises(WriteFailed, match="has hung"), trio.CancelScope(deadline=0):
        await directory.aclose()
    await directory.aclose()
    answers.set()
    thread.join()
    assert len(calls) == 1


async def test_a_state_that_is_set_aside_is_kept_but_ignored(storage):
    kept = {}
    for number in (1, 2):
        await fill(storage)
        current = {key: one for key, one in storage.data.items() if key not in kept}
        assert set_aside_values(storage, 7) == f"set-aside-{number}/"
        kept |= {f"set-aside-{number}/{key}": one for key, one in current.items()}
        assert storage.data == kept and stored_names(storage) == []
    storage.error = OSError("gone")
    with pytest.raises(WriteFailed, match="gone"):
        set_aside_values(storage, 7)

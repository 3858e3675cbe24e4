"""The state file: changes are visible at once and persisted soon, in a bounded journal."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from storage_helpers import Answers, blocked

from pyswarm._base.env import Rng
from pyswarm.raft.records import (
    HEADER_BYTES,
    JOURNAL,
    FileHeader,
    RecordCodec,
    RecordType,
    decode_header,
)
from pyswarm.secretstore import UnlockKey
from pyswarm.storage import (
    DamagedRecords,
    DiskThread,
    KeyRing,
    StateFile,
    WrongDataKey,
    statefile as module,
)
from pyswarm.storage.files import SystemFiles
from pyswarm.storage.memory import MemoryState


def opened(tmp_path, sealed=True) -> StateFile:
    files = SystemFiles()
    ring = None
    if sealed:
        path = tmp_path / "keys"
        ring = KeyRing.load(path, files) if path.exists() else KeyRing.create(path, files)
    return StateFile(tmp_path / "state", ring, DiskThread(lambda job: job()), files=files)


def test_saved_values_are_recovered(tmp_path) -> None:
    state = opened(tmp_path)
    assert state.names() == [] and state.load("a") is None
    answers = Answers()
    state.save("a", b"1")
    state.save("tasks/2", b"two")
    state.save("tasks/1", b"one")
    state.save("a", b"3")
    state.delete("tasks/2")
    state.delete("nothing", answers)
    assert state.load("a") == b"3", "at once"
    assert state.names() == ["a", "tasks/1"] and state.names("tasks/") == ["tasks/1"]
    assert answers.wait(1) == [None]
    state.disk.close()
    state.close_blocking()
    assert b"one" not in (tmp_path / "state").read_bytes()
    found = opened(tmp_path)
    assert [(name, found.load(name)) for name in found.names()] == [
        ("a", b"3"),
        ("tasks/1", b"one"),
    ]


def test_a_journal_that_was_cut_short_is_refused(tmp_path) -> None:
    state = opened(tmp_path)
    for number in range(3):
        assert state.write([{"node": b"%d" % number}]) is None
    state.close_blocking()
    whole = (tmp_path / "state").read_bytes()
    assert opened(tmp_path).load("node") == b"2"
    for size in range(len(whole)):
        (tmp_path / "state").write_bytes(whole[:size])
        with pytest.raises(DamagedRecords):
            opened(tmp_path)


def test_nothing_is_written_by_opening(tmp_path) -> None:
    opened(tmp_path, sealed=False)
    assert list(tmp_path.iterdir()) == []


def test_the_journal_is_written_anew_when_it_grows(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(module, "COMPACT_SLACK_BYTES", 1024)
    state = opened(tmp_path)
    for number in range(300):
        assert state.write([{f"tasks/{number % 10}": b"x" * 100}]) is None
    assert (tmp_path / "state").stat().st_size < 1024 + 4 * 1000 + 1000
    state.close_blocking()
    assert len(opened(tmp_path).names()) == 10


def test_the_journal_shrinks_after_its_large_values_are_deleted(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(module, "COMPACT_SLACK_BYTES", 1024)
    state = opened(tmp_path)
    for changes in ({"large": bytes(50_000)}, {"large": None}, {"small": b"x"}):
        assert state.write([changes]) is None
    state.close_blocking()
    assert (tmp_path / "state").stat().st_size < 2000
    assert opened(tmp_path).names() == ["small"]


def test_thousands_of_changes_fit_in_one_group(tmp_path) -> None:
    state = opened(tmp_path)
    assert state.write([{f"tasks/{number:05}": bytes(1000)} for number in range(5000)]) is None
    state.close_blocking()
    assert len(opened(tmp_path).names("tasks/")) == 5000


def test_ordered_write_is_not_overtaken_by_later_writes(tmp_path) -> None:
    """On a busy disk, a record stays between the log batches submitted before and after it."""

    class Other:
        def write(self, items):
            order.extend(items)

    order: list = []
    state = opened(tmp_path)
    other, answers = Other(), Answers()
    for number in range(50):
        state.disk.submit(other, number)
    state.update({"node": b"seat"}, lambda error: order.append("record"), in_order=True)
    state.disk.submit(other, 50, answers)
    answers.wait(1)
    state.disk.close()
    state.close_blocking()
    assert order == [*range(50), "record", 50]


def test_state_is_readable_after_a_data_key_rotation(tmp_path) -> None:
    state = opened(tmp_path)
    assert state.write([{"a": b"1"}]) is None
    assert state.ring is not None
    assert state.ring.rewrap(UnlockKey(b"k" * 32), 1)
    state.rewrite()
    assert state.key_id == 2
    state.ring.forget({state.key_id})
    state.ring.rewrap(None, 2)
    state.close_blocking()
    assert opened(tmp_path).load("a") == b"1"


async def test_memory_state_behaves_like_the_state_file() -> None:
    state = MemoryState()
    state.save("tasks/1", b"1")
    assert state.load("tasks/1") == b"1"
    await state.flush()
    state.save("tasks/2", b"2")
    state.delete("tasks/1")
    assert state.names("tasks/") == ["tasks/2"]
    state.crash()
    assert state.names() == ["tasks/1"]


def test_each_file_gets_a_fresh_salt(tmp_path) -> None:
    """Two rewrites of the same content share no byte of ciphertext: a salt each."""
    ring = KeyRing.create(tmp_path / "keys", SystemFiles(), entropy=Rng(1).bytes)
    state = StateFile(tmp_path / "state", ring, DiskThread())
    assert state.write([{"a": b"same" * 50}]) is None
    first = (tmp_path / "state").read_bytes()[: state._offset]
    state.rewrite()
    second = (tmp_path / "state").read_bytes()[: state._offset]
    state.close_blocking()
    assert len(first) == len(second)
    same = sum(a == b for a, b in zip(first[280:], second[280:], strict=True))
    assert same < len(first[280:]) // 8


@pytest.mark.parametrize(("name", "is_first"), [("node", True), ("task/1", False)])
@pytest.mark.parametrize("method", ["save", "delete"])
def test_only_a_fact_about_the_node_comes_before_later_writes(tmp_path, method, name, is_first):
    state, answers = opened(tmp_path, sealed=False), []
    log = SimpleNamespace(write=lambda items: None)
    with blocked(state.disk):
        state.disk.submit(log, "earlier")
        if method == "save":
            state.save(name, b"", lambda _: answers.append(name))
        else:
            state.delete(name, lambda _: answers.append(name))
        state.disk.submit(log, "later", lambda _: answers.append("later"))
    state.disk.close()
    state.close_blocking()
    assert (answers[0] == name) == is_first and state.names("a") == []


@pytest.mark.parametrize("records", [[], [(RecordType.ENTRIES, b"\x90")]])
def test_a_journal_without_its_values_is_not_taken_for_an_empty_one(tmp_path, records) -> None:
    header = FileHeader(JOURNAL, 1, 0, b"", b"")
    group = RecordCodec(header, None).encode_group(records, HEADER_BYTES, 1) if records else b""
    (tmp_path / "state").write_bytes(header.encode() + group)
    with pytest.raises(DamagedRecords):
        opened(tmp_path, sealed=False)


def test_a_rewrite_splits_the_values_into_records_of_limited_size(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(module, "REWRITE_RECORD_BYTES", 150)
    state = opened(tmp_path, sealed=False)
    assert state.write([dict.fromkeys("abcde", bytes(100))]) is None
    state.close_blocking()
    data = (tmp_path / "state").read_bytes()
    assert len(RecordCodec(decode_header(data, JOURNAL, ""), None).scan(data, "").records) == 3


def test_a_journal_names_the_data_key_that_it_needs(tmp_path) -> None:
    state = opened(tmp_path)
    assert state.key_id == 0
    state.write([{"a": b"1"}])
    state.close_blocking()
    assert opened(tmp_path).key_id == 1
    state.ring.add_key()
    state.ring.forget(())
    with pytest.raises(WrongDataKey):
        opened(tmp_path)


def test_rewriting_a_state_that_was_never_written_creates_no_file(tmp_path) -> None:
    state = opened(tmp_path)
    state.rewrite()
    state.disk.close()
    state.close_blocking()
    assert not state.path.exists()

"""Writes of any size are atomic, although each call of the storage is small."""

import pytest

from pyswarm.storage import bounded
from pyswarm.storage.bounded import BoundedStorage, merge_changes
from support.storages import DictStorage

OLD = {"large": b"old" * 100, "shrinks": b"x" * 101, **{f"gone-{n}": b"" for n in range(9)}}
NEW = {"large": bytes(range(250)), "shrinks": b"y", **{f"new-{n}": b"z" * 60 for n in range(5)}}
CHANGES = dict.fromkeys(OLD) | NEW


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(bounded, "CHANGES_MAX", 4)
    monkeypatch.setattr(bounded, "BYTES_MAX", 100)


def opened(storage):
    wrapper = BoundedStorage(storage.load, storage.write)
    return wrapper, wrapper.load()


def holding(values):
    opened(storage := DictStorage())[0].write(values, 8)
    return DictStorage(storage.data)


@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_failure_at_any_call_leaves_all_changes_or_none_and_no_garbage(is_applied, restarts):
    opened(complete := holding(OLD))[0].write(CHANGES, 8)
    outcomes = []
    for number in range(len(complete.calls)):
        wrapper, _ = opened(storage := holding(OLD))
        storage.error, storage.fails_at, storage.is_applied = OSError(), number, is_applied
        with pytest.raises(OSError):
            wrapper.write(CHANGES, 8)
        storage.error = None
        successor, values = opened(storage)
        outcomes.append([OLD, NEW].index(values))
        (successor if restarts else wrapper).write({"large": b"last"}, 8)
        expected = (values if restarts else NEW) | {"large": b"last"}
        assert opened(storage)[1] == expected
        assert len(storage.data) == len(holding(expected).data)
        for call in storage.calls:
            assert 1 <= len(call) <= 4 and sum(map(len, filter(None, call.values()))) <= 100
    assert outcomes == sorted(outcomes) and set(outcomes) == {0, 1}


@pytest.mark.parametrize(
    ("changes", "format"), [(CHANGES, 7), ({"a": bytes(100), "b": b"", "c": None, "d": b""}, 8)]
)
def test_a_write_is_one_call_if_it_fits_or_an_earlier_release_must_read_it(changes, format):
    opened(storage := DictStorage())[0].write(changes, format)
    assert storage.calls == [changes]


def test_deleting_all_values_leaves_nothing():
    opened(storage := holding(OLD))[0].write(dict.fromkeys(OLD), 8)
    assert storage.data == {}


def test_stored_parts_and_journals_keep_their_layout():
    reference = b"pyswarm: stored in parts\nab 2"
    parts = {"v.part-ab-0": memoryview(b"one"), "v.part-ab-1": b"two"}
    storage = DictStorage({"v": reference, **parts, "w": b"", "journal": b"\x81\xa1w\xc0"})
    assert opened(storage)[1] == {"v": b"onetwo"}


def test_repeated_failures_queue_nothing_more():
    wrapper, _ = opened(storage := DictStorage())
    storage.error = OSError()
    for name in "abc":
        with pytest.raises(OSError):
            wrapper.write({name: b""}, 8)
    storage.error = None
    wrapper.write({"d": b""}, 8)
    assert list(storage.data) == ["a", "d"]


def test_an_async_write_is_an_error_instead_of_a_lost_write():
    async def write(changes):
        pass

    with pytest.raises(TypeError, match="plain function"):
        BoundedStorage(dict, write).write({"a": b""}, 8)


def test_sets_of_changes_are_merged_in_order_but_never_divided():
    large, half = dict.fromkeys("abcde"), bytes(50)
    items = [large, {"a": half}, {"a": None}, {"b": half}, {"c": half}, {"d": half}]
    assert list(merge_changes(items)) == [large, {"a": None, "b": half}, {"c": half, "d": half}]

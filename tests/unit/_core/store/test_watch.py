"""Watches: bounded, resumable, whole entries."""

from __future__ import annotations

import pytest

from pyswarm._base.machine import Reason
from pyswarm._core.store import Store
from pyswarm.errors import Compacted
from pyswarm.model import Node, RequestRecord

WHY = Reason("test")


def _commit(store: Store, *ids: str) -> None:
    tx = store.begin(store.version + 1, 1.0)
    for id in ids:
        tx.create(Node(id), WHY)
    tx.create(RequestRecord(f"r{tx.version}"), WHY)
    store.install(tx)


def test_watch_starts_at_the_current_version_by_default() -> None:
    store = Store()
    _commit(store, "n1")
    watch, earlier = store.watch(), store.watch(0)
    _commit(store, "n2")
    assert [commit.version for commit in watch.take()] == [2]
    assert [commit.version for commit in earlier.take()] == [1, 2]
    assert watch.take() == [] and watch.version == 2


def test_watch_filters_by_kind() -> None:
    store = Store()
    watch = store.watch(kinds=["node"])
    _commit(store, "n1", "n2")
    _commit(store)
    (commit,) = watch.take()
    assert [change.id for change in commit.changes] == ["n1", "n2"]
    assert watch.version == 2  # the position also advances past filtered changes


@pytest.mark.parametrize("has_missed_node", [False, True])
def test_watch_falls_behind_only_if_its_own_kinds_are_dropped(has_missed_node: bool) -> None:
    store = Store()
    store._history.changes_max = 3
    watch = store.watch(kinds=["node"])
    _commit(store, "n1")
    assert has_missed_node or watch.take()
    for _ in range(10):
        _commit(store)
    _commit(store, "n2")
    if has_missed_node:
        with pytest.raises(Compacted):
            watch.take()
    else:
        assert [change.id for commit in watch.take() for change in commit.changes] == ["n2"]


def test_take_returns_at_most_the_requested_number_of_commits() -> None:
    store = Store()
    watch = store.watch()
    for number in range(5):
        _commit(store, f"n{number}")
    assert [len(watch.take(2)) for _ in range(4)] == [2, 2, 1, 0]


def test_commit_wakes_the_watcher() -> None:
    store, woken = Store(), []
    watch = store.watch(wake=lambda: woken.append(1))
    _commit(store, "n1")
    watch.close()
    _commit(store, "n2")
    assert woken == [1]


def test_a_slow_watcher_is_ended() -> None:
    store = Store(history_changes_max=6)
    watch, quick = store.watch(), store.watch()
    for number in range(6):
        _commit(store, f"n{number}")
        quick.take()
    for _ in range(2):
        with pytest.raises(Compacted) as caught:
            watch.take()
    assert caught.value.details == {"after": 0, "compacted": store.compacted}
    with pytest.raises(Compacted):
        store.watch(0)
    assert len(store.watch(store.compacted).take()) == 3


def test_history_is_empty_after_a_snapshot() -> None:
    store = Store()
    _commit(store, "n1")
    restored = Store.restore(store.snapshot().chunks())
    with pytest.raises(Compacted):
        restored.watch(0)
    watch = restored.watch(1)
    _commit(restored, "n2")
    assert [commit.version for commit in watch.take()] == [2]


def test_a_watch_may_begin_ahead() -> None:
    """A client that has seen a later version on another member gets only the changes after it."""
    store = Store()
    watch = store.watch(2)
    for number in range(4):
        _commit(store, f"n{number}")
    assert [commit.version for commit in watch.take()] == [3, 4]


def test_a_batch_without_a_match_does_not_hide_the_commits_after_it() -> None:
    store = Store()
    watch = store.watch(kinds=["node"])
    for _ in range(5):
        _commit(store)
    _commit(store, "n1")
    assert [commit.version for commit in watch.take(2)] == [6]


def test_the_history_gives_earlier_states() -> None:
    store = Store(history_changes_max=5)
    _commit(store, "n1")
    _commit(store, "n2")
    first = store.node("n1")
    tx = store.begin(3, 1.0)
    tx.delete("node", "n1", WHY)
    store.install(tx)
    assert store.replaced("node", "n1", 1) is first
    assert list(store.at_version(1).nodes()) == [first]
    _commit(store, "n3")
    assert store.at_version(0) is None

"""The compressed part of the watch history gives the same answers as the recent part."""

import random

import attrs
import pytest

from pyswarm._base import steps
from pyswarm._base.machine import Caller, Reason
from pyswarm._base.steps import finish
from pyswarm._core.node.coordination.object_watch import ObjectCursor, ObjectMirror
from pyswarm._core.store import Change, Commit, Store, watch
from pyswarm._core.store.packing import pack
from pyswarm.errors import Compacted
from pyswarm.model import RequestRecord, Resource, ResourceSpec, Swarm, replace
from pyswarm.model.codegen import builder_of
from pyswarm.model.objects import KINDS

WHY = Reason("test", (1, "a"), Caller(via="python"))


@pytest.fixture(autouse=True)
def short_runs(monkeypatch):
    monkeypatch.setattr(watch, "RECENT_CHANGES", 10)
    monkeypatch.setattr(watch, "RUN_CHANGES", 40)


def churn(store, count, *, seconds=1.0):
    """Create, update and remove objects. Return the commits without their request records."""
    rng, commits = random.Random(store.version), []
    for _ in range(count):
        tx = store.begin(store.version + rng.randint(1, 2), store.stamp + seconds)
        if not store.has_swarm:
            tx.create(Swarm("swarm"), WHY)
        id = f"r{rng.randrange(5)}"
        spec = ResourceSpec(f"Note/{id}", "Note", labels={"at": str(tx.version)})
        if (old := store.get("resource", id)) is None:
            tx.create(Resource(id, spec), WHY)
        elif rng.random() < 0.7:
            tx.update(replace(old, spec=spec), WHY)
        else:
            tx.delete("resource", id, WHY)
        tx.create(RequestRecord(f"q{tx.version}"), WHY)
        commits.append(without_records(store.install(tx)))
    return commits


def without_records(commit):
    return commit._replace(changes=tuple(one for one in commit.changes if one.kind != "request"))


def test_a_watch_resumes_at_any_version_of_a_history_that_is_compressed_and_trimmed():
    store = Store(history_changes_max=150)
    commits = churn(store, 200)
    assert 0 < store.compacted < store.recent < store.version
    for after in range(store.compacted, store.version + 1):
        resumed = store.watch(after, ["resource"])
        taken = [commit for part in iter(lambda: resumed.take(7), []) for commit in part]  # noqa: B023
        assert taken == [commit for commit in commits if commit.version > after]
        assert all(one.because.caller == WHY.caller for commit in taken for one in commit.changes)
    with pytest.raises(Compacted):
        store.watch(store.compacted - 1)
    others = store.watch(store.compacted, ["node"])
    assert (others.take(), others.version) == ([], store.version)


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_object_can_be_compressed(kind):
    cls = KINDS[kind]
    value = builder_of(cls)(*(field.name for field in attrs.fields(cls)))
    commit = Commit(1, 1.0, (Change(kind, None, value, WHY),))
    assert pack([commit], 10_000).unpack() == {1: commit}


def test_earlier_states_come_from_the_compressed_history():
    store = Store()
    churn(store, 10)
    version, objects = store.version, list(store.all("resource"))
    churn(store, 100)
    assert store.recent > version
    assert store.rows_at(version)["resource"] == {one.id: one for one in objects}
    assert [store.replaced("resource", one.id, one.version) for one in objects] == objects


def test_a_cursor_reads_a_long_backlog_in_parts_and_reaches_the_last_change():
    store, cursor, mirror = Store(), ObjectCursor("Note"), ObjectMirror()
    churn(store, 1)
    parts = [cursor.take(store)]
    churn(store, 1100)
    _, target = finish(ObjectCursor("Note", after=parts[0][-1][1]).last_change(store))
    parts += iter(lambda: cursor.take(store), [])
    changes = [change for part in parts for update in part for change in mirror.apply(update)]
    action, (_, reached) = parts[-1][-1]
    assert (len(parts), len(changes), action, reached) == (3, 1101, "at", target)


def test_a_busy_store_compresses_little():
    store = Store()
    churn(store, 200, seconds=0.001)
    assert store.recent < 50


def test_commits_stay_as_they_are_if_compressing_would_copy_live_data():
    store, shared = Store(), random.Random(0).randbytes(50_000)
    tx = store.begin(1, 1.0)
    tx.create(Resource("large", ResourceSpec("Note/large", "Note", payload=shared)), WHY)
    store.install(tx)
    for version in range(2, 100):
        tx = store.begin(version, float(version))
        tx.update(replace(store.get("resource", "large"), error=str(version)), WHY)
        store.install(tx)
    assert store.recent == 0


def test_a_cursor_moves_on_to_a_store_that_a_later_snapshot_has_replaced():
    behind, ahead, cursor = Store(), Store(), ObjectCursor("Note")
    churn(behind, 5)
    churn(ahead, 5)
    churn(ahead, 5)
    cursor.take(behind)
    restored = Store.restore(ahead.snapshot().chunks())
    assert cursor.take(restored)[-1][1][1] == restored.version
    assert cursor.take(restored) == []


def test_the_search_for_the_last_change_survives_a_compaction_during_its_pause(monkeypatch):
    monkeypatch.setattr(steps, "STEP_OBJECTS", 10)
    store = Store(history_changes_max=100)
    churn(store, 30, seconds=0.0)
    search = ObjectCursor("Note").last_change(store)
    next(search)
    paused_at = store.version
    churn(store, 100, seconds=0.0)
    assert paused_at < store.compacted <= finish(search)[1] <= store.version

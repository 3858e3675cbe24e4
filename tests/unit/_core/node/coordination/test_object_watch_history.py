"""A watch notices by the history's identity that it has moved to an old copy of the state."""

import pytest

from pyswarm._base.machine import Reason
from pyswarm._core.node.base.history import Mark, add_mark
from pyswarm._core.node.coordination.object_watch import ObjectCursor, ObjectMirror
from pyswarm._core.store import Store
from pyswarm.model import Resource, ResourceSpec, Swarm


def history(*steps: int | str) -> Store:
    """Commit a new leader for each number, and a note for each name. All times are equal."""
    store = Store()
    for step in (None, *steps):
        tx = store.begin(store.version + 1, 1.0)
        if step is None:
            tx.create(Swarm("swarm", format=6), Reason("test"))
        elif isinstance(step, int):
            add_mark(tx, Mark(store.version, 0, step))
        else:
            tx.create(Resource(step, ResourceSpec(name=step, kind="Note")), Reason("test"))
        store.install(tx)
    return store


def follow(cursor: ObjectCursor, store: Store, mirror: ObjectMirror) -> list:
    updates = cursor.take(store)
    for update in updates:
        mirror.apply(update)
    return updates


@pytest.mark.parametrize("reconnects", [False, True])
@pytest.mark.parametrize(
    ("steps", "lists"),
    [((1, "a", 2, "b", 3, "c"), False), ((1, "a", 4, "c", "d"), True), ((1, "a", 4), True)],
    ids=["descendant", "longer fork", "shorter fork"],
)
def test_a_cursor_lists_again_only_in_another_history(steps, lists, reconnects) -> None:
    cursor, mirror = ObjectCursor("Note"), ObjectMirror()
    bookmark = follow(cursor, history(1, "a", 2, "b"), mirror)[-1][1]
    if reconnects:
        cursor = ObjectCursor("Note", after=bookmark)
    updates = follow(cursor, history(*steps), mirror)
    assert (updates[0][0] == "list") == lists
    assert list(mirror.objects) == [step for step in steps if isinstance(step, str)]


def test_a_cursor_waits_for_a_store_that_is_catching_up() -> None:
    cursor = ObjectCursor("Note")
    cursor.take(history(1, "a", 2, "b"))
    assert cursor.take(history(1, "a")) == []

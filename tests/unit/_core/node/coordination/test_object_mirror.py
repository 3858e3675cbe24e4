"""A watch that lists its objects again reports only those that have changed."""

from __future__ import annotations

from pyswarm._core.node.coordination.object_watch import ObjectMirror
from pyswarm.model import Resource, ResourceSpec, replace

OBJECT = Resource("id", ResourceSpec("Kind/name", "Kind", b"1"), version=7, updated_at=1000.0)


def test_a_step_of_the_clock_is_no_update() -> None:
    mirror, moved = ObjectMirror(), replace(OBJECT, updated_at=400.0)
    mirror.apply(("put", OBJECT))
    assert mirror.apply(("put", moved)) == []
    assert mirror.objects == {"id": moved}


def test_another_spec_at_the_same_version_is_an_update() -> None:
    mirror, restored = ObjectMirror(), replace(OBJECT, spec=replace(OBJECT.spec, payload=b"2"))
    mirror.apply(("put", OBJECT))
    assert mirror.apply(("put", restored)) == [("update", restored)]

"""When a controller is called for an object."""

import pytest

from pyswarm._core.orchestrator.work_queue import WorkQueue


@pytest.fixture
def queue():
    """A queue whose object "a" is being worked on."""
    queue = WorkQueue()
    queue.changed("a", 0)
    assert queue.take(0) == "a"
    return queue


def delays(queue, sources):
    """Fail one call for each source, which then changes. Return the delays of the next calls."""
    now, found = 0, []
    for source in sources:
        queue.failed("a", now)
        if source != "-":
            queue.related_changed("a", source, now)
        assert queue.take(now) is None
        found.append(round(queue.wake_at() - now, 1))
        queue.advance(now := queue.wake_at())
        assert queue.take(now) == "a"
    return found


def test_objects_are_taken_once_each_in_the_order_of_their_first_changes(queue):
    queue.changed("c", 1)
    queue.related_changed("b", "service", 2)
    queue.changed("c", 3)
    assert (len(queue), queue.oldest_age(5)) == (2, 4)
    assert [queue.take(5) for _ in range(3)] == ["c", "b", None]


def test_an_object_that_changes_during_its_call_is_called_again_only_afterwards(queue):
    delays(queue, "-")
    queue.related_changed("a", "service", 1)
    assert queue.take(1) is None
    queue.succeeded("a", 1)
    assert queue.take(1) == "a"
    queue.succeeded("a", 1)
    assert (queue.take(1), queue.wake_at()) == (None, None)


@pytest.mark.parametrize(
    ("sources", "expected"),
    [
        ("----", [0.1, 0.2, 0.4, 0.8]),
        ("xxxx", [0.1, 0.2, 0.4, 0.8]),
        ("--xyxy", [0.1, 0.2, 0.1, 0.1, 0.2, 0.2]),
        ("xx-x", [0.1, 0.2, 0.4, 0.1]),
        ("-xyx", [0.1, 0.1, 0.1, 0.2]),
    ],
)
def test_each_source_of_changes_has_its_own_back_off(queue, sources, expected):
    assert delays(queue, sources) == expected


@pytest.mark.parametrize("reset", ["changed", "succeeded"])
def test_a_change_or_a_success_ends_the_back_off(queue, reset):
    delays(queue, "---")
    if reset == "changed":
        queue.failed("a", 0)
        queue.changed("a", 0)
    else:
        queue.succeeded("a", 0, again_at=9)
        queue.advance(9)
    assert (queue.take(9), queue.wake_at()) == ("a", None)
    assert delays(queue, "-") == [0.1]


@pytest.mark.parametrize(
    "end",
    [
        lambda queue: queue.put_back("a", 0),
        lambda queue: queue.failed("a", 0, is_outdated=True),
        lambda queue: queue.succeeded("a", 0, again_at=0),
    ],
)
@pytest.mark.parametrize("removed", ["never", "before", "after"])
def test_an_object_is_queued_again_unless_it_was_removed(queue, end, removed):
    if removed == "before":
        queue.forget("a")
    end(queue)
    if removed == "after":
        queue.forget("a")
    queue.advance(0)
    assert queue.take(0) == ("a" if removed == "never" else None)

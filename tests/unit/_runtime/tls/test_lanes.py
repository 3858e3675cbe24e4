"""Send priorities: a heartbeat waits only for the fragment that is being sent."""

from __future__ import annotations

import pytest

from pyswarm._runtime.tls.frames import (
    FRAGMENT_BYTES_MAX,
    HEARTBEAT_BYTES_MAX,
    QUEUE_BYTES_MAX,
    FrameReader,
    SendQueue,
)
from pyswarm._runtime.tls.wire import MESSAGE_BYTES_MAX, Lane


@pytest.mark.parametrize("busy", [Lane.BULK, Lane.COMMON, Lane.LOG])
def test_heartbeat_overtakes_queued_bulk_data(busy: Lane) -> None:
    queue = SendQueue()
    assert queue.put(busy, b"x" * MESSAGE_BYTES_MAX)
    reader = FrameReader()
    for number in range(50):
        heard = reader.feed(queue.next_fragment())
        assert heard == []
        assert queue.put(Lane.HEARTBEAT, b"beat %d" % number)
        assert reader.feed(queue.next_fragment()) == [b"beat %d" % number]


def test_send_queue_is_bounded_but_has_room_for_heartbeats() -> None:
    """A peer that reads nothing costs a bounded amount of memory."""
    queue = SendQueue()
    taken = 0
    while queue.put(Lane.BULK, b"x" * 1_000_000):
        taken += 1
    assert taken * 1_000_000 <= QUEUE_BYTES_MAX < (taken + 1) * 1_000_000
    assert not queue.put(Lane.LOG, b"x" * 1_000_000)
    beats = 0
    while queue.put(Lane.HEARTBEAT, b"x" * 100_000):
        beats += 1
    assert queue.waiting_bytes <= QUEUE_BYTES_MAX + HEARTBEAT_BYTES_MAX
    assert beats >= 10
    reader, whole = FrameReader(), 0
    while fragment := queue.next_fragment():
        assert len(fragment) <= FRAGMENT_BYTES_MAX + 12
        whole += len(reader.feed(fragment))
    assert whole == taken + beats
    assert queue.waiting_bytes == 0


def test_no_lane_starves_behind_a_long_log() -> None:
    queue, reader = SendQueue(), FrameReader()
    queue.put(Lane.LOG, bytes(1_000_000))
    queue.put(Lane.COMMON, b"session")
    queue.put(Lane.BULK, b"output")
    arrived = reader.feed(b"".join(queue.next_fragment() for _ in range(8)))
    assert sorted(arrived) == [b"output", b"session"]

"""The timers of the routing mesh's event loop."""

from __future__ import annotations

from queue import SimpleQueue

from pyswarm._io.dataplane.mesh.loop import PollLoop


def test_timeout_does_not_count_the_idle_time_before_it_was_set(monkeypatch):
    now, calls = 0.0, SimpleQueue()
    monkeypatch.setattr("pyswarm._io.dataplane.mesh.loop.monotonic", lambda: now)
    loop = PollLoop("test")

    def stay_idle():
        nonlocal now
        now += 4
        loop.post(send_request)

    def send_request():
        loop.call_later(3, lambda: calls.put("timeout"))
        loop.at_end_of_turn(lambda: loop.post(calls.put, "answer"))

    loop.at_end_of_turn(stay_idle)  # the last call before the loop waits for events
    loop.start()
    try:
        assert calls.get(timeout=60) == "answer"
    finally:
        loop.stop()

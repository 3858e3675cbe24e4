"""When a silent connection is probed and replaced."""

import pytest

from pyswarm._core.node.members.silence import CALM_S, CHECK_EVERY_S, Remedy, SilenceDetector
from pyswarm.model.session import Heartbeat


def time_of(remedy, detector, now):
    """Poll like a driver, and return when the remedy is due."""
    times = (now + step * CHECK_EVERY_S for step in range(100))
    return next((at for at in times if detector.poll(at) is remedy), None)


def waits_of_silences(pauses):
    """Begin a silence after each pause, and return how long each one takes to be acted on."""
    detector, now, waits = SilenceDetector(), 0.0, []
    for pause in pauses:
        detector.on_sent(began := now + pause, "request")
        detector.on_reconnected(now := time_of(Remedy.RECONNECT, detector, began))
        detector.on_received()
        waits.append(now - began)
    return waits


@pytest.mark.parametrize(
    ("sent", "probed_at"),
    [
        ({}, None),
        ({0.0: "request"}, 0.5),
        ({0.0: "request", 0.25: "request"}, 0.5),
        ({0.0: Heartbeat("session")}, 2.5),
        ({0.0: Heartbeat("session"), 0.25: "request"}, 0.75),
    ],
)
def test_the_most_urgent_unanswered_message_starts_a_probe(sent, probed_at):
    detector = SilenceDetector()
    for at, message in sent.items():
        detector.on_sent(at, message)
    assert time_of(Remedy.PROBE, detector, 0.25) == probed_at


def test_any_data_ends_the_suspicion():
    detector = SilenceDetector()
    detector.on_sent(0.0, "request")
    assert detector.poll(0.5) is Remedy.PROBE
    detector.on_received()
    assert time_of(Remedy.RECONNECT, detector, 0.5) is None


def test_a_node_that_was_paused_itself_still_waits_for_its_probe():
    detector = SilenceDetector()
    detector.on_sent(0.0, "request")
    assert time_of(Remedy.RECONNECT, detector, 60.0) == 60.5


def test_the_wait_doubles_while_new_connections_do_not_help():
    assert waits_of_silences([0] * 7 + [CALM_S]) == [1, 1, 1.5, 2.5, 4.5, 8.5, 8.5, 1]


def test_separate_failures_are_all_repaired_quickly():
    assert waits_of_silences([3] * 5) == [1] * 5


@pytest.mark.parametrize(("answered_after", "wait"), [(0.25, 1.0), (0.5, 1.5)])
def test_a_longer_wait_lasts_only_while_probes_are_answered_late(answered_after, wait):
    detector = SilenceDetector()
    for began in 0.0, 1.0:
        detector.on_sent(began, "request")
        detector.on_reconnected(time_of(Remedy.RECONNECT, detector, began))
        detector.on_received()
    detector.on_sent(20.0, "request")
    assert detector.poll(time_of(Remedy.PROBE, detector, 20.0) + answered_after) is None
    detector.on_received()
    detector.on_sent(40.0, "request")
    assert time_of(Remedy.RECONNECT, detector, 40.0) == 40.0 + wait

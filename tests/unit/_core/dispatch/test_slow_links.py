"""The time for which a session's messages are in transit does not count as silence."""

import pytest

from pyswarm.model import Node
from support.dispatcher_harness import PERIOD, DispatcherHarness


@pytest.mark.parametrize("is_incoming", [False, True])
@pytest.mark.parametrize(("seconds", "extension"), [(2, 2), (60, 10)])
def test_a_transfer_extends_a_deadline_but_no_more_than_a_heartbeat(
    seconds, extension, is_incoming
):
    harness = DispatcherHarness("n")
    harness.open("n")
    deadline = harness.dispatcher.wake_at()
    harness.dispatcher.on_transfer("n", seconds, harness.now + 10, is_incoming)
    assert harness.dispatcher.wake_at() == pytest.approx(deadline + extension)


def test_a_transfer_never_shortens_a_deadline():
    harness = DispatcherHarness("n")
    session, own = harness.open("n"), harness.dispatcher
    while own.wake_at() >= harness.now + 3 * PERIOD:  # until the session has a short period
        own.heartbeat("n", "n", session, harness.now)
    assert own.admits(Node("n"), "n", "n", harness.now)
    own.on_transfer("n", 1, harness.now, False)
    assert own.wake_at() == harness.now + 3 * PERIOD


def test_a_transfer_does_not_keep_a_node_without_a_session_alive():
    own = DispatcherHarness("n").dispatcher
    deadline = own.wake_at()
    own.on_transfer("n", 5, deadline - 1, False)
    assert not own.has_session("n")
    assert own.wake_at() == deadline


def test_the_times_of_outgoing_transfers_add_up_across_sessions():
    harness = DispatcherHarness("slow", "uploading")
    for seconds in (1, 2):
        for id in ("slow", "uploading"):
            harness.open(id)
            harness.dispatcher.on_transfer(id, seconds, harness.now, is_incoming=id == "uploading")
    assert harness.dispatcher.transfer_times() == {"slow": 3}

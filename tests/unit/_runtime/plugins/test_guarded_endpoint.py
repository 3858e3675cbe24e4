"""Which failures of a custom transport's ``send`` are reported."""

import pytest

from pyswarm._runtime.plugins.guarded_endpoint import GuardedEndpoint
from pyswarm._runtime.plugins.plugin_faults import PluginFaults


class Endpoint:
    def send(self, addr, message, node_id):
        if message == "fails":
            raise ConnectionError
        return True


@pytest.mark.parametrize(
    ("failures", "successes", "reported"),
    [
        (range(40), range(40, 80), range(11, 40)),
        (range(0, 41, 5), (), range(15, 55)),  # the peer is then no longer needed
        ((0, 1), (), ()),
        ((0, 30), (), ()),
    ],
)
def test_a_lasting_failure_for_one_peer_is_reported_while_others_work(
    failures, successes, reported
):
    now, seen = 0, []
    endpoint = GuardedEndpoint(Endpoint(), faults := PluginFaults(lambda: now), "node")
    for now in range(80):
        if now in failures or now in successes:
            endpoint.send("one", "fails" if now in failures else "works")
        endpoint.send("other", "works")
        if problems := faults.problems():
            assert problems == ["the transport is failing: send() raised ConnectionError"]
            seen.append(now)
    assert seen == list(reported)

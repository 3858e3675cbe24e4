"""Work that does not fit into a turn is continued in the next, by the same leader or a new one."""

import pytest

from pyswarm import service_spec
from pyswarm.model import Availability
from support.reconciler_harness import ReconcilerHarness

COUNT = 6
WRITES_MAX = 2
ON_N1 = {"replicas": COUNT, "constraints": ["node.labels.ok!=no"], "affinities": {"node.id==n1": 1}}


class Swarm(ReconcilerHarness):
    def __init__(self, keys):
        self.largest = 0
        super().__init__(COUNT, twins=False, history=1, ingress=False)
        self.network("net")
        self.web = self.create(service_spec("web", image="v1", networks=["net-net"], **keys))
        self.run(1)

    def _installed(self, commit):
        self.largest = max(self.largest, len(commit.changes))

    def outcome(self):
        return sorted(
            (t.slot, t.state, t.desired_state, t.spec.container.image) for t in self.tasks()
        )


def update(swarm):
    swarm.change(swarm.web, image="v2")


def drain(swarm):
    swarm.node("n1", availability=Availability.DRAIN)


CASES = {
    "scale up": ({}, lambda swarm: swarm.change(swarm.web, replicas=COUNT)),
    "scale down": (ON_N1, lambda swarm: swarm.change(swarm.web, replicas=0)),
    "remove": (ON_N1, lambda swarm: swarm.remove(swarm.web)),
    "update": (ON_N1 | {"update_parallelism": 0}, update),
    "update without nodes": (ON_N1 | {"reserve_cpu": 1}, update),
    "global": ({}, lambda swarm: swarm.create(service_spec("all", image="v1", mode="global"))),
    "job": ({"mode": "replicated-job", "replicas": COUNT}, update),
    "global job": ({"mode": "global-job"}, update),
    "drain": (ON_N1, drain),
    "start-first drain": (ON_N1 | {"update_order": "start-first"}, drain),
    "removed node": (ON_N1, lambda swarm: swarm.forget_node("n1")),
}


@pytest.mark.parametrize(("keys", "change"), CASES.values(), ids=CASES)
def test_small_turns_reach_the_same_result(keys, change):
    unlimited = Swarm(keys)
    change(unlimited)
    unlimited.run(8)
    for has_new_leader in (False, True):
        swarm = Swarm(keys)
        swarm.changes_max, swarm.largest = WRITES_MAX, 0
        change(swarm)
        assert swarm.largest <= WRITES_MAX + 1  # one step may stop a task and create another
        if has_new_leader:
            swarm.rebuild()
        swarm.run(8)
        assert swarm.outcome() == unlimited.outcome()

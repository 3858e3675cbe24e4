"""The simulator's check of how fast a slot gets new tasks."""

from types import SimpleNamespace

import pytest

from pyswarm import service_spec
from simulator.checks.slots import SlotChecker
from support.reconciler_harness import ReconcilerHarness


def violations(*causes):
    """Show the checker one new task of the same slot for each cause, all at the same time."""
    swarm, checker, found = ReconcilerHarness(1, ingress=False), SlotChecker(), []
    (task,) = swarm.tasks(swarm.create(service_spec("web", image="v1")))
    for version, cause in enumerate(causes, 1):
        because = SimpleNamespace(code=cause)
        change = SimpleNamespace(kind="task", old=None, new=task, because=because)
        commit = SimpleNamespace(version=version, stamp=0.0, changes=[change])
        found += checker.check(swarm.store, commit)
    return found


@pytest.mark.parametrize("causes", [("drained", "update-slot"), ("update-slot", "drained")])
def test_the_tasks_of_a_drain_and_of_an_update_may_each_get_a_successor(causes):
    assert not violations(causes[0], "restart", causes[1], "restart")


@pytest.mark.parametrize(
    "causes",
    [
        ("restart", "restart", "restart", "restart"),
        ("drained", "restart", "drained", "restart"),
        ("update-slot", "restart", "update-slot", "restart"),
        ("drained", "update-slot", "restart", "restart"),
        ("drained", "restart", "update-slot", "retry"),
    ],
)
def test_a_cause_that_repeats_within_the_restart_delay_is_a_violation(causes):
    assert len(violations(*causes)) == 1

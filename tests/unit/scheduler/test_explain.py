"""Nodes that are rejected for the same reason are grouped in an explanation."""

from __future__ import annotations

import pytest

from pyswarm.model import TaskState
from pyswarm.scheduler.explain import Rejected, together
from support.scheduler_harness import SchedulerHarness


def test_nodes_that_lack_the_same_are_named_together() -> None:
    needs = "needs node.hostname==node-9"
    assert together(
        [
            Rejected("node-1", "needs 2 GiB of memory, node-1 has 1 GiB free of 1 GiB"),
            Rejected("node-10", "needs 2 GiB of memory, node-10 has 1 GiB free of 1 GiB"),
            Rejected("node-2", "node-2 is down"),
            Rejected("node-3", f"{needs}, node-3 has 'node-3'"),
            Rejected("node-4", "needs node.labels.disk==ssd, node-4 lacks that label"),
        ]
    ) == [
        "needs 2 GiB of memory, each of 2 nodes has 1 GiB free of 1 GiB (node-1, node-10)",
        "node-2 is down",
        f"{needs}, node-3 has 'node-3'",
        "needs node.labels.disk==ssd, node-4 lacks that label",
    ]


def test_a_task_waits_behind_only_earlier_tasks_whose_room_it_could_use():
    swarm = SchedulerHarness(a=4, b=4)
    swarm.job("batch", 1, on="ab")
    swarm.add("first", 4)
    swarm.add("second", 4)
    swarm.add("small", 1)
    swarm.add("picky", 1, constraints=["node.id==b"])
    behind = [swarm.explain(f"{name}.1").behind for name in ("first", "second", "small", "picky")]
    assert behind == [(), (), ("first", "second"), ("second",)]
    assert "reserved" not in str(swarm.explain("first.1").rejections)


def test_a_global_task_is_explained_by_its_own_node_alone():
    swarm = SchedulerHarness(a=1, b=1)
    for name in ("x", "y"):
        swarm.add(name, 1)
        swarm.write(f"{name}.1", state=TaskState.FAILED, desired_state=TaskState.READY)
    swarm.service("agent", 1)
    swarm.task("agent", slot=0, node_id="b")
    found = swarm.explain("agent.1")
    assert (found.behind, [one.node for one in found.rejections["resources"]]) == (("y",), ["b"])
    assert "reserved for y" in found._repr_html_()


@pytest.mark.parametrize(
    "fields",
    [
        {"desired_state": TaskState.COMPLETE},
        {"desired_state": TaskState.SHUTDOWN},
        {"state": TaskState.FAILED},
    ],
)
def test_the_explained_task_never_counts_in_its_own_ranking(fields):
    swarm = SchedulerHarness(a=1, b=1)
    swarm.add("web", on="ab")
    swarm.write("web.2", **fields)
    assert [(one.node, one.tasks, one.place) for one in swarm.explain("web.2").ranking] == [
        ("b", 0, 1),
        ("a", 1, 2),
    ]


def test_stored_reservations_are_explained_before_the_first_decision():
    swarm = SchedulerHarness(a=4)
    swarm.job("batch", 1)
    swarm.add("large", 4)
    swarm.add("small", 1)
    swarm.scheduler = swarm.rebuilt()
    assert swarm.explain("small.1").behind == ("large",)


def test_a_task_is_not_said_to_wait_behind_a_later_one():
    swarm = SchedulerHarness(a=4)
    swarm.job("batch", 2)
    swarm.add("gang", 1, 5, gang=True)
    swarm.add("large", 4)
    assert swarm.where("large") == "(a)" and swarm.explain("gang.1").behind == ()

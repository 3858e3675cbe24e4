"""The names that a task has on its networks."""

from __future__ import annotations

import pytest

from pyswarm._core.agent.context import own_addresses
from pyswarm._core.dispatch.network_table import task_on
from pyswarm.model import NetworkAttachment, NodeState, Task, TaskState, replace, service_spec
from pyswarm.model.requests import LeaveNode
from support.control_harness import ControlHarness

CONTAINER = "0123456789ab" + "f" * 52


def task(container_id="", **options):
    return Task(
        "t1",
        "s1",
        service_spec("web", image="web", networks=["back", "front"], **options).task,
        slot=2,
        node_id="w",
        state=TaskState.RUNNING,
        container_id=container_id,
        service_name="web",
        service_labels={"bad": "a\n10.0.0.9 db"},
        networks=(
            NetworkAttachment("ingress", ("10.0.0.4/24",)),
            NetworkAttachment("back", ("10.0.1.3/24",), ("www",)),
            NetworkAttachment("front", ("10.0.2.3/24",)),
        ),
    )


@pytest.mark.parametrize(
    ("container_id", "hostname", "names"),
    [
        ("", "", ()),
        (CONTAINER, "", ("0123456789ab",)),
        (CONTAINER, "fixed", ("0123456789ab", "fixed")),
        ("", "node-{{.Task.Slot}}.{{.Node.Hostname}}", ("node-2.host-w",)),
        ("", "{{.Service.Labels.bad}}", ()),
        ("", "{{.Service.Labels.missing}}", ()),
        ("", "localhost", ()),
    ],
)
def test_a_host_name_is_a_name_on_the_task_s_networks(container_id, hostname, names):
    harness = ControlHarness()
    harness.node("w")
    member = task_on("back", task(container_id, hostname=hostname), harness.store)
    assert member.aliases == ("www", *names)


def test_a_task_s_own_addresses_are_not_those_of_ingress():
    assert own_addresses(task()) == ["10.0.1.3", "10.0.2.3"]


@pytest.mark.parametrize("state", [*NodeState, "left"])
def test_a_stopping_task_stays_in_its_service_unless_its_node_is_lost(state):
    harness = ControlHarness()
    harness.node("w", NodeState.READY if state == "left" else state)
    if state == "left":
        harness.ask(LeaveNode("w"))
    member = task_on("back", replace(task(), desired_state=TaskState.SHUTDOWN), harness.store)
    assert member.service_id == ("" if state is NodeState.DOWN else "s1")

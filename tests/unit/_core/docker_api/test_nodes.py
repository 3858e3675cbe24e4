"""``/nodes``: list, filters, inspect, update, remove."""

from __future__ import annotations

import json
from typing import Any

import pytest

from pyswarm.model import NodeDescription, NodeState, Role, replace
from pyswarm.model.requests import LeaveNode
from unit._core.docker_api.in_memory_api import SELF, InMemoryApi


@pytest.fixture
def api() -> InMemoryApi:
    api = InMemoryApi()
    api.desk.node(SELF, manager=1)
    node = api.desk.node("n2", NodeState.DOWN)
    labelled = NodeDescription(hostname="worker-2", engine_labels={"disk": "ssd"})
    api.desk.put(replace(node, description=labelled))
    api.reachability = {SELF: "reachable"}
    return api


def ids(api: InMemoryApi, filters: Any) -> list[str]:
    return [one["ID"] for one in api.get(f"/nodes?filters={json.dumps(filters)}")]


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, [SELF, "n2"]),
        ({"role": ["manager"]}, [SELF]),
        ({"role": ["worker"]}, ["n2"]),
        ({"role": {"worker": True, "manager": True}}, [SELF, "n2"]),
        ({"membership": ["pending"]}, []),
        ({"name": ["worker"]}, ["n2"]),
        ({"label": ["disk=ssd"]}, ["n2"]),
        ({"node.label": ["zone"]}, []),
        ({"id": ["n"]}, ["n2"]),
    ],
)
def test_node_list_applies_filters(api: InMemoryApi, filters: Any, expected: list[str]) -> None:
    assert ids(api, filters) == expected


def test_manager_status_shows_leader_and_reachability(api: InMemoryApi) -> None:
    shown = api.get(f"/nodes/{SELF}")
    assert shown["ManagerStatus"] == {
        "Leader": True,
        "Reachability": "reachable",
        "Addr": f"{SELF}:2377",
    }
    api.reachability = {SELF: "unreachable"}
    assert api.get(f"/nodes/{SELF}")["ManagerStatus"]["Reachability"] == "unreachable"
    assert "ManagerStatus" not in api.get("/nodes/worker-2")


def test_manager_that_left_is_unreachable_until_demoted(api: InMemoryApi) -> None:
    """Docker shows it this way, although the node is no longer a Raft member."""
    api.desk.node("n3", manager=2)
    api.desk.ask(LeaveNode("n3", True))
    node = api.desk.put(
        replace(api.desk.store.node("n3"), role=Role.WORKER, manager=None, addr="10.0.0.3:2377")
    )
    shown = api.get("/nodes/n3")
    assert shown["ManagerStatus"] == {"Reachability": "unreachable", "Addr": "10.0.0.3:2377"}
    assert (shown["Spec"]["Role"], shown["Status"]["State"]) == ("manager", "down")
    assert ids(api, {"role": ["manager"]}) == [SELF, "n3"]
    status, text = api.status_and_message("DELETE", "/nodes/n3?force=1")
    assert status == 400
    assert text.endswith("It must be demoted to worker before removal")
    path, spec = f"/v1.41/nodes/n3/update?version={node.version}", shown["Spec"]
    assert api.request("POST", path, {**spec, "Role": "worker"}).status == 200
    shown = api.get("/nodes/n3")
    assert "ManagerStatus" not in shown
    assert shown["Spec"]["Role"] == "worker"
    assert api.request("DELETE", "/v1.41/nodes/n3").status == 200


def test_an_update_sets_labels_availability_and_name(api: InMemoryApi) -> None:
    version = api.get("/nodes/n2")["Version"]["Index"]
    spec = {"Name": "two", "Labels": {"zone": "a"}, "Role": "worker", "Availability": "Drain"}
    answer = api.request("POST", f"/v1.41/nodes/n2/update?version={version}", spec)
    assert (answer.status, answer.body) == (200, b"")
    assert api.get("/nodes/n2")["Spec"] == {**spec, "Availability": "drain"}
    assert ids(api, {"node.label": ["zone=a"]}) == ["n2"]


def test_remove_takes_force_in_any_form(api: InMemoryApi) -> None:
    api.desk.node("n3")
    assert api.status_and_message("DELETE", "/nodes/n3")[0] == 400
    assert api.request("DELETE", "/v1.41/nodes/n3?force=1").status == 200
    assert api.request("DELETE", "/v1.41/nodes/n2").status == 200
    assert ids(api, {}) == [SELF]


@pytest.mark.parametrize(
    ("addr", "shown"),
    [
        ("10.0.0.1:2377", "10.0.0.1"),
        ("10.0.0.1", "10.0.0.1"),
        ("[fe80::1]:2377", "fe80::1"),
        ("fe80::1", "fe80::1"),
        ("manager.example:2377", "manager.example"),
    ],
)
def test_a_nodes_address_has_no_port(api: InMemoryApi, addr: str, shown: str) -> None:
    node = api.desk.store.node("n2")
    assert node is not None
    api.desk.put(replace(node, addr=addr))
    assert api.get("/nodes/n2")["Status"]["Addr"] == shown

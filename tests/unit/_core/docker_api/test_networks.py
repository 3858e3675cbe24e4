"""``/networks``: the swarm's and the node-local ones, inspection, create, remove, prune."""

from __future__ import annotations

import json
from typing import Any

import pytest

from pyswarm._core.docker_api.host_operations import (
    NEVER_JOINED,
    WORKER,
    HostState,
    HostStatus,
    NoManager,
)
from pyswarm._core.docker_api.local import AttachedNetworks
from pyswarm.errors import Unavailable
from pyswarm.model import Network, NetworkAttachment, Service, TaskState, replace
from unit._core.docker_api import golden_objects as made
from unit._core.docker_api.in_memory_api import SELF, InMemoryApi, task_of


@pytest.fixture
def api() -> InMemoryApi:
    api = InMemoryApi()
    api.desk.node(SELF, manager=1)
    api.post("/networks/create", {"Name": "my-network", "Driver": "overlay", "IPAM": {}})
    return api


def names(api: InMemoryApi, **filters: list[str]) -> list[str]:
    query = f"?filters={json.dumps(filters)}" if filters else ""
    return sorted(one["Name"] for one in api.get(f"/networks{query}"))


LOCAL = ["bridge", "docker_gwbridge", "host", "none"]


def test_all_networks_are_listed(api: InMemoryApi) -> None:
    assert names(api) == sorted([*LOCAL, "ingress", "my-network"])


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({"scope": ["swarm"]}, ["ingress", "my-network"]),
        ({"driver": ["overlay"], "name": ["my"]}, ["my-network"]),
        ({"name": ["^my-network$"]}, ["my-network"]),
        ({"name": ["^my$"]}, []),
        ({"type": ["builtin"]}, ["bridge", "host", "none"]),
        ({"dangling": ["true"]}, ["ingress", "my-network"]),
        ({"label": ["x"]}, []),
    ],
)
def test_network_list_applies_filters(api: InMemoryApi, filters: Any, expected: list[str]) -> None:
    assert names(api, **filters) == expected


def test_local_networks_look_as_recorded(api: InMemoryApi) -> None:
    recorded = {one["Name"]: one for one in made.recorded("networks_leader")}
    for shown in api.get("/networks"):
        if shown["Name"] not in ("host", "none"):
            continue
        wanted = dict(recorded[shown["Name"]], Id=shown["Id"], Created=shown["Created"])
        assert json.dumps(shown) == json.dumps(wanted)
        assert len(shown["Id"]) == 64


def test_enable_ipv4_is_shown_only_to_newer_clients(api: InMemoryApi) -> None:
    answer = api.request("GET", "/v1.48/networks/my-network")
    assert json.loads(answer.body)["EnableIPv4"] is True
    assert "EnableIPv4" not in api.get("/networks/my-network")


def test_network_unused_on_this_node_lists_no_containers(api: InMemoryApi) -> None:
    shown = api.get("/networks/my-network?verbose=true")
    recorded = made.recorded("network_my-network_verbose")
    assert list(shown) == list(recorded)
    assert shown["Containers"] is None and shown["Labels"] is None


def test_network_members_are_shown_as_recorded(api: InMemoryApi) -> None:
    recorded = made.recorded("network_my-network_with_tasks")
    network = api.get("/networks/my-network")["Id"]
    spec = {"Name": "full3", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}}
    id = api.post("/services/create", spec)["ID"]
    service = api.desk.store.service(id)
    assert isinstance(service, Service)
    on = {"state": TaskState.RUNNING, "slot": 1, "node_id": SELF, "container_id": "c" * 64}
    attached = (NetworkAttachment(network, ("10.0.1.4/24",)),)
    task = api.desk.put(task_of(service, "t1", networks=attached, **on))
    node = api.desk.store.node(SELF)
    assert node is not None
    lb = (NetworkAttachment(network, ("10.0.1.5/24",)),)
    api.desk.put(replace(node, attachments=lb, addr="10.99.0.18:2377"))
    shown = api.get("/networks/my-network?verbose=true")
    assert list(shown) == list(recorded)
    assert shown["Peers"][0]["IP"] == recorded["Peers"][0]["IP"]
    assert list(shown["Containers"]) == ["c" * 64, "lb-my-network"]
    lb_shown, lb_wanted = (one["Containers"]["lb-my-network"] for one in (shown, recorded))
    assert dict(lb_shown, EndpointID="") == dict(lb_wanted, EndpointID="")
    assert len(lb_shown["EndpointID"]) == len(lb_wanted["EndpointID"])
    assert shown["Containers"]["c" * 64]["Name"] == task.name
    assert list(shown["Services"]) == ["full3"]
    assert list(shown["Services"]["full3"]) == list(recorded["Services"]["full3"])
    assert shown["Services"]["full3"]["VIP"] == "", "clients decode it as an address"
    assert "Services" not in api.get("/networks/my-network")


def test_driver_options_include_the_allocated_vxlan_id(api: InMemoryApi) -> None:
    body = {"Name": "safe", "Driver": "overlay", "Options": {"encrypted": ""}, "Labels": {"a": "b"}}
    api.post("/networks/create", body)
    shown = api.get("/networks/safe")
    assert list(shown["Options"]) == [
        "com.docker.network.driver.overlay.vxlanid_list",
        "encrypted",
    ]
    assert shown["Labels"] == {"a": "b"}


@pytest.mark.parametrize(
    ("body", "version", "status", "text"),
    [
        ({"Driver": "overlay"}, "1.41", 500, "invalid name: "),
        ({"Driver": "overlay"}, "1.44", 400, "invalid name: name is empty"),
        (
            {"Name": "none", "Driver": "overlay"},
            "1.41",
            403,
            "operation is not permitted on predefined none network ",
        ),
        (
            {"Name": "a", "Driver": "overlay", "Scope": "local"},
            "1.41",
            403,
            "cannot downgrade network scope for overlay networks",
        ),
        (
            {"Name": "host", "Driver": "overlay"},
            "1.41",
            409,
            "network with name host already exists",
        ),
        (
            {"Name": "a", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "x"}]}},
            "1.44",
            400,
            "invalid JSON: netip.ParsePrefix(\"x\"): no '/'",
        ),
        (
            {"Name": "a", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "300.1.1.0/24"}]}},
            "1.41",
            500,
            "Invalid subnet 300.1.1.0/24 : invalid CIDR address: 300.1.1.0/24",
        ),
        (
            {"Name": "a"},
            "1.41",
            501,
            "local networks (bridge): this node has no networks of its own, only the swarm's",
        ),
    ],
)
def test_invalid_network_create_is_rejected(
    api: InMemoryApi, body: Any, version: str, status: int, text: str
) -> None:
    assert api.status_and_message("POST", "/networks/create", body, version) == (status, text)


@pytest.mark.parametrize(
    ("refusal", "state", "version", "status", "start"),
    [
        (WORKER, HostState.ACTIVE, "1.41", 403, "Cannot create a multi-host network from a worker"),
        (NEVER_JOINED, HostState.INACTIVE, "1.41", 500, NEVER_JOINED),
        (WORKER, HostState.ACTIVE, "1.44", 403, NEVER_JOINED),
    ],
)
def test_network_create_fails_without_a_manager(
    refusal: str, state: HostState, version: str, status: int, start: str
) -> None:
    api = InMemoryApi(refusal=NoManager(refusal))
    api.status = HostStatus(state=state)
    body = {"Name": "a", "Driver": "overlay"}
    told = api.status_and_message("POST", "/networks/create", body, version)
    assert told[0] == status and told[1].startswith(start)


def test_local_networks_are_there_outside_a_swarm() -> None:
    api = InMemoryApi(refusal=NoManager(NEVER_JOINED))
    api.status = HostStatus()
    assert names(api) == ["bridge", "host", "none"]
    assert api.post("/networks/prune") == {"NetworksDeleted": None}


def test_networks_are_listed_without_a_leader(api: InMemoryApi) -> None:
    ingress, _ = put_on(api, "ingress", "my-network")
    api.post("/networks/create", {"Name": "elsewhere", "Driver": "overlay"})
    lost = InMemoryApi(api.desk, refusal=Unavailable("no leader", details={"managers": 3}))
    assert names(lost) == [*LOCAL[:3], "ingress", "my-network", "none"], "those it is on"
    for name in ("ingress", "my-network"):
        assert lost.get(f"/networks/{name}") == api.get(f"/networks/{name}")
    assert lost.status_and_message("DELETE", f"/networks/{ingress.id}")[0] == 500
    assert lost.status_and_message("DELETE", "/networks/elsewhere")[0] == 404


def put_on(api: InMemoryApi, *names: str) -> list[Network]:
    """Let this node be on these networks."""
    networks = [api.desk.store.by_name("network", name) for name in names]
    attached = [
        NetworkAttachment(one.id, (f"10.0.{number}.5/24",)) for number, one in enumerate(networks)
    ]
    node = api.desk.store.node(SELF)
    api.desk.put(replace(node, attachments=tuple(attached), addr="10.99.0.11:2377"))
    return networks


def test_a_worker_shows_the_networks_that_it_is_on(api: InMemoryApi) -> None:
    spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}}
    service = api.desk.store.service(api.post("/services/create", spec)["ID"])
    ingress, private = put_on(api, "ingress", "my-network")
    attached = (NetworkAttachment(private.id, ("10.0.1.4/24",)),)
    running = {"state": TaskState.RUNNING, "node_id": SELF, "container_id": "c" * 64}
    api.desk.put(task_of(service, "t1", networks=attached, **running))
    worker = InMemoryApi(api.desk, refusal=NoManager(WORKER))
    assert names(worker, scope=["swarm"]) == []
    worker.attached_networks = AttachedNetworks(api.desk.store.node(SELF), (ingress, private))
    assert names(worker) == sorted([*LOCAL, "ingress", "my-network"])
    [recorded] = [one for one in made.recorded("networks_worker") if one["Ingress"]]
    [listed] = [one for one in worker.get("/networks") if one["Ingress"]]
    assert list(listed) == [field for field in recorded if field != "Peers"]
    assert [listed[field] for field in ("Containers", "Labels")] == [{}, {}]
    for reference in ("ingress", "my-network", private.id[:8]):
        shown = api.get(f"/networks/{reference}")
        del shown["Peers"]  # a worker has no list of peers here
        assert worker.get(f"/networks/{reference}") == shown
    assert "c" * 64 in worker.get("/networks/my-network")["Containers"]
    [container] = worker.get("/containers/json")
    assert list(container["NetworkSettings"]["Networks"]) == ["my-network"]
    assert worker.status_and_message("GET", "/networks/nosuch") == (404, "network nosuch not found")
    assert worker.status_and_message("DELETE", "/networks/my-network") == (503, WORKER)


def test_remove_and_prune_keep_predefined_and_used_networks(api: InMemoryApi) -> None:
    assert api.status_and_message("DELETE", "/networks/host") == (
        403,
        "host is a pre-defined network and cannot be removed",
    )
    for name, labels in (("a", {}), ("b", {"keep": "1"}), ("c", {})):
        body = {"Name": name, "Driver": "overlay", "Labels": labels}
        api.post("/networks/create", body)
    template = {"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "c"}]}
    api.post("/services/create", {"Name": "web", "TaskTemplate": template})
    assert api.request("DELETE", "/v1.41/networks/my-network").status == 204
    gone = api.post('/networks/prune?filters={"label!":["keep"]}')
    assert gone == {"NetworksDeleted": ["a"]}
    assert names(api, scope=["swarm"]) == ["b", "c", "ingress"]


@pytest.mark.parametrize(
    ("until", "gone"),
    [("1h", None), ("0s", ["my-network"]), ("99999999999", ["my-network"]), ("1", None)],
)
def test_prune_keeps_networks_newer_than_the_until_filter(
    api: InMemoryApi, until: str, gone: Any
) -> None:
    query = f'/networks/prune?filters={{"until":["{until}"]}}'
    assert api.post(query) == {"NetworksDeleted": gone}
    told = api.status_and_message("POST", query.replace(until, "soon"), version="1.44")
    assert told == (400, "invalid filter 'until=[soon]'")


def test_task_containers_cannot_be_connected_or_disconnected(api: InMemoryApi) -> None:
    spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}}
    service = api.desk.store.service(api.post("/services/create", spec)["ID"])
    assert service is not None
    api.desk.put(task_of(service, "t1", node_id=SELF, container_id="c" * 64))
    told = {
        verb: api.status_and_message(
            "POST", f"/networks/my-network/{verb}", {"Container": "c" * 64}
        )[0]
        for verb in ("connect", "disconnect")
    }
    assert told == {"connect": 501, "disconnect": 403}
    assert (
        api.status_and_message("POST", "/networks/nosuch/connect", {"Container": "cafe"})[0] == 404
    )


@pytest.mark.parametrize("name", ["host", "bridge"])
def test_a_service_can_name_a_predefined_network_by_its_listed_id(api: InMemoryApi, name) -> None:
    task = {
        "ContainerSpec": {"Image": "x"},
        "Networks": [{"Target": api.get(f"/networks/{name}")["Id"]}],
    }
    api.post("/services/create", {"Name": "web", "TaskTemplate": task})
    [shown] = api.get("/services/web")["Spec"]["TaskTemplate"]["Networks"]
    assert api.get(f"/networks/{shown['Target']}")["Name"] == name


@pytest.mark.parametrize(
    ("member", "force", "status"),
    [("ingress-endpoint", True, 200), ("ingress-endpoint", False, 404), ("x-endpoint", True, 404)],
)
def test_the_load_balancer_can_be_disconnected_by_force(
    api: InMemoryApi, member, force, status
) -> None:
    body = {"Container": member, "Force": force}
    assert api.status_and_message("POST", "/networks/ingress/disconnect", body)[0] == status


def test_an_overlay_network_without_ipv4_is_refused(api: InMemoryApi) -> None:
    body = {"Name": "six", "Driver": "overlay", "EnableIPv4": False}
    assert api.status_and_message("POST", "/networks/create", body, "1.52")[0] == 400
    assert "six" not in names(api)

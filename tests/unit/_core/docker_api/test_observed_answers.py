"""Responses match those observed from a Docker engine with API 1.41.

Each case was found by asking both and comparing; the answers below are the engine's.
"""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

import pytest

from pyswarm._core.docker_api.host_operations import NEVER_JOINED, NoManager
from pyswarm.model import Endpoint, VirtualIP, replace
from unit._core.docker_api.in_memory_api import InMemoryApi


@pytest.fixture
def api() -> InMemoryApi:
    return InMemoryApi()


def body(**changes: Any) -> dict[str, Any]:
    """A service without tasks; ``changes`` are fields of its container."""
    return {
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox", **changes}},
        "Mode": {"Replicated": {"Replicas": 0}},
    }


def filtered(path: str, filters: str) -> str:
    return f"{path}?filters={quote(filters)}"


# -- services


def test_only_existing_defaults_are_inserted(api: InMemoryApi) -> None:
    api.post("/services/create", body())
    full = api.get("/services/web?insertDefaults=true")["Spec"]
    assert full["TaskTemplate"]["Resources"] == {}
    assert full["TaskTemplate"]["Placement"] == {}
    assert "EndpointSpec" not in full


def test_empty_parts_of_a_service_keep_their_form(api: InMemoryApi) -> None:
    spec = body(Labels={"a": None})
    spec["TaskTemplate"]["Placement"] = {"Preferences": [{"Spread": {}}]}
    named = {"GenericResources": [{"NamedResourceSpec": {}}]}
    spec["TaskTemplate"]["Resources"] = {"Reservations": named}
    api.post("/services/create", spec)
    shown = api.get("/services/web")["Spec"]["TaskTemplate"]
    assert shown["ContainerSpec"]["Labels"] == {"a": ""}
    assert shown["Placement"] == {"Preferences": [{"Spread": {"SpreadDescriptor": ""}}]}
    assert shown["Resources"]["Reservations"] == named


def test_empty_volume_driver_config_is_preserved(api: InMemoryApi) -> None:
    said: dict[str, Any] = {"NoCopy": True, "DriverConfig": {}}
    mounts = [
        {"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": said},
        {"Type": "volume", "Source": "w", "Target": "/w", "VolumeOptions": {"NoCopy": True}},
    ]
    api.post("/services/create", body(Mounts=mounts))
    shown = api.get("/services/web")["Spec"]["TaskTemplate"]["ContainerSpec"]
    assert shown["Mounts"] == mounts


def test_resolution_mode_must_be_lowercase(api: InMemoryApi) -> None:
    spec = {**body(), "EndpointSpec": {"Mode": "DNSRR"}}
    told = api.status_and_message("POST", "/services/create", spec)
    assert told == (400, 'invalid resolution mode: "DNSRR"')


def test_volume_template_errors_name_the_key(api: InMemoryApi) -> None:
    options = {"Labels": {"a": "{{.X}}"}}
    mount = {"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": options}
    status, text = api.status_and_message("POST", "/services/create", body(Mounts=[mount]))
    assert status == 400
    assert 'expanding volume labels: expanding map entry "a"="{{.X}}": template:' in text


def test_the_mode_of_an_endpoint_is_shown_once_there_is_one(api: InMemoryApi) -> None:
    api.post("/services/create", {**body(), "EndpointSpec": {"Mode": "vip"}})
    assert api.get("/services/web")["Endpoint"] == {"Spec": {}}
    (service,) = api.desk.store.services()
    api.desk.put(replace(service, endpoint=Endpoint()))
    assert api.get("/services/web")["Endpoint"] == {"Spec": {"Mode": "vip"}}
    nowhere = Endpoint(virtual_ips=(VirtualIP("host-id", ""),))
    api.desk.put(replace(service, endpoint=nowhere))
    shown = api.get("/services/web")["Endpoint"]
    assert shown == {"Spec": {"Mode": "vip"}}, "Prometheus rejects a virtual IP without an address"


def test_plugin_runtime_is_rejected() -> None:
    task = {"Runtime": "plugin", "PluginSpec": {"name": "p", "remote": "p"}}
    spec = {"Name": "web", "TaskTemplate": task, "Mode": {"Global": {}}}
    told = InMemoryApi().status_and_message("POST", "/services/create", spec)
    assert told == (500, 'runtime type "plugin" only supported in experimental')
    outside = InMemoryApi(refusal=NoManager(NEVER_JOINED))
    assert outside.status_and_message("POST", "/services/create", spec)[0] == 503


# -- lists


NO_FILTERS = [
    ("abc", "invalid character 'a' looking for beginning of value"),
    ('{"name":{"s":1}}', "json: cannot unmarshal number into Go value of type bool"),
    (
        '{"name":["s"],"id":{"s":true}}',
        "json: cannot unmarshal array into Go value of type map[string]bool",
    ),
]


@pytest.mark.parametrize(("filters", "text"), NO_FILTERS)
@pytest.mark.parametrize("path", ["services", "tasks", "nodes", "secrets", "configs", "networks"])
def test_malformed_filters_are_rejected(
    api: InMemoryApi, path: str, filters: str, text: str
) -> None:
    told = api.status_and_message("GET", filtered(f"/{path}", filters))
    assert told == (400 if path == "services" else 500, text)
    told = api.status_and_message("GET", filtered(f"/{path}", filters), version="1.44")
    assert told == (400, "invalid filter")


@pytest.mark.parametrize("path", ["secrets", "configs"])
@pytest.mark.parametrize(
    ("filters", "found"),
    [
        ('{"name":["S"]}', "Some"),
        ('{"name":["so"]}', "Some"),
        ('{"name":["t","so"]}', "Some That"),
        ('{"name":["ome"]}', ""),
        ('{"name":["so"],"id":["-"]}', "Some"),
        ('{"name":["so"],"label":["a"]}', ""),
        ('{"name":[null]}', "Some That"),
    ],
)
def test_secrets_and_configs_are_found_by_name(
    api: InMemoryApi, path: str, filters: str, found: str
) -> None:
    for name in ("Some", "That"):
        api.post(f"/{path}/create", {"Name": name, "Data": "eA=="})
    names = {one["Spec"]["Name"] for one in api.get(filtered(f"/{path}", filters))}
    assert names == set(found.split())
    assert api.get(f"/{path}/SOME")["Spec"]["Name"] == "Some"


def test_service_names_are_case_sensitive(api: InMemoryApi) -> None:
    api.post("/services/create", body())
    assert api.status_and_message("GET", "/services/WEB") == (404, "service WEB not found")
    assert api.get(filtered("/services", '{"name":["W"]}')) == []


def test_empty_runtime_filter_matches_everything(api: InMemoryApi) -> None:
    api.post("/services/create", body())
    assert len(api.get(filtered("/services", '{"runtime":[]}'))) == 1


def test_empty_reference_is_a_prefix_of_every_id(api: InMemoryApi) -> None:
    wanted = filtered("/tasks", '{"service":[""]}')
    assert api.status_and_message("GET", wanted) == (404, "service  not found")
    for name in ("one", "two"):
        api.post("/services/create", {**body(), "Name": name})
    assert api.status_and_message("GET", wanted) == (400, "service  is ambiguous (2 matches found)")


@pytest.mark.parametrize(
    "target",
    [
        filtered("/nodes", '{"role":["x"]}'),
        filtered("/nodes", '{"membership":["x"]}'),
        filtered("/tasks", '{"desired-state":["x"]}'),
    ],
)
def test_filter_values_are_validated_only_on_managers(target: str) -> None:
    assert InMemoryApi().status_and_message("GET", target)[0] == 500
    assert InMemoryApi(refusal=NoManager(NEVER_JOINED)).status_and_message("GET", target)[0] == 503


# -- networks


BAD_DANGLING = 'invalid value for filter \'dangling\', must be "true" (or "1"), or "false" (or "0")'


@pytest.mark.parametrize(
    ("filters", "status", "text", "newer"),
    [
        ('{"type":["x"]}', 500, "invalid filter: 'type'='x'", "invalid filter 'type=[x]'"),
        ('{"dangling":["x"]}', 400, BAD_DANGLING, "invalid filter 'dangling=[x]'"),
        (
            '{"dangling":["true","false"]}',
            400,
            'got more than one value for filter key "dangling"',
            "",
        ),
    ],
)
def test_network_filter_errors_depend_on_the_api_version(
    api: InMemoryApi, filters: str, status: int, text: str, newer: str
) -> None:
    target = filtered("/networks", filters)
    assert api.status_and_message("GET", target) == (status, text)
    assert api.status_and_message("GET", target, version="1.44") == (400 if newer else 200, newer)


@pytest.mark.parametrize(
    ("changes", "status", "text"),
    [
        ({"Name": "default"}, 403, "operation is not permitted on predefined default network "),
        (
            {"Driver": "", "Scope": "swarm"},
            400,
            "rpc error: code = InvalidArgument desc = driver name: if driver is specified name is "
            "required",
        ),
        (
            {"Driver": "null", "Scope": "swarm"},
            400,
            "rpc error: code = InvalidArgument desc = error during lookup of plugin null",
        ),
        ({"IPAM": {"Config": [{}]}}, 500, "Invalid subnet  : invalid CIDR address: "),
        (
            {"IPAM": {"Config": [{"Gateway": "10.9.0.1"}]}},
            500,
            "Invalid subnet  : invalid CIDR address: ",
        ),
    ],
)
def test_invalid_networks_are_rejected(
    api: InMemoryApi, changes: dict[str, Any], status: int, text: str
) -> None:
    network = {"Name": "net", "Driver": "overlay", **changes}
    assert api.status_and_message("POST", "/networks/create", network) == (status, text)


def test_options_of_address_management_are_kept_and_shown(api: InMemoryApi) -> None:
    ipam = {"Driver": "default", "Options": {"a": "b"}}
    api.post("/networks/create", {"Name": "net", "Driver": "overlay", "IPAM": ipam})
    (shown,) = api.get(filtered("/networks", '{"name":["net"]}'))
    assert shown["IPAM"]["Options"] == {"a": "b"}


@pytest.mark.parametrize("path", ["secrets", "configs"])
def test_options_of_templating_are_kept_and_shown(api: InMemoryApi, path: str) -> None:
    templating = {"Name": "golang", "Options": {"a": "b"}}
    made = {"Name": "one", "Data": "eA==", "Templating": templating}
    api.post(f"/{path}/create", made)
    assert api.get(f"/{path}/one")["Spec"]["Templating"] == templating


def test_network_list_accepts_a_trailing_slash(api: InMemoryApi) -> None:
    assert api.get("/networks/") == api.get("/networks")


def test_network_connect_requires_a_container_name(api: InMemoryApi) -> None:
    for verb in ("connect", "disconnect"):
        told = api.status_and_message("POST", f"/networks/nope/{verb}", {})
        assert told == (400, 'invalid name or ID supplied: ""')


def test_network_prune_rejects_an_invalid_until_filter(api: InMemoryApi) -> None:
    target = filtered("/networks/prune", '{"until":["x"]}')
    text = 'failed to parse value as time or duration: "x"'
    assert api.status_and_message("POST", target) == (500, text)


# -- the swarm


def test_invalid_swarm_spec_is_rejected_only_on_managers(api: InMemoryApi) -> None:
    settings = {"Name": "mine"}
    told = api.status_and_message("POST", "/swarm/update?version=1", settings)
    assert told == (400, 'swarm spec must be named "default"')
    outside = InMemoryApi(refusal=NoManager(NEVER_JOINED))
    assert outside.status_and_message("POST", "/swarm/update?version=1", settings) == (
        503,
        NEVER_JOINED,
    )

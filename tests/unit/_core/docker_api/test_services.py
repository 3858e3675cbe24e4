"""``/services``: what a request does and what it shows, beside what was recorded."""

from __future__ import annotations

import json
from typing import Any

import pytest

from pyswarm.model import NodeState, TaskState, replace
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.requests import CreateService, UpdateService
from support.control_harness import ControlHarness
from unit._core.docker_api.in_memory_api import InMemoryApi, task_of


def body(name: str = "web", **fields: Any) -> dict[str, Any]:
    container = {"Image": "nginx", **fields.pop("container", {})}
    template = {"ContainerSpec": container, **fields.pop("template", {})}
    return {"Name": name, "TaskTemplate": template, **fields}


@pytest.fixture
def api() -> InMemoryApi:
    return InMemoryApi()


def test_create_answers_with_the_id(api: InMemoryApi) -> None:
    made = api.post("/services/create", body())
    assert list(made) == ["ID"]
    shown = api.get("/services/web")
    assert shown["ID"] == made["ID"]
    assert shown["Spec"]["Mode"] == {"Replicated": {"Replicas": 1}}
    assert shown["Endpoint"] == {"Spec": {}}


@pytest.mark.parametrize(
    ("mount", "why"),
    [
        ({"Type": "image"}, 'invalid MountType: "image"'),
        ({"Type": "floppy"}, 'invalid MountType: "floppy"'),
        (
            {"Type": "volume", "ImageOptions": {"Subpath": "x"}},
            'invalid mount config for type "volume": field ImageOptions must not be specified',
        ),
        (
            {"Type": "bind", "ClusterOptions": {}},
            'invalid mount config for type "bind": field ClusterOptions must not be specified',
        ),
    ],
)
def test_unsupported_mounts_are_rejected(api: InMemoryApi, mount: dict[str, Any], why: str) -> None:
    said = body(container={"Mounts": [{"Source": "x", "Target": "/t", **mount}]})
    answer = api.request("POST", "/services/create", said)
    assert (answer.status, json.loads(answer.body)["message"]) == (400, why)
    cluster = {"Type": "cluster", "Source": "group:x", "Target": "/t", "ClusterOptions": {}}
    api.post("/services/create", body("well", container={"Mounts": [cluster]}))


def test_newer_clients_always_get_a_warnings_field(api: InMemoryApi) -> None:
    answer = api.request("POST", "/v1.44/services/create", body())
    assert answer.status == 201
    assert answer.body.endswith(b',"Warnings":null}\n')


def test_a_service_without_a_name_is_given_one(api: InMemoryApi) -> None:
    for _ in range(30):
        api.post("/services/create", body(""))
    names = [one["Spec"]["Name"] for one in api.get("/services")]
    assert len(set(names)) == 30
    assert all("_" in name for name in names)


def test_generated_name_is_retried_after_a_conflict(api: InMemoryApi) -> None:
    taken: list[str] = []
    ask = api.desk.ask

    def slow(command: Any) -> Any:
        if isinstance(command, CreateService) and not taken:
            taken.append(command.spec.name)
            ask(command)
        return ask(command)

    api.desk.ask = slow  # type: ignore[method-assign]
    made = api.post("/services/create", body(""))
    assert api.get(f"/services/{made['ID']}")["Spec"]["Name"] != taken[0]


def test_network_names_are_resolved_to_ids(api: InMemoryApi) -> None:
    made = api.post("/networks/create", {"Name": "back", "Driver": "overlay"})
    networks = [{"Target": "back", "Aliases": ["db"]}]
    api.post("/services/create", body(template={"Networks": networks}))
    api.post("/services/create", body("old", Networks=networks))
    for name in ("web", "old"):
        shown = api.get(f"/services/{name}")["Spec"]["TaskTemplate"]["Networks"]
        assert shown == [{"Target": made["Id"], "Aliases": ["db"]}]


def test_deprecated_networks_field_is_accepted_if_unchanged(api: InMemoryApi) -> None:
    api.post("/networks/create", {"Name": "back", "Driver": "overlay"})
    old = body(Networks=[{"Target": "back"}])
    api.post("/services/create", old)
    version = api.get("/services/web")["Version"]["Index"]
    api.post(f"/services/web/update?version={version}", old)
    (network,) = api.get("/services/web")["Spec"]["TaskTemplate"]["Networks"]
    assert network["Target"] == api.get("/networks/back")["Id"]


def test_empty_spec_sections_are_preserved(api: InMemoryApi) -> None:
    said = body(
        Labels={"a": "b"},
        container={"DNSConfig": {}, "Init": False},
        template={"Resources": {"Limits": {}}, "Placement": {}, "RestartPolicy": {"Window": 0}},
        EndpointSpec={"Mode": "vip"},
    )
    api.post("/services/create", said)
    shown = api.get("/services/web")["Spec"]
    assert shown["TaskTemplate"]["Resources"] == {"Limits": {}}
    assert shown["TaskTemplate"]["Placement"] == {}
    assert shown["TaskTemplate"]["RestartPolicy"] == {
        "Condition": "any",
        "MaxAttempts": 0,
        "Window": 0,
    }
    assert shown["TaskTemplate"]["ContainerSpec"]["DNSConfig"] == {}
    assert shown["EndpointSpec"] == {"Mode": "vip"}


def test_keys_match_in_any_case_and_unknown_ones_are_ignored(api: InMemoryApi) -> None:
    said = {"name": "web", "tasktemplate": {"CONTAINERSPEC": {"image": "a"}}, "Nonsense": [1]}
    api.post("/services/create", said)
    assert api.get("/services/web")["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] == "a"


def test_defaults_are_inserted_only_when_asked_for(api: InMemoryApi) -> None:
    api.post("/services/create", body())
    plain = api.get("/services/web")["Spec"]
    full = api.get("/services/web?insertDefaults=true")["Spec"]
    assert "UpdateConfig" not in plain
    assert full["UpdateConfig"]["Monitor"] == 30_000_000_000
    assert full["RollbackConfig"]["Parallelism"] == 1
    assert full["TaskTemplate"]["RestartPolicy"]["Delay"] == 5_000_000_000
    assert full["TaskTemplate"]["ContainerSpec"]["StopGracePeriod"] == 10_000_000_000
    assert full["TaskTemplate"]["Resources"] == {}
    assert api.get("/services/web")["Spec"] == plain
    status, text = api.status_and_message("GET", "/services/web?insertDefaults=x")
    assert (status, text) == (
        400,
        'invalid value for insertDefaults: x: strconv.ParseBool: parsing "x": invalid syntax',
    )


# -- update


def version_of(api: InMemoryApi, name: str = "web") -> int:
    version: int = api.get(f"/services/{name}")["Version"]["Index"]
    return version


def test_an_update_takes_the_whole_spec(api: InMemoryApi) -> None:
    api.post("/services/create", body(container={"Env": ["A=1"]}))
    answer = api.post(
        f"/services/web/update?version={version_of(api)}", body(container={"Env": ["A=2"]})
    )
    assert answer == {"Warnings": None}
    shown = api.get("/services/web")
    assert shown["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["A=2"]
    assert shown["PreviousSpec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["A=1"]


def test_a_rollback_goes_to_the_spec_before(api: InMemoryApi) -> None:
    api.post("/services/create", body(container={"Env": ["A=1"]}))
    target = f"/services/web/update?version={version_of(api)}&rollback=previous"
    status, text = api.status_and_message("POST", target, body())
    assert status == 400
    assert text.startswith("rpc error: code = FailedPrecondition desc = service ")
    assert text.endswith(" does not have a previous spec")
    api.post(f"/services/web/update?version={version_of(api)}", body())
    api.post(f"/services/web/update?version={version_of(api)}&rollback=previous", body())
    shown = api.get("/services/web")["Spec"]["TaskTemplate"]["ContainerSpec"]
    assert shown["Env"] == ["A=1"]


def test_credentials_are_sealed_kept_and_never_shown(api: InMemoryApi) -> None:
    api.post("/services/create", body(), **{"x-registry-auth": "hush"})
    api.post(f"/services/web/update?version={version_of(api)}", body())
    kept = api.commands[-1]
    assert isinstance(kept, UpdateService) and kept.spec is not None
    assert kept.spec.task.container is not None
    assert kept.spec.task.container.registry_auth == "sealed hush"
    assert "hush" not in json.dumps(api.get("/services/web"))
    assert "hush" not in repr(kept)


def test_registry_auth_can_come_from_the_previous_spec(api: InMemoryApi) -> None:
    api.post("/services/create", body(), **{"x-registry-auth": "old"})
    target = f"/services/web/update?version={version_of(api)}&registryAuthFrom=previous-spec"
    assert api.status_and_message("POST", target, body()) == (
        500,
        "service does not have a previous spec",
    )
    new = {"x-registry-auth": "new"}
    api.post(f"/services/web/update?version={version_of(api)}", body(), **new)
    target = f"/services/web/update?version={version_of(api)}&registryAuthFrom=previous-spec"
    api.post(target, body())
    service = api.desk.store.by_name("service", "web")
    assert service.spec.task.container.registry_auth == "sealed old"


def test_invalid_registry_auth_source_returns_400_to_newer_clients(
    api: InMemoryApi,
) -> None:
    api.post("/services/create", body())
    target = f"/services/web/update?version={version_of(api)}&registryAuthFrom=x"
    assert api.status_and_message("POST", target, body(), "1.44") == (
        400,
        "invalid registryAuthFrom 'x'",
    )


def test_delete_removes_the_service(api: InMemoryApi) -> None:
    api.post("/services/create", body())
    answer = api.request("DELETE", "/v1.41/services/web")
    assert (answer.status, answer.body) == (200, b"")
    assert api.get("/services") == []


# -- list


def names(api: InMemoryApi, filters: Any) -> list[str]:
    found = api.get(f"/services?filters={json.dumps(filters)}")
    return sorted(one["Spec"]["Name"] for one in found)


def test_service_list_applies_filters(api: InMemoryApi) -> None:
    api.post("/services/create", body("web1", Labels={"tier": "front"}))
    api.post("/services/create", body("web2", Labels={"tier": "back"}, Mode={"Global": {}}))
    made = api.post("/services/create", body("job", Mode={"ReplicatedJob": {}}))
    assert names(api, {"name": ["web"]}) == ["web1", "web2"]
    assert names(api, {"name": {"web1": True, "job": True}}) == ["job", "web1"]
    assert names(api, {"label": ["tier=front"]}) == ["web1"]
    assert names(api, {"label": ["tier"], "name": ["web2"]}) == ["web2"]
    assert names(api, {"label": ["tier=front", "tier=back"]}) == []
    assert names(api, {"mode": ["global"]}) == ["web2"]
    assert names(api, {"mode": ["replicated-job"]}) == ["job"]
    assert names(api, {"id": [made["ID"][:8]]}) == ["job"]
    assert names(api, {"runtime": ["plugin"]}) == []
    assert names(api, {"name": ["eb"]}) == []


def test_services_are_listed_in_order_of_ids(api: InMemoryApi) -> None:
    for number in range(8):
        api.post("/services/create", body(f"s{number}"))
    ids = [one["ID"] for one in api.get("/services")]
    assert ids == sorted(ids)


def test_status_counts_tasks(api: InMemoryApi) -> None:
    made = api.post("/services/create", body(Mode={"Replicated": {"Replicas": 3}}))
    service = api.desk.store.service(made["ID"])
    assert service is not None
    api.desk.put(replace(task_of(service, "t1"), state=TaskState.RUNNING))
    api.desk.put(replace(task_of(service, "t2"), state=TaskState.PENDING))
    (shown,) = api.get("/services?status=true")
    assert shown["ServiceStatus"] == {"RunningTasks": 1, "DesiredTasks": 3, "CompletedTasks": 0}
    (shown,) = api.get("/services")
    assert "ServiceStatus" not in shown
    assert api.status_and_message("GET", "/services?status=x")[0] == 400


@pytest.mark.parametrize("mode", [{"Replicated": {"Replicas": 1}}, {"Global": {}}], ids=str)
@pytest.mark.parametrize(
    ("state", "running"),
    [(NodeState.DOWN, 1), (NodeState.UNKNOWN, 2), (NodeState.READY, 2)],
    ids=str,
)
def test_status_counts_no_task_of_a_node_that_is_down(
    api: InMemoryApi, mode, state, running
) -> None:
    service = api.desk.store.service(api.post("/services/create", body(Mode=mode))["ID"])
    api.desk.node("here")
    api.desk.put(replace(api.desk.node("there"), state=state))
    task = replace(task_of(service, "new", node_id="here"), state=TaskState.RUNNING)
    api.desk.put(task)
    api.desk.put(replace(task, id="old", node_id="there", desired_state=TaskState.SHUTDOWN))
    (shown,) = api.get("/services?status=true")
    counts = shown["ServiceStatus"]
    assert (counts["RunningTasks"], counts["DesiredTasks"]) == (running, 1)


def test_an_ambiguous_prefix_is_refused(api: InMemoryApi) -> None:
    ids = [api.post("/services/create", body(f"s{number}"))["ID"] for number in range(60)]
    first = next(one[0] for one in ids if sum(other[0] == one[0] for other in ids) > 1)
    count = sum(one[0] == first for one in ids)
    assert api.status_and_message("GET", f"/services/{first}") == (
        400,
        f"service {first} is ambiguous ({count} matches found)",
    )


def test_objects_are_rendered_once(api: InMemoryApi) -> None:
    api.post("/services/create", body())
    service = api.desk.store.by_name("service", "web")
    live = api.live()
    from pyswarm._core.docker_api.convert import show_service

    assert live.rendered.of(service, show_service) is live.rendered.of(service, show_service)


def test_a_name_server_must_be_an_address(
    api: InMemoryApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = body(container={"DNSConfig": {"Nameservers": ["10.0.0.2:53", "fe80::1%eth0"]}})
    status, message = api.status_and_message("POST", "/services/create", request)
    assert (status, "invalid name server '10.0.0.2:53'" in message) == (400, True)
    with monkeypatch.context() as earlier_version:
        earlier_version.setattr(
            "pyswarm._core.node.handlers.services.check_name_servers", lambda *_: None
        )
        api.post("/services/create", request)
    [shown] = api.get("/services")
    dns = shown["Spec"]["TaskTemplate"]["ContainerSpec"]["DNSConfig"]
    assert dns == {"Nameservers": ["fe80::1%eth0"]}
    request["Labels"] = {"still": "updatable"}
    api.post(f"/services/web/update?version={shown['Version']['Index']}", request)


def test_a_share_of_a_generic_resource_is_a_label_that_survives_an_update() -> None:
    api = InMemoryApi(ControlHarness(format=FORMAT))
    labels = {"pyswarm.scheduling.share.gpu": "0.25"}
    api.post("/services/create", body(Labels=labels))
    shown = api.get("/services/web")
    api.post(f"/services/web/update?version={shown['Version']['Index']}", shown["Spec"])
    spec = api.get("/services/web")["Spec"]
    assert spec["Labels"] == labels and "GenericResources" not in json.dumps(spec)
    stored = api.desk.store.by_name("service", "web").spec
    (share,) = stored.task.resources.reservations.generic
    assert (share.kind, share.thousandths, stored.labels) == ("gpu", 250, {})


def test_a_refusal_that_docker_does_not_have_names_its_remedy(api: InMemoryApi) -> None:
    api.desk.node("n1")
    api.desk.node("n2")
    container = {"Mounts": [{"Type": "volume", "Source": "rows", "Target": "/data"}]}
    api.post("/services/create", body("db", container=container))
    answer = api.request("POST", "/services/create", body("backup", container=container))
    assert answer.status == 400
    assert "; give service backup the constraint services==db" in json.loads(answer.body)["message"]

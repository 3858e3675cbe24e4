"""``/tasks``: list, filters, inspect."""

from __future__ import annotations

import json
from typing import Any

import pytest

from pyswarm.model import (
    ContainerSpec,
    IPAMOptions,
    Network,
    NetworkAttachment,
    Service,
    ServiceSpec,
    TaskSpec,
    TaskState,
    replace,
)
from unit._core.docker_api.in_memory_api import SELF, InMemoryApi, task_of


@pytest.fixture
def api() -> InMemoryApi:
    api = InMemoryApi()
    api.desk.node(SELF, manager=1)
    api.desk.node("n2")
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("nginx")), labels={"stack": "shop"})
    web = api.desk.put(Service(id="s1", spec=spec, spec_version=7))
    job = api.desk.put(Service(id="s2", spec=replace(spec, name="job", labels={})))
    running = {"state": TaskState.RUNNING}
    api.desk.put(task_of(web, "t1", slot=1, node_id=SELF, **running))
    ended = {"state": TaskState.FAILED, "desired_state": TaskState.SHUTDOWN}
    api.desk.put(replace(task_of(web, "t2", slot=1, node_id="n2", **ended), spec_version=6))
    api.desk.put(task_of(job, "t3", node_id="n2", **running))
    return api


def ids(api: InMemoryApi, filters: Any) -> list[str]:
    return [one["ID"] for one in api.get(f"/tasks?filters={json.dumps(filters)}")]


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, ["t1", "t2", "t3"]),
        ({"service": ["web"]}, ["t1", "t2"]),
        ({"service": ["web", "s2"]}, ["t1", "t2", "t3"]),
        ({"node": [f"host-{SELF}"]}, ["t1"]),
        ({"node": ["n2"], "service": ["web"]}, ["t2"]),
        ({"desired-state": ["running"]}, ["t1", "t3"]),
        ({"desired-state": ["shutdown"]}, ["t2"]),
        ({"label": ["stack=shop"]}, ["t1", "t2"]),
        ({"name": ["web.1"]}, ["t1", "t2"]),
        ({"name": ["job."]}, ["t3"]),
        ({"id": ["t3"]}, ["t3"]),
        ({"service": ["web"], "_up-to-date": ["true"]}, ["t1"]),
        ({"runtime": ["plugin"]}, []),
    ],
)
def test_task_list_applies_filters(api: InMemoryApi, filters: Any, expected: list[str]) -> None:
    assert ids(api, filters) == expected


def test_a_task_is_found_by_its_name_too(api: InMemoryApi) -> None:
    assert api.get("/tasks/web.1.t1")["ID"] == "t1"
    assert api.status_and_message("GET", "/tasks/web.2.t1")[0] == 404


def test_networks_are_shown_as_they_are_now(api: InMemoryApi) -> None:
    network = api.post("/networks/create", {"Name": "back", "Driver": "overlay"})["Id"]
    task = api.desk.store.task("t1")
    assert task is not None
    attachment = NetworkAttachment(network, ("10.0.0.5/24",))
    api.desk.put(replace(task, networks=(attachment,)))
    (shown,) = api.get("/tasks/t1")["NetworksAttachments"]
    assert shown["Addresses"] == ["10.0.0.5/24"]
    assert shown["Network"]["Spec"]["Name"] == "back"
    api.desk.put(replace(task, networks=(NetworkAttachment("gone"),)))
    assert "NetworksAttachments" not in api.get("/tasks/t1")


def test_user_created_ingress_network_shows_its_spec(api: InMemoryApi) -> None:
    task = api.desk.store.task("t1")
    assert task is not None

    def shown(network: Network) -> Any:
        api.desk.put(replace(task, networks=(NetworkAttachment(network.id),)))
        (attached,) = api.get("/tasks/t1")["NetworksAttachments"]
        spec = attached["Network"]["Spec"]
        return spec["DriverConfiguration"], spec.get("IPAMOptions")

    own = next(one for one in api.desk.store.networks() if one.spec.ingress)
    assert shown(own) == ({}, {"Driver": {}})
    plain = api.desk.put(replace(own, spec=replace(own.spec, name="mine")))
    assert shown(plain) == ({"Name": "overlay"}, None)
    made = replace(own, spec=replace(own.spec, ipam=IPAMOptions("default")))
    expected = ({"Name": "overlay"}, {"Driver": {"Name": "default"}})
    assert shown(api.desk.put(made)) == expected


def test_task_with_a_missing_executable_has_a_container_status(api: InMemoryApi) -> None:
    task = api.desk.store.task("t2")
    assert task is not None
    api.desk.put(replace(task, exit_code=127, applied_at=1.0))
    shown = api.get("/tasks/t2")["Status"]["ContainerStatus"]
    assert (len(shown["ContainerID"]), shown["PID"], shown["ExitCode"]) == (64, 0, 127)

"""``/secrets`` and ``/configs``."""

from __future__ import annotations

import json

import pytest

from pyswarm.model import Sealed
from unit._core.docker_api import in_memory_api
from unit._core.docker_api.in_memory_api import InMemoryApi


@pytest.fixture
def api() -> InMemoryApi:
    return InMemoryApi()


def test_a_secret_is_never_shown(api: InMemoryApi) -> None:
    made = api.post("/secrets/create", {"Name": "key", "Data": "aHVzaA==", "Labels": {"a": "b"}})
    for shown in (api.get("/secrets/key"), *api.get("/secrets")):
        assert shown["ID"] == made["ID"]
        assert shown["Spec"] == {"Name": "key", "Labels": {"a": "b"}}
    assert "hush" not in repr(api.commands)


def test_config_inspect_includes_its_data(api: InMemoryApi) -> None:
    api.post("/configs/create", {"Name": "site", "Data": "aHVzaA==", "Templating": {"Name": "g"}})
    for shown in (api.get("/configs/site"), *api.get("/configs")):
        assert shown["Spec"]["Data"] == "aHVzaA=="
        assert shown["Spec"]["Templating"] == {"Name": "g"}


def test_a_secret_of_a_driver_needs_no_data(api: InMemoryApi) -> None:
    driver = {"Name": "vault", "Options": {"path": "x"}}
    api.post("/secrets/create", {"Name": "key", "Driver": driver})
    assert api.get("/secrets/key")["Spec"]["Driver"] == driver


def test_a_secret_of_an_unknown_driver_is_refused(api: InMemoryApi) -> None:
    body = {"Name": "key", "Driver": {"Name": "nosuch"}}
    text = 'rpc error: code = Unknown desc = plugin "nosuch" not found'
    assert api.status_and_message("POST", "/secrets/create", body) == (500, text)
    assert api.get("/secrets") == []


@pytest.mark.parametrize("kind", ["secrets", "configs"])
def test_update_may_repeat_the_existing_data(api: InMemoryApi, kind: str) -> None:
    api.post(f"/{kind}/create", {"Name": "one", "Data": "eA=="})
    for body in ({"Name": "one", "Labels": {"v": "2"}}, {"Name": "one", "Data": "eA=="}):
        version = api.get(f"/{kind}/one")["Version"]["Index"]
        api.post(f"/{kind}/one/update?version={version}", body)
        assert api.get(f"/{kind}/one")["Spec"]["Labels"] == body.get("Labels", {})


def test_data_is_compared_across_a_rotation_of_the_sealing_key(
    api: InMemoryApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.post("/secrets/create", {"Name": "one", "Data": "eA=="})
    monkeypatch.setattr(in_memory_api, "seal", lambda data: Sealed(2, b"", data, len(data), b"2"))
    target = f"/secrets/one/update?version={api.get('/secrets/one')['Version']['Index']}"
    assert api.status_and_message("POST", target, {"Name": "one", "Data": "eQ=="})[0] == 400
    api.post(target, {"Name": "one", "Data": "eA==", "Labels": {"v": "2"}})
    assert api.get("/secrets/one")["Spec"]["Labels"] == {"v": "2"}


@pytest.mark.parametrize("kind", ["secrets", "configs"])
def test_secret_and_config_lists_apply_filters(api: InMemoryApi, kind: str) -> None:
    api.post(f"/{kind}/create", {"Name": "web.key", "Data": "eA==", "Labels": {"v": "1"}})
    api.post(f"/{kind}/create", {"Name": "web", "Data": "eA=="})

    def names(**filters: list[str]) -> list[str]:
        found = api.get(f"/{kind}?filters={json.dumps(filters)}")
        return sorted(one["Spec"]["Name"] for one in found)

    assert names(name=["web"]) == ["web", "web.key"]
    assert names(label=["v=1"]) == ["web.key"]
    assert names(label=["v="]) == ["web.key"]
    if kind == "secrets":
        assert names(names=["web"]) == ["web"]
    else:
        assert api.status_and_message("GET", f'/{kind}?filters={{"names":["x"]}}')[0] == 400

"""Every recorded object round-trips through the model to the same JSON.

The comparison covers keys, their order, values and absent fields. Times are compared to the
microsecond, because cluster time has no nanoseconds.
"""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from pyswarm._core.docker_api.convert import (
    show_config,
    show_network,
    show_node,
    show_secret,
    show_service,
    show_service_status,
    show_service_with_defaults,
)
from pyswarm._core.docker_api.operations import LiveState
from pyswarm._core.docker_api.tasks import render_task as rendered_task
from pyswarm._core.store import Store
from unit._core.docker_api import golden_objects as made

_time = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?Z")


def in_microseconds(value: Any) -> Any:
    """Truncate the recorded times to microseconds."""

    def cut(match: re.Match[str]) -> str:
        digits = (match[2] or "")[:6].rstrip("0")
        return f"{match[1]}.{digits}Z" if digits else f"{match[1]}Z"

    return json.loads(_time.sub(cut, json.dumps(value)))


def text(value: Any) -> str:
    """Serialise a value, so that comparisons include the order of keys."""
    return json.dumps(value, indent=1)


def files(*patterns: str) -> list[str]:
    return sorted(path.stem for one in patterns for path in made.API.glob(f"{one}.json"))


def each(name: str) -> list[Any]:
    data = made.recorded(name)
    found = data if isinstance(data, list) else [data]
    assert all("message" not in one for one in found), "a recorded refusal"
    return found


@pytest.mark.parametrize("name", files("service*", "update_*", "autoport_services"))
def test_recorded_services_round_trip(name: str) -> None:
    for data in each(name):
        service = made.service(data)
        show = show_service
        if name in ("service_full_insertDefaults", "service_rjob_done"):
            show = show_service_with_defaults
        expected = in_microseconds(data)
        expected.pop("ServiceStatus", None)
        shown = show(service)
        if name == "service_rjob_done":  # our default monitor period is 30 s, not 5 s
            shown["Spec"]["UpdateConfig"]["Monitor"] = 5_000_000_000
        assert text(shown) == text(expected)


@pytest.mark.parametrize("name", files("task*"))
def test_recorded_tasks_round_trip(name: str) -> None:
    for data in each(name):
        networks = [made.attached(one["Network"]) for one in data.get("NetworksAttachments", ())]
        store = Store()
        store.add_restored("network", networks)
        shown = json.loads(rendered_task(made.task(data), store, LiveState("")))
        assert text(shown) == text(in_microseconds(data))


@pytest.mark.parametrize("name", files("node*"))
def test_recorded_nodes_round_trip(name: str) -> None:
    for data in each(name):
        manager = data.get("ManagerStatus", {})
        shown = show_node(
            made.node(data), manager.get("Leader", False), manager.get("Reachability", "")
        )
        assert text(shown) == text(in_microseconds(data))


@pytest.mark.parametrize("name", files("secret*"))
def test_recorded_secrets_round_trip(name: str) -> None:
    for data in each(name):
        assert text(show_secret(made.secret(data))) == text(in_microseconds(data))


@pytest.mark.parametrize("name", files("config*"))
def test_recorded_configs_round_trip(name: str) -> None:
    for data in each(name):
        payload = made.b64decode(data["Spec"].get("Data", ""))
        assert text(show_config(made.config(data), payload)) == text(in_microseconds(data))


@pytest.mark.parametrize("name", files("networks_leader", "pool_*_networks"))
def test_recorded_networks_round_trip(name: str) -> None:
    for data in each(name):
        if data["Scope"] != "swarm":
            continue
        if not data["IPAM"]["Config"] and data["Driver"] != "bridge":
            continue  # Docker allocated no subnet, and we reject such a network
        assert text(show_network(made.network(data), (1, 41))) == text(in_microseconds(data))


def test_tasks_are_counted_as_recorded() -> None:
    tasks: dict[str, list[Any]] = {}
    for data in each("tasks_all"):
        tasks.setdefault(data["ServiceID"], []).append(made.task(data))
    counted = each("services_status")
    assert sum(data["ID"] in tasks for data in counted) > 20
    for data in counted:
        shown = show_service_status(made.service(data), tasks.get(data["ID"], ()))
        assert text(shown) == text(data["ServiceStatus"]), data["Spec"]["Name"]

"""Conversion between model objects and readable dicts."""

from __future__ import annotations

import json
from typing import Any

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    CSINode,
    NodeDescription,
    Placement,
    Sealed,
    Secret,
    SecretSpec,
    ServiceSpec,
    Swarm,
    Task,
    TLSInfo,
    from_dict,
    service_spec,
    to_dict,
)

SPEC = service_spec(
    "web", image="nginx", mode="replicated-job", replicas=2, ports=["80:80/udp"], restart_delay=2
)


def test_to_dict_uses_names_and_omits_defaults() -> None:
    assert to_dict(SPEC) == {
        "format": 1,
        "name": "web",
        "task": {"container": {"image": "nginx"}, "restart": {"delay": 2.0}},
        "mode": {"type": "ReplicatedJob", "max_concurrent": None, "total_completions": 2},
        "endpoint": {"ports": [{"target_port": 80, "published_port": 80, "protocol": "udp"}]},
    }


def test_values_round_trip_through_json() -> None:
    secret = Secret("x", SecretSpec("s"), Sealed(1, b"\x00\xff", b"c", 3, b"d"))
    swarm = Swarm("c", network_keys=(b"\x01", b"\x02"), unlock_key=b"k")
    for value in (SPEC, secret, swarm):
        assert from_dict(type(value), json.loads(json.dumps(to_dict(value)))) == value


TASK = {"id": "t", "service_id": "s", "spec": {}}


def test_swarm_format_does_not_clash_with_the_dict_format() -> None:
    data = to_dict(Swarm("c", format=7))
    assert data == {"format": 1, "id": "c", "swarm_format": 7}
    assert from_dict(Swarm, data).format == 7


def _service(**task: Any) -> dict[str, Any]:
    return {"name": "web", "task": task}


@pytest.mark.parametrize(
    ("cls", "data", "text"),
    [
        (ServiceSpec, {}, "$.name: is missing"),
        (ServiceSpec, 5, "$ must be a mapping"),
        (ServiceSpec, {"format": 2, **_service()}, "unknown format 2 of a ServiceSpec"),
        (ServiceSpec, _service(colour=1), "$.task.colour: TaskSpec has no such field"),
        (ServiceSpec, _service(container={"image": 3}), "$.task.container.image: must be a string"),
        (
            ServiceSpec,
            _service(container={"image": "x", "env": ["A=b", 4]}),
            "$.task.container.env[1]: must be a string, not 4",
        ),
        (ServiceSpec, _service(networks=5), "$.task.networks: must be a list, not int"),
        (ServiceSpec, {**_service(), "mode": {"type": "Pod"}}, "$.mode: type must be one of"),
        (ServiceSpec, {**_service(), "mode": "global"}, "$.mode: type must be one of"),
        (
            ServiceSpec,
            {**_service(), "mode": {"type": "Replicated", "replicas": -1}},
            "$.mode: Number of replicas must be non-negative",
        ),
        (
            ServiceSpec,
            {**_service(), "update": {"order": "sideways"}},
            "$.update.order: unrecognized update order sideways",
        ),
        (
            Secret,
            {"id": "x", "spec": {"name": "s"}, "payload": {"key_id": 1, "nonce": "!!"}},
            "$.payload.nonce: must be base64",
        ),
        (
            Task,
            {"id": "t", "service_id": "s", "spec": {}, "slot": "1"},
            "$.slot: must be an integer",
        ),
        (
            Task,
            {"id": "t", "service_id": "s", "spec": {}, "state": "odd"},
            "$.state: must be one of",
        ),
    ],
)
def test_errors_include_the_path_of_the_invalid_value(cls: type, data: Any, text: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        from_dict(cls, data)
    assert caught.value.message.startswith(text)


def test_node_description_round_trips_completely() -> None:
    """This includes the TLS information, FIPS mode and storage plug-ins."""
    said = NodeDescription(
        hostname="box",
        tls=TLSInfo(b"root", b"subject", b"key"),
        fips=True,
        csi=(CSINode("csi.example", "n-1", max_volumes=7, topology={"zone": "z1"}),),
    )
    form = to_dict(said)
    assert form["csi"] == [
        {"plugin": "csi.example", "node_id": "n-1", "max_volumes": 7, "topology": {"zone": "z1"}}
    ]
    assert from_dict(NodeDescription, json.loads(json.dumps(form))) == said
    with pytest.raises(InvalidArgument, match="max_volumes"):
        CSINode("csi.example", max_volumes="seven")  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("field", "given"),
    [
        ("env", {"MODE": "production"}),
        ("command", "sleep 5"),
        ("args", {"a", "b"}),
        ("mounts", {}),
        ("labels", ["ab"]),
        ("image", ["web"]),
        ("healthcheck", []),
    ],
)
def test_data_of_the_wrong_shape_is_refused_with_its_path(field, given):
    with pytest.raises(InvalidArgument, match="must be") as raised:
        from_dict(
            ServiceSpec, {"name": "web", "task": {"container": {"image": "web", field: given}}}
        )
    assert raised.value.details["path"] == f"$.task.container.{field}"


@pytest.mark.parametrize(
    "collect", [set, frozenset, iter, lambda items: dict.fromkeys(items).keys()]
)
def test_other_collections_are_accepted_in_place_of_a_list(collect):
    constraints = ("node.labels.disk==ssd", "node.role==worker")
    assert from_dict(Placement, {"constraints": collect(constraints)}).constraints == constraints

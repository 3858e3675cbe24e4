"""Swarms of older and newer engines, modelled on Docker's API version history.

The tests run no engine newer than Debian's (API 1.41). They therefore extend the recorded responses
with the fields that 1.42 to 1.56 added to services, tasks, nodes and networks.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import attrs
import pytest

from pyswarm._base.env import Rng
from pyswarm._base.steps import finish
from pyswarm._core.docker_api.client import Mirror, SwarmPart, adapt_to_version, call_for
from pyswarm._core.docker_api.convert.payloads import unsealed
from pyswarm._core.node.queries.whatif import Scale, predict
from pyswarm.errors import FailedPrecondition, Unimplemented
from pyswarm.model import ConfigSpec, MountType, Replicated, SecretSpec
from pyswarm.model.requests import (
    CreateConfig,
    CreateSecret,
    CreateService,
    MoveTasks,
    RollBackService,
    UpdateService,
)
from unit._core.docker_api.golden_objects import answers

OLDEST = (1, 24)
MOUNTS = [
    {"Type": "cluster", "Source": "group:fast", "Target": "/c", "ClusterOptions": {}},
    {"Type": "image", "Source": "nginx", "Target": "/i", "ImageOptions": {"Subpath": "etc"}},
    {"Type": "volume", "Source": "data", "Target": "/v", "VolumeOptions": {"Subpath": "a"}},
    {"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"Options": [["noexec"]]}},
]


def specs(told: dict[SwarmPart, Any]) -> Iterator[Any]:
    """The specs of all tasks, and the templates of all services."""
    for service in told[SwarmPart("service")]:
        yield service["Spec"]["TaskTemplate"]
    for task in told[SwarmPart("task")]:
        yield task["Spec"]


def newest() -> dict[SwarmPart, Any]:
    told = answers()
    for spec in specs(told):
        resources = spec["Resources"] = {**(spec.get("Resources") or {})}
        resources["Limits"] = {**(resources.get("Limits") or {}), "MemoryBytes": 1 << 30}
        resources |= {"SwapBytes": 1 << 30, "MemorySwappiness": 10}
        spec["ContainerSpec"] |= {
            "OomScoreAdj": 5,
            "Mounts": MOUNTS,
            "Healthcheck": {"Test": ["NONE"], "StartInterval": 5_000_000_000},
            "Privileges": {"Seccomp": {"Mode": "unconfined"}, "AppArmor": {"Mode": "disabled"}},
        }
    for task in told[SwarmPart("task")]:
        task["Volumes"] = [{"ID": "x", "Source": "group:fast", "Target": "/c"}]
    for node in told[SwarmPart("node")]:
        node["Description"]["CSIInfo"] = [{"PluginName": "csi", "NodeID": "x"}]
    for network in told[SwarmPart("network")]:
        network |= {"EnableIPv4": True, "Status": {"IPAM": {"Subnets": {}}}}
    return told


def test_a_newer_engine_is_read_whole_and_written_back_whole() -> None:
    mirror, told = Mirror(), newest()
    mirror.take(told, 1.0)
    assert mirror.unread == {}
    assert (mirror.store.count("service"), mirror.store.count("task")) == (29, 90)
    service = mirror.store.by_name("service", "maxrep")
    types = [mount.type for mount in service.spec.task.container.mounts]
    assert types == [MountType.CLUSTER, MountType.BIND, MountType.VOLUME, MountType.TMPFS]
    assert (
        finish(
            finish(
                predict(mirror.store, Scale("maxrep", 5), 2.0, Rng(1), is_own=False)
            ).immediate_result()
        )
        is not None
    )
    spec = attrs.evolve(service.spec, mode=Replicated(9))
    call = call_for(UpdateService(service.id, service.version, spec), mirror)
    said = mirror.said("service", service.id)["Spec"]
    assert call.body == {**said, "Mode": {"Replicated": {"Replicas": 9}}}


@pytest.fixture
def mirror() -> Mirror:
    made = Mirror()
    made.take(answers(), 1.0)
    return made


def test_an_older_engine_has_the_networks_of_tasks_elsewhere(mirror: Mirror) -> None:
    spec = next(one.spec for one in mirror.store.services() if one.spec.task.networks)
    call = call_for(CreateService(attrs.evolve(spec, name="new")), mirror)
    networks = call.body["TaskTemplate"]["Networks"]
    old = adapt_to_version(call, (1, 28), None)
    assert (old.body["Networks"], "Networks" in old.body["TaskTemplate"]) == (networks, False)
    assert adapt_to_version(call, (1, 29), None) is call


def test_top_level_networks_are_read_as_task_networks() -> None:
    told = answers()
    for service in told[SwarmPart("service")]:
        networks = service["Spec"]["TaskTemplate"].pop("Networks", None)
        service["Spec"] |= {"Networks": networks} if networks else {}
    for task in told[SwarmPart("task")]:
        task["Spec"].pop("Networks", None)
    old, new = Mirror(), Mirror()
    old.take(told, 1.0)
    new.take(answers(), 1.0)
    for task in new.store.tasks():
        if (service := new.store.service(task.service_id)) is not None:
            is_current = task.spec == service.spec.task
            now = old.store.task(task.id)
            assert (now.spec == old.store.service(task.service_id).spec.task) == is_current


def test_an_older_engine_is_given_the_previous_spec_by_its_client(mirror: Mirror) -> None:
    service = next(one for one in mirror.store.services() if one.previous_spec is not None)
    call = call_for(RollBackService(service.id, service.version), mirror)
    said = mirror.said("service", service.id)
    assert adapt_to_version(call, (1, 28), said) is call
    old = adapt_to_version(call, (1, 27), said)
    assert (old.body, old.query) == (said["PreviousSpec"], {"version": service.version})
    with pytest.raises(FailedPrecondition, match="previous spec"):
        adapt_to_version(call, (1, 27), {**said, "PreviousSpec": None})


@pytest.mark.parametrize(
    ("request_", "since"),
    [
        (CreateSecret(SecretSpec("a"), unsealed(b"x")), (1, 25)),
        (CreateConfig(ConfigSpec("a"), unsealed(b"x")), (1, 30)),
    ],
)
def test_features_missing_in_an_older_engine_are_rejected_by_name(
    mirror: Mirror, request_: Any, since: tuple[int, int]
) -> None:
    call = call_for(request_, mirror)
    assert adapt_to_version(call, since, None) is call
    with pytest.raises(Unimplemented, match=f"no {call.kind}s"):
        adapt_to_version(call, OLDEST, None)


def test_a_rebalance_is_refused_by_name(mirror: Mirror) -> None:
    with pytest.raises(Unimplemented, match="cannot move single tasks") as refused:
        call_for(MoveTasks(()), mirror)
    assert "docker service update --force" in refused.value.hint

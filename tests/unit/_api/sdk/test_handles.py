"""The attributes of handles, and ``to_dict()``."""

from __future__ import annotations

import base64
import inspect
import json
import typing
from typing import Any

import pytest
import trio

import pyswarm
from pyswarm import ContainerSpec, LocalSwarm, ServiceSpec, TaskSpec
from pyswarm._api.sdk.events import EVENT_KINDS
from pyswarm.model import from_dict
from pyswarm.model.objects import KINDS
from support.wire_classes import all_targets


@pytest.mark.parametrize("kind", ["service", "task", "node", "network", "secret", "config"])
def test_declared_attributes_have_the_types_of_the_object(kind: str) -> None:
    handle, model = all_targets()[kind], KINDS[kind]
    fields, hints = typing.get_type_hints(model), typing.get_type_hints(handle)
    for name in inspect.get_annotations(handle).keys() - {*vars(handle), "value"}:
        wanted = fields.get(name) or typing.get_type_hints(getattr(model, name).fget)["return"]
        assert hints[name] == wanted, name


def test_there_are_events_for_every_kind_of_object() -> None:
    assert {*EVENT_KINDS, "request"} == {*KINDS}


async def test_a_misspelt_attribute_names_the_handle() -> None:
    async with LocalSwarm(managers=1, workers=0) as swarm:
        node = swarm["node-1"].node
    with pytest.raises(AttributeError, match="'NodeHandle' object has no attribute 'hostnam'"):
        _ = node.hostnam
    assert "hostname" in dir(node)


async def serve(task: pyswarm.TaskContext) -> None:
    task.log("hello")
    await trio.sleep_forever()


async def test_to_dict_is_plain_json_without_secrets() -> None:
    async with LocalSwarm(managers=1, workers=0, images={"app": serve}) as swarm:
        cluster = swarm["node-1"]
        async with cluster.events() as stream:
            await cluster.update(autolock=True)
            secret = await cluster.secrets.create("key", b"hunter2")
            config = await cluster.configs.create("settings", b"a = 1")
            container = ContainerSpec("app", registry_auth="hunter2")
            web = await cluster.services.create(ServiceSpec("web", TaskSpec(container)))
            outcome = await web.wait_converged(timeout=30)
            events = await stream.take(100)
        (task,) = await web.tasks()
        async with task.logs(follow=True) as lines:
            line = await anext(lines)
        objects: list[Any] = [secret, config, web, task, outcome, line, cluster.node, *events]
        objects += [*await cluster.networks.list(), await cluster.swarm(), await cluster.status()]
        objects += [await task.explain(), await web.progress(), await cluster.ca_rotation()]
        objects += [await cluster.plan(scale={"web": 2}), await cluster.rebalance(dry_run=True)]
        stored = cluster._store_backend.store.swarm
        hidden = ["hunter2", await cluster.join_token(), await cluster.join_token("manager")]
    for key in (stored.root_ca.key, stored.unlock_key, stored.sealing_keys[0].key, b"hunter2"):
        hidden.append(base64.b64encode(key).decode())
    for one in [*objects, stored]:
        text = json.dumps(one.to_dict(), allow_nan=False)
        assert json.loads(text) == one.to_dict()
        assert not [word for word in (*hidden, '"payload"', " at 0x") if word in text], one
    data = web.to_dict()
    assert (data["name"], data["spec"]["mode"]) == ("web", {"type": "Replicated", "replicas": 1})
    assert from_dict(ServiceSpec, data["spec"]) == ServiceSpec(
        "web", TaskSpec(ContainerSpec("app"))
    )
    assert outcome.to_dict()["type"] == "Converged"
    assert task.to_dict()["state"] == "running"
    assert line.to_dict()["text"] == "hello"

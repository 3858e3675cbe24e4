"""Exporting a stack produces an equivalent compose file."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from pyswarm.cli.output import yaml_of
from pyswarm.compose import Stack, export_stack, load_stack
from pyswarm.compose.export import comparable_spec
from pyswarm.model import Config, Network, ReplicatedJob, Service
from pyswarm.model.rules.differences import differences
from support.stack_cases import CASES, WRONG, load


def deployed(stack: Stack) -> dict[str, Any]:
    """Return the objects that deploying the stack would create."""
    networks = [Network(f"id-{name}", spec) for name, spec in stack.networks.items()]
    ids = {one.spec.name: one.id for one in networks}
    services = []
    for spec in stack.services.values():
        used = [
            attrs.evolve(one, target=ids.get(one.target, one.target)) for one in spec.task.networks
        ]
        task = attrs.evolve(spec.task, networks=tuple(used))
        services.append(Service(spec.name, attrs.evolve(spec, task=task)))
    return {
        "services": services,
        "networks": networks,
        "configs": [Config(name, spec) for name, spec in stack.configs.items()],
        "contents": stack.config_data,
    }


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name in CASES if name not in WRONG])
def test_exported_stack_loads_as_the_same_stack(name: str) -> None:
    stack = load(CASES[name])
    found = export_stack("shop", **deployed(stack))
    files = {f"/srv/{path}": content for path, content in found.files.items()}
    files["/srv/stack.yml"] = yaml_of(dict(found.data)).encode()
    again = load_stack("shop", ["/srv/stack.yml"], env={}, read=files.__getitem__)
    assert sorted(again.services) == sorted(stack.services)
    for key, spec in stack.services.items():
        assert not [*differences(comparable_spec(spec), comparable_spec(again.services[key]))]
    used = {
        one.config_name for spec in stack.services.values() for one in spec.task.container.configs
    }
    for key in used & set(stack.configs):
        assert again.configs[key] == stack.configs[key]
        assert again.config_data[key] == stack.config_data[key]
    assert again.networks == stack.networks
    assert not [one for one in found.by_hand if "differs" in one or "changed" in one]


def test_a_share_of_a_generic_resource_is_read_and_exported_as_a_label() -> None:
    text = b"services: {web: {image: web, deploy: {labels: {pyswarm.scheduling.share.gpu: 0.25}}}}"
    stack = load_stack("shop", ["/srv/stack.yml"], env={}, read=lambda path: text)
    (share,) = stack.services["shop_web"].task.resources.reservations.generic
    assert (share.kind, share.thousandths) == ("gpu", 250)
    deploy = export_stack("shop", **deployed(stack)).data["services"]["web"]["deploy"]
    assert deploy["labels"] == {"pyswarm.scheduling.share.gpu": "0.25"}
    assert "resources" not in deploy


@pytest.mark.parametrize(("limit", "is_lost"), [(None, False), (3, False), (2, True)])
def test_a_job_differs_only_if_its_limit_holds_replicas_back(limit, is_lost) -> None:
    text = b"services: {job: {image: job, deploy: {mode: replicated-job, replicas: 3}}}"
    objects = deployed(load_stack("shop", ["s.yml"], env={}, read=lambda _: text, dialect="stack"))
    (job,) = objects["services"]
    spec = attrs.evolve(job.spec, mode=ReplicatedJob(limit, 3))
    objects["services"] = [attrs.evolve(job, spec=spec)]
    assert bool(export_stack("shop", **objects).by_hand) is is_lost

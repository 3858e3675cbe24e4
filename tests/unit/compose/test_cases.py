"""Stack files, compared with the requests that the docker CLI 28.2 sent (``cases.jsonl``).

``requests`` are in normal form, and ``services`` are as they were sent. A case is ``right``,
``newer`` or ``wrong``. The CLI rejects a ``newer`` file or drops part of it, so it was recorded
from an equivalent file. A ``wrong`` file must be rejected with one of ``lines`` and all of
``says``.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import attrs
import pytest

from pyswarm._core.docker_api.convert import GoStruct, service_spec_of
from pyswarm._core.docker_api.convert.shapes import SERVICE_SPEC
from pyswarm._core.node.handlers.stacks import with_stored_limit
from pyswarm.cli.output import yaml_of
from pyswarm.cli.stack import requests_of
from pyswarm.compose import Stack, load_stack, merge_files
from pyswarm.errors import InvalidArgument
from pyswarm.model import ServiceSpec
from support.stack_cases import CASES, FOLDER, WRONG, load, sources
from support.stack_form import differences, normal

ENV = "TaskTemplate.ContainerSpec.Env"
LOOPBACK = 'shop_web.EndpointSpec.Ports[{}].Name: expected null, got "@loopback"'
DEPARTURES = {
    "env-files-odd-lines": [
        f'shop_a.{ENV}[0]: expected "A=shell", got "A="',
        f'shop_b.{ENV}[6]: expected "HOME2=h", got "HOME2="',
    ],
    "environment-sources": [
        f'shop_mapped.{ENV}[3]: expected "OVERRIDE=from shell", got "OVERRIDE="'
    ],
    "ports-odd-forms": [LOOPBACK.format(2), LOOPBACK.format(4)],
    "ports-short-forms": [LOOPBACK.format(7)],
    "restart-forms": [
        'shop_c.TaskTemplate.RestartPolicy: expected null, got {"Condition": "none"}'
    ],
}
"""The CLI fills an empty variable from the shell, and ignores ``restart: "no"`` and the addresses
of ports."""


def as_the_cli(case: dict[str, Any]) -> Stack:
    """The stack without the keys that the CLI drops, and without `platform`, which it rejects."""
    stack = load(case)
    services = {**stack.services, **stack.docker_services}
    for name, spec in services.items():
        placement = attrs.evolve(spec.task.placement, platforms=())
        services[name] = attrs.evolve(spec, task=attrs.evolve(spec.task, placement=placement))
    return attrs.evolve(stack, services=services)


@pytest.mark.parametrize("name", [name for name in CASES if name not in WRONG])
def test_stack_produces_the_same_requests_as_the_docker_cli(name: str) -> None:
    case = CASES[name]
    stack = as_the_cli(case)
    requests = normal(json.loads(json.dumps(requests_of(stack))), (FOLDER / name).as_posix())
    assert [*differences(case["requests"], requests)] == DEPARTURES.get(name, [])
    assert sorted(f"{one.kind}:{one.name}" for one in stack.external) == case["external"]


@pytest.mark.parametrize("name", [name for name in CASES if "services" in CASES[name]])
def test_service_spec_equals_the_one_from_the_docker_cli(name: str) -> None:
    """Redeploying a stack with the other tool must therefore change nothing."""
    recorded = json.dumps(CASES[name]["services"])
    recorded = recorded.replace("$DIR", f"$FOLDER/{name}").replace("$FOLDER", FOLDER.as_posix())
    sent = json.loads(recorded)
    theirs = [service_spec_of(GoStruct(SERVICE_SPEC.convert(body, ""))) for body in sent]
    ours = as_the_cli(CASES[name]).services
    assert sorted(ours) == [spec.name for spec in theirs]
    departing = [text.partition(".")[0] for text in DEPARTURES.get(name, [])]
    for spec in [spec for spec in theirs if spec.name not in departing]:
        assert comparable(spec) == comparable(with_stored_limit(ours[spec.name], spec))


def comparable(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec without ids, and with the lists sorted that the CLI orders only partly."""
    container = spec.task.container
    ports = sorted(spec.endpoint.ports, key=repr)
    secrets = [attrs.evolve(one, secret_id="") for one in container.secrets]
    container = attrs.evolve(
        container,
        secrets=sorted(secrets, key=lambda one: (one.secret_name, one.target)),
        configs=[attrs.evolve(one, config_id="") for one in container.configs],
    )
    task = attrs.evolve(spec.task, container=container)
    return attrs.evolve(spec, task=task, endpoint=attrs.evolve(spec.endpoint, ports=ports))


@pytest.mark.parametrize("name", [name for name in CASES if name not in WRONG])
def test_merged_files_load_as_the_same_stack(name: str, tmp_path: Path) -> None:
    given = sources(CASES[name])
    one = tmp_path / "one.yml"
    one.write_text(yaml_of(merge_files(**given)), encoding="utf-8")
    again = load_stack("shop", **{**given, "files": [str(one)]})
    stack = load(CASES[name])
    for part in ("networks", "services", "secrets", "configs", "secret_data", "config_data"):
        assert getattr(again, part) == getattr(stack, part)
    assert again.after == stack.after


@pytest.mark.parametrize("name", WRONG)
def test_errors_name_the_line_and_the_offending_value(name: str) -> None:
    case = CASES[name]
    with pytest.raises(InvalidArgument) as refused:
        load(case)
    text = str(refused.value)
    lines = "|".join(map(str, case["lines"])) or "[0-9]+"
    assert re.search(rf"stack\.yml:({lines})\b", text), text
    assert all(word.lower() in text.lower() for word in case["says"]), text

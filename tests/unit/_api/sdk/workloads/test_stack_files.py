"""Stack files and what they name, as they are read for a deployment."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyswarm._api.sdk.workloads.deployment import read_stack
from pyswarm.compose import load_stack
from pyswarm.errors import InvalidArgument

ENDLESS = """
services: {web: {image: nginx, secrets: [key]}}
secrets: {key: {file: /dev/zero}}
"""


async def test_oversized_file_is_read_only_up_to_the_limit(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    file.write_text(ENDLESS, encoding="utf-8")
    with pytest.raises(InvalidArgument, match="key"):
        await read_stack("shop", [file], {})


REFUSED = """
services:
  web:
    image: nginx
    deploy: {placement: {constraints: [node.role == worker, node.role=manager]}}
  typo:
    imge: nginx
    deploy: {placement: {constraints: [a==b]}}
  small:
    image: nginx
    healthcheck: {test: 'true', interval: 10us}
    deploy: {resources: {limits: {memory: 1M}}}
  first: {image: nginx, ports: ["80:80"]}
  second: {image: nginx, ports: ["80:81"]}
secrets: {"key!": {content: x}}
"""
SAID = """
5: services.web.deploy.placement.constraints[1]: constraint expected one operator from ==, !=
7: services.typo.imge: unknown key, did you mean 'image'?
8: services.typo.deploy.placement.constraints[0]: key 'a' is invalid
11: services.small.healthcheck: ContainerSpec: Interval in HealthConfig cannot be less than 1ms
12: services.small.deploy.resources: invalid memory value 1048576: Must be at least 4MiB
14: services.second.ports: port 80 is published by shop_first already
15: secrets.key!: invalid name
""".strip().splitlines()


async def test_spec_validation_errors_are_reported_with_the_file_errors(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    file.write_text(REFUSED, encoding="utf-8")
    with pytest.raises(InvalidArgument) as refused:
        await read_stack("shop", [file], {})
    said = str(refused.value).replace(f"{file}:", "").splitlines()
    assert [line[: len(one)] for line, one in zip(said, SAID, strict=True)] == SAID


async def test_stack_loaded_with_cli_rules_is_validated_before_deployment() -> None:
    text = REFUSED.replace("imge", "image").encode()
    stack = load_stack("shop", ["a.yml"], env={}, read=lambda _: text)
    with pytest.raises(InvalidArgument) as refused:
        await read_stack("shop", stack, {})
    lines = [line.partition(": ")[0] for line in str(refused.value).splitlines()]
    assert lines == [f"a.yml:{number}" for number in (5, 8, 11, 12, 14, 15)]
